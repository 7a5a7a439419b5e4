//! Connects [early avoidance](crate::view::suspect) to the probe threads, the POP core and the table.

use std::time::Duration;

use watchfire_core::ownership::Stretch;
use watchfire_probe_core::engine::Signal;
use watchfire_probe_core::limits::OVERDUE_MARGIN_MIN;
use watchfire_table::Storage;
use watchfire_wire::{CheckId, Time, Verdict};

use super::Host;
use crate::limits::AVOIDANCE_CHECKS;
use crate::output::{AvoidanceCause, AvoidanceRecord, LocalChange, Output};
use crate::view::Timer;
use crate::view::admission::Purpose;
use crate::view::suspect::{Action, Event, Role, Scope, Source, Suspect};

impl<H: Storage> Host<H> {
    /// Returns the checks that are avoided in this server's table, and whether only this server avoids
    /// each.
    pub fn avoided_checks(&self) -> impl Iterator<Item = (CheckId, bool)> + '_ {
        let checks = self.publisher.view.list_findings();
        let avoided = checks.filter(|(_, findings)| findings.is_avoided);
        avoided.map(|(check, _)| (check, !self.node.avoided_checks().contains(&check)))
    }

    /// Returns the last avoidances in this server's table, oldest first.
    pub fn recent_avoidances(&self) -> impl Iterator<Item = &AvoidanceRecord> {
        self.publisher.view.history.0.iter()
    }

    /// Sets whether proxies can report failed requests to this agent. If they can, a wrong answer to a
    /// probe causes an avoidance only together with such reports. The default is `false`.
    pub const fn set_has_reports(&mut self, has_reports: bool) {
        self.publisher.view.has_reports = has_reports;
    }

    /// Handles a `signal` about a scheduled probe.
    pub(super) fn observe_signal(&mut self, now: Time, check: CheckId, signal: Signal) {
        if !self.node.is_probing(check) {
            return;
        }
        let event = match signal.outcome {
            Some(outcome) => Event::of_outcome(Source::Regular, outcome),
            None => Event::Bad(Source::Regular, AvoidanceCause::Overdue),
        };
        self.track_suspect(now, check, event);
        let view = &mut self.publisher.view;
        view.update_suspect(check, |suspect| suspect.limit = signal.limit);
        self.advance_suspect(now, check, event);
    }

    /// Passes `event` to the suspect of `check`, which it creates if `event` is a reason for suspicion.
    pub(super) fn notify_suspect(&mut self, now: Time, check: CheckId, event: Event) {
        self.track_suspect(now, check, event);
        self.advance_suspect(now, check, event);
    }

    /// Handles the prompt votes and the reports that have arrived, and then the suspects' timers.
    pub(super) fn run_suspects(&mut self, now: Time) {
        while let Some(check) = self.node.poll_member_report() {
            self.notify_suspect(now, check, Event::Report);
        }
        while let Some(vote) = self.node.poll_prompt_vote() {
            let suspect = self.publisher.view.suspect(vote.check);
            if suspect.is_some_and(|suspect| suspect.vote_request == vote.request_id) {
                self.advance_suspect(now, vote.check, Event::Vote(Some(vote.answer)));
            }
        }
        for timer in self.publisher.view.list_expired(now) {
            while let Timer::Suspect(check) = timer
                && let Some(suspect) = self.publisher.view.suspect(check)
                && suspect.deadline() <= now
            {
                // On an overloaded agent, a missed deadline is no evidence about the origin.
                let event = match suspect.scope() {
                    None if self.is_overloaded(now) => Event::Cancel,
                    _ => Event::Timer,
                };
                self.advance_suspect(now, check, event);
            }
        }
        if self.publisher.view.take_review(now) {
            self.review_suspects(now);
        }
    }

    /// Ends backoffs, forgets idle suspects, and applies the state of the path to the POP's avoidances.
    fn review_suspects(&mut self, now: Time) {
        for check in self.publisher.view.list_suspects() {
            let view = &self.publisher.view;
            let is_observed = self.node.is_probing(check)
                || view
                    .local_check(check)
                    .is_some_and(|local| !local.is_idle());
            let event = match view.scope(check) {
                Some(_) if !is_observed => Event::Cancel,
                _ => Event::Review,
            };
            self.advance_suspect(now, check, event);
            let view = &mut self.publisher.view;
            if view
                .suspect(check)
                .is_some_and(|suspect| suspect.is_forgotten(now))
            {
                view.set_suspect(check, None);
            }
        }
        let is_impaired = self.find_impaired_families(now);
        if std::mem::replace(&mut self.publisher.view.was_impaired, is_impaired) != is_impaired {
            for check in self.node.avoided_checks().clone() {
                self.publish_avoidance(now, check);
            }
        }
        if self.publisher.view.suspect_count() > 0
            || !self.node.avoided_checks().is_empty()
            || is_impaired.contains(&true)
        {
            self.publisher.view.schedule_review(now);
        }
    }

    /// Writes to the table whether the origins of `check` are avoided.
    pub(super) fn publish_avoidance(&mut self, now: Time, check: CheckId) {
        let scope = self.publisher.view.scope(check);
        let is_flagged = self.node.avoided_checks().contains(&check) || scope.is_some();
        let is_avoided = is_flagged && self.may_avoid(now, check);
        let wall_ms = self.wall_ms(now);
        let has_changed = self
            .publisher
            .update_findings(check, wall_ms, |findings| findings.is_avoided = is_avoided);
        let view = &mut self.publisher.view;
        view.schedule_review(now);
        if has_changed && is_avoided {
            self.node.confirm_reports(now, check);
            let evidence = view.suspect(check).and_then(Suspect::evidence);
            let (cause, is_reported) = evidence.unwrap_or((AvoidanceCause::Owner, false));
            let record = AvoidanceRecord {
                check,
                cause,
                is_reported,
                is_local: scope == Some(Scope::Server),
                began_ms: wall_ms,
                ended_ms: None,
            };
            view.history.record_start(record);
            self.out
                .push_back(Output::Local(LocalChange::Avoided(record)));
        } else if has_changed {
            view.history.record_end(check, wall_ms);
        }
    }

    /// Creates the suspect of `check` if `event` is a reason for one, and if the check can be avoided.
    fn track_suspect(&mut self, now: Time, check: CheckId, event: Event) {
        let capacity = match event {
            Event::Bad(..) => AVOIDANCE_CHECKS,
            // Clients can provoke reports, so half of the entries stay available for bad probes.
            Event::Report | Event::LocalProbeStarted => AVOIDANCE_CHECKS / 2,
            _ => return,
        };
        let view = &self.publisher.view;
        if view.suspect(check).is_none()
            && view.suspect_count() < capacity
            && self.may_avoid(now, check)
            && let Some(meta) = self.node.check_meta(check)
            && let Some(shown) = self.node.published_verdict(check)
        {
            // Only the owner knows the usual latency, so this deadline is generous.
            let limit = 2 * OVERDUE_MARGIN_MIN + 4 * Duration::from_micros(shown.latency_us.into());
            let view = &mut self.publisher.view;
            view.set_suspect(check, Some(Suspect::new(now, meta.interval, limit)));
            view.schedule_review(now);
        }
    }

    /// Passes `event` to the suspect of `check`, if there is one, and carries out the result.
    pub(super) fn advance_suspect(&mut self, now: Time, check: CheckId, mut event: Event) {
        let view = &self.publisher.view;
        let Some(scope_before) = view.suspect(check).map(Suspect::scope) else {
            return;
        };
        let role = Role {
            is_owner: self.node.is_probing(check),
            has_reports: view.has_reports,
            may_act_alone: !view.is_disabled,
        };
        if !self.may_avoid(now, check) {
            event = Event::Cancel;
        }
        while let Some(Some(action)) = self
            .publisher
            .view
            .update_suspect(check, |suspect| suspect.handle(now, event, role))
            && self.start_action(now, check, action).is_none()
        {
            event = match action {
                Action::RequestVote(_) => Event::Vote(None),
                Action::Confirm | Action::Retry => Event::Unmeasured,
            };
        }
        let scope = self.publisher.view.scope(check);
        if scope.is_some() || scope_before.is_some() {
            if self.node.set_avoided(now, check, scope == Some(Scope::Pop)) {
                self.process_core_outputs(now);
            }
            self.publish_avoidance(now, check);
        }
    }

    /// Starts `action` for `check`. Returns `None` if a quota rejects it, or if there is no voter.
    fn start_action(&mut self, now: Time, check: CheckId, action: Action) -> Option<()> {
        let purpose = match action {
            Action::RequestVote(_) | Action::Confirm => Purpose::Confirmation,
            Action::Retry => Purpose::Retry,
        };
        if !self.admit(now, check, purpose) {
            return None;
        }
        let Action::RequestVote(rank) = action else {
            self.start_extra_probe(now, check, purpose, true);
            return Some(());
        };
        let view = &mut self.publisher.view;
        let request_id = self
            .node
            .request_prompt_vote(check, view.suspect(check)?.limit, rank)?;
        view.update_suspect(check, |suspect| suspect.vote_request = request_id)
    }

    /// Returns whether this agent or its path has a fault, for IPv4 and for IPv6.
    fn find_impaired_families(&self, now: Time) -> [bool; 2] {
        let is_agent_sound = self.prober_healthy && self.probes.stretch() == Stretch::NONE;
        let paths = self.node.sound_paths(now);
        paths.map(|is_sound| !(is_sound && is_agent_sound))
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
            && !self.find_impaired_families(now)[self.family_of(check)]
    }
}
