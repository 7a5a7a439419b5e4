//! Connects [early avoidance](crate::avoidance) to the probe threads, the POP core and the table.

use std::time::Duration;

use watchfire_core::ownership::Stretch;
use watchfire_probe_core::Outcome;
use watchfire_probe_core::engine::Timeliness;
use watchfire_probe_core::limits::OVERDUE_MARGIN_MIN;
use watchfire_table::Storage;
use watchfire_wire::{CheckId, Time, Verdict};

use super::Host;
use crate::avoidance::suspect::{Action, Event, Role, Scope, Source, Suspect};
use crate::avoidance::{AvoidanceCause, AvoidanceRecord};
use crate::effect::Effect;
use crate::limits::AVOIDANCE_CHECKS;
use crate::local::LocalChange;

/// The number of entries that reports, which clients can provoke, may fill. The others stay available for
/// bad probes.
const UNPROVEN_CHECKS: usize = AVOIDANCE_CHECKS / 2;

impl<H: Storage> Host<H> {
    /// Returns the checks that are avoided in this server's table, and whether only this server avoids
    /// each.
    pub fn avoided_checks(&self) -> impl Iterator<Item = (CheckId, bool)> + '_ {
        self.publisher
            .avoided_checks()
            .map(|check| (check, !self.node.avoided_checks().contains(&check)))
    }

    /// Returns the last avoidances in this server's table, oldest first.
    pub fn recent_avoidances(&self) -> impl Iterator<Item = &AvoidanceRecord> {
        self.suspects.history.iter()
    }

    /// Sets whether proxies can report failed requests to this agent. If they can, a wrong answer to a
    /// probe causes an avoidance only together with such reports. The default is `false`.
    pub const fn set_has_reports(&mut self, has_reports: bool) {
        self.suspects.has_reports = has_reports;
    }

    /// Handles a `signal` about a scheduled probe of `check`, which has `outcome` if it has failed. A
    /// further probe is overdue after `limit`.
    pub(super) fn observe_timeliness(
        &mut self,
        now: Time,
        check: CheckId,
        (signal, limit): (Timeliness, Duration),
        outcome: Outcome,
    ) {
        if !self.node.is_probing(check) {
            return;
        }
        let event = match signal {
            Timeliness::Overdue => Event::Bad(Source::Regular, AvoidanceCause::Overdue),
            Timeliness::Failed => classify(Source::Regular, outcome),
            _ => Event::Pass(Source::Regular),
        };
        if matches!(event, Event::Bad(..)) {
            self.track_suspect(now, check, AVOIDANCE_CHECKS);
        }
        self.suspects.update(check, |suspect| suspect.limit = limit);
        self.advance_suspect(now, check, event);
    }

    /// Handles a report that exceeds the background of `check`, from this server or from another member.
    pub(super) fn observe_report(&mut self, now: Time, check: CheckId) {
        self.track_suspect(now, check, UNPROVEN_CHECKS);
        self.advance_suspect(now, check, Event::Report);
    }

    /// Starts the deadline of a local check's probe.
    pub(super) fn watch_local_probe(&mut self, now: Time, check: CheckId) {
        if !self.node.is_probing(check) {
            self.track_suspect(now, check, UNPROVEN_CHECKS);
            self.advance_suspect(now, check, Event::LocalProbeStarted);
        }
    }

    /// Handles the `outcome` of the one-off probe `ask` of `check`, which this server sent for itself.
    /// Returns whether the probe belongs to early avoidance, and not to a local check.
    pub(super) fn observe_local_outcome(
        &mut self,
        now: Time,
        check: CheckId,
        ask: u64,
        outcome: Outcome,
    ) -> bool {
        let is_extra = self.suspects.probes.remove(&ask);
        if is_extra {
            self.advance_suspect(now, check, classify(Source::Extra, outcome));
        } else if !self.node.is_probing(check) {
            if matches!(outcome, Outcome::Fail(_)) {
                self.track_suspect(now, check, AVOIDANCE_CHECKS);
            }
            self.advance_suspect(now, check, classify(Source::Regular, outcome));
        }
        is_extra
    }

    /// Handles the prompt votes and the reports that have arrived, and the timers that are due.
    pub(super) fn run_avoidance(&mut self, now: Time) {
        while let Some(check) = self.node.poll_member_report() {
            self.observe_report(now, check);
        }
        while let Some(vote) = self.node.poll_prompt_vote() {
            if self
                .suspects
                .get(vote.check)
                .is_some_and(|suspect| suspect.vote_request == vote.ask)
            {
                self.advance_suspect(now, vote.check, Event::Vote(Some(vote.answer)));
            }
        }
        while let Some(check) = self.suspects.find_due(now) {
            // On an overloaded agent, a missed deadline is no evidence about the origin.
            let is_own_delay = self.is_overloaded(now) && self.suspects.scope(check).is_none();
            self.advance_suspect(
                now,
                check,
                if is_own_delay {
                    Event::Cancel
                } else {
                    Event::Timer
                },
            );
        }
        if !self.suspects.take_review(now) {
            return;
        }
        for check in self.suspects.ids() {
            let is_observed = self.node.is_probing(check) || self.local.checks.is_active(check);
            let is_abandoned = !is_observed && self.suspects.scope(check).is_some();
            self.advance_suspect(
                now,
                check,
                if is_abandoned {
                    Event::Cancel
                } else {
                    Event::Review
                },
            );
        }
        self.suspects.forget_idle(now);
        let is_sound = self.sound_families(now);
        if std::mem::replace(&mut self.suspects.was_sound, is_sound) != is_sound {
            for check in self.node.avoided_checks().clone() {
                self.publish_avoidance(now, check);
            }
        }
        if self.suspects.has_entries()
            || !self.node.avoided_checks().is_empty()
            || is_sound != [true; 2]
        {
            self.suspects.schedule_review(now);
        }
    }

    /// Writes to the table whether the origins of `check` are avoided.
    pub(super) fn publish_avoidance(&mut self, now: Time, check: CheckId) {
        let scope = self.suspects.scope(check);
        let is_flagged = self.node.avoided_checks().contains(&check) || scope.is_some();
        let is_avoided = is_flagged && self.may_avoid(now, check);
        self.suspects.schedule_review(now);
        if !self.publisher.set_check_avoided(check, is_avoided) {
            return;
        }
        let wall_ms = self.wall_ms(now);
        if !is_avoided {
            return self.suspects.record_end(check, wall_ms);
        }
        self.node.confirm_reports(now, check);
        let own = scope.and_then(|_| self.suspects.get(check)?.evidence());
        let (cause, is_reported) = own.unwrap_or((AvoidanceCause::Owner, false));
        let record = AvoidanceRecord {
            check,
            cause,
            is_reported,
            is_local: scope == Some(Scope::Server),
            began_ms: wall_ms,
            ended_ms: None,
        };
        self.suspects.record_start(record);
        self.out
            .push_back(Effect::Local(LocalChange::Avoided(record)));
    }

    /// Creates the entry of `check` if it can be avoided, unless there are `capacity` entries.
    fn track_suspect(&mut self, now: Time, check: CheckId, capacity: usize) {
        if self.suspects.get(check).is_none()
            && self.may_avoid(now, check)
            && let Some(meta) = self.node.check_meta(check)
        {
            // Only the owner knows the usual latency, so this deadline is generous.
            let latency_us = self
                .node
                .published_verdict(check)
                .map_or(0, |shown| shown.latency_us);
            let limit = 2 * OVERDUE_MARGIN_MIN + 4 * Duration::from_micros(latency_us.into());
            self.suspects.track(
                now,
                check,
                Suspect::new(now, meta.interval, limit),
                capacity,
            );
        }
    }

    /// Passes `event` to the entry of `check`, if there is one, and carries out the result.
    fn advance_suspect(&mut self, now: Time, check: CheckId, event: Event) {
        if self.suspects.get(check).is_none() {
            return;
        }
        let role = Role {
            is_owner: self.node.is_probing(check),
            has_reports: self.suspects.has_reports,
            may_act_alone: !self.local.is_disabled,
        };
        let scope_before = self.suspects.scope(check);
        let mut next = Some(if self.may_avoid(now, check) {
            event
        } else {
            Event::Cancel
        });
        while let Some(event) = next {
            let action = self
                .suspects
                .update(check, |suspect| suspect.handle(now, event, role));
            next = action
                .flatten()
                .and_then(|action| self.start_action(now, check, action).err());
        }
        let scope = self.suspects.scope(check);
        if scope.is_none() && scope_before.is_none() {
            return;
        }
        if self.node.set_avoided(now, check, scope == Some(Scope::Pop)) {
            self.process_core_outputs(now);
        }
        self.publish_avoidance(now, check);
    }

    /// Starts `action` for `check`. If that is impossible, returns the event that takes its place.
    fn start_action(&mut self, now: Time, check: CheckId, action: Action) -> Result<(), Event> {
        let tenant = self.tenant_of(check);
        let rate = match action {
            Action::Retry => &mut self.suspects.retry_rate,
            Action::RequestVote(_) | Action::Confirm => &mut self.suspects.confirmation_rate,
        };
        let is_allowed =
            self.probes
                .trigger_quotas
                .try_acquire(now, tenant, self.node.live_member_count())
                && rate.try_acquire(now);
        let Action::RequestVote(rank) = action else {
            if !is_allowed {
                return Err(Event::Unmeasured);
            }
            let ask = self.start_local_probe(now, check, true);
            self.suspects.probes.insert(ask);
            return Ok(());
        };
        if !is_allowed {
            return Err(Event::Vote(None));
        }
        let limit = self.suspects.get(check).map(|suspect| suspect.limit);
        let ask = limit.and_then(|limit| self.node.request_prompt_vote(check, limit, rank));
        let ask = ask.ok_or(Event::Vote(None))?;
        self.suspects
            .update(check, |suspect| suspect.vote_request = ask);
        Ok(())
    }

    /// Returns whether this agent and its path work, for IPv4 and for IPv6.
    fn sound_families(&self, now: Time) -> [bool; 2] {
        self.node.sound_paths(now).map(|is_sound| {
            is_sound && self.prober_healthy && self.probes.stretch() == Stretch::NONE
        })
    }

    /// Returns whether `check` has early avoidance and is Up, and whether this agent and its path work.
    fn may_avoid(&self, now: Time, check: CheckId) -> bool {
        self.catalogue()
            .check_settings(check)
            .is_some_and(|spec| spec.has_avoidance())
            && self
                .node
                .published_verdict(check)
                .is_some_and(|shown| shown.verdict == Verdict::Up)
            && self.sound_families(now)[self.family_of(check)]
    }
}

/// Returns the event for a probe that has ended with `outcome`.
const fn classify(source: Source, outcome: Outcome) -> Event {
    match outcome {
        Outcome::Pass => Event::Pass(source),
        Outcome::Fail(reason) if reason.is_answer() => {
            Event::Bad(source, AvoidanceCause::WrongAnswer)
        }
        Outcome::Fail(_) => Event::Bad(source, AvoidanceCause::NoResponse),
        Outcome::NotMeasured(_) => Event::Unmeasured,
    }
}
