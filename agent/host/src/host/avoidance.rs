//! Connects [early avoidance](crate::avoidance) to the probe threads, the POP core and the table.

use std::time::Duration;

use watchfire_core::ownership::Stretch;
use watchfire_probe_core::Outcome;
use watchfire_probe_core::engine::Timeliness;
use watchfire_probe_core::limits::OVERDUE_MARGIN_MIN;
use watchfire_table::Storage;
use watchfire_wire::{CheckId, Time, Verdict, Vote};

use super::Host;
use crate::avoidance::{Evidence, Scope, Suspect};
use crate::limits::AVOIDANCE_VOTERS;

/// The time for a request and its vote to travel, after which the next member is asked.
const VOTE_SLACK: Duration = Duration::from_millis(200);

impl<H: Storage> Host<H> {
    /// Returns the checks that are avoided in this server's table, and whether only this server avoids
    /// each.
    pub fn avoided_checks(&self) -> impl Iterator<Item = (CheckId, bool)> + '_ {
        self.publisher
            .avoided_checks()
            .map(|check| (check, !self.node.avoided_checks().contains(&check)))
    }

    /// Handles a `signal` about a scheduled probe of `check`. A further probe is overdue after `limit`.
    pub(super) fn observe_timeliness(
        &mut self,
        now: Time,
        check: CheckId,
        signal: Timeliness,
        limit: Duration,
    ) {
        match (signal, self.suspects.all.get_mut(&check)) {
            _ if !self.node.is_probing(check) => {}
            (Timeliness::Timely, Some(_)) => {
                self.suspects.record_timely_probe(now, check);
                self.apply_avoidance(now, check);
            }
            (Timeliness::Late, Some(suspect)) => suspect.has_passed = true,
            (Timeliness::Overdue | Timeliness::Failed, _) => {
                let Some(suspect) = self.track_suspect(now, check, limit) else {
                    return;
                };
                suspect.record_bad_probe();
                if suspect.evidence().is_none() && suspect.scope != Some(Scope::Pop) {
                    self.request_confirmation(now, check, 0);
                }
            }
            _ => {}
        }
    }

    /// Starts the deadline of a local check's probe. Only the owner knows the usual latency, so the
    /// deadline is generous.
    pub(super) fn watch_local_probe(&mut self, now: Time, check: CheckId) {
        let latency_us = self
            .node
            .published_verdict(check)
            .map_or(0, |shown| shown.latency_us);
        let limit = 2 * OVERDUE_MARGIN_MIN + 4 * Duration::from_micros(latency_us.into());
        if !self.node.is_probing(check) && self.track_suspect(now, check, limit).is_some() {
            self.suspects
                .set_pending(check, Some((now + limit, Evidence::Probe)));
        }
    }

    /// Handles the `outcome` of a one-off probe of `check` that this server sent for itself.
    pub(super) fn observe_local_outcome(&mut self, now: Time, check: CheckId, outcome: Outcome) {
        if self.suspects.all.get(&check).and_then(Suspect::evidence) == Some(Evidence::Probe) {
            self.suspects.set_pending(check, None);
            if matches!(outcome, Outcome::Fail(_)) {
                self.suspects.avoid(check, Scope::Server);
            }
            self.publish_avoidance(now, check);
        }
    }

    /// Handles the prompt votes that have arrived, and the timers that are due.
    pub(super) fn run_avoidance(&mut self, now: Time) {
        while let Some(vote) = self.node.poll_prompt_vote() {
            let check = vote.check;
            if let Some(Evidence::Vote { ask, rank }) =
                self.suspects.all.get(&check).and_then(Suspect::evidence)
                && ask == vote.ask
            {
                self.suspects.set_pending(check, None);
                match vote.answer {
                    Vote::Fail => self.suspects.avoid(check, Scope::Pop),
                    Vote::Silent => self.request_confirmation(now, check, rank + 1),
                    Vote::Pass => self.request_confirmation(now, check, AVOIDANCE_VOTERS),
                }
                self.apply_avoidance(now, check);
            }
        }
        while let Some((check, evidence)) = self.suspects.take_overdue(now) {
            match evidence {
                Evidence::Vote { rank, .. } => self.request_confirmation(now, check, rank + 1),
                Evidence::Probe if self.is_overloaded(now) => {}
                Evidence::Probe => self.suspects.avoid(check, Scope::Server),
            }
            self.apply_avoidance(now, check);
        }
        if !self.suspects.take_review(now) {
            return;
        }
        let is_sound = self.sound_families(now);
        let mut checks = Vec::from_iter(self.suspects.all.keys().copied());
        if std::mem::replace(&mut self.suspects.was_sound, is_sound) != is_sound {
            checks.extend(self.node.avoided_checks());
        }
        checks
            .into_iter()
            .for_each(|check| self.review_avoidance(now, check));
        if !self.node.avoided_checks().is_empty() || is_sound != [true; 2] {
            self.suspects.schedule_review(now);
        }
    }

    /// Writes to the table whether the origins of `check` are avoided.
    pub(super) fn publish_avoidance(&mut self, now: Time, check: CheckId) {
        let is_flagged =
            self.node.avoided_checks().contains(&check) || self.suspects.scope(check).is_some();
        self.publisher
            .set_check_avoided(check, is_flagged && self.may_avoid(now, check));
        self.suspects.schedule_review(now);
    }

    fn track_suspect(
        &mut self,
        now: Time,
        check: CheckId,
        limit: Duration,
    ) -> Option<&mut Suspect> {
        let meta = self
            .node
            .check_meta(check)
            .filter(|_| self.may_avoid(now, check))?;
        self.suspects.track(now, check, meta.interval, limit)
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

    /// Requests a probe of `check` from the other member with the given `rank`. If no voter is left,
    /// repeats the probe from this server.
    fn request_confirmation(&mut self, now: Time, check: CheckId, rank: usize) {
        let Some(suspect) = self.suspects.all.get(&check) else {
            return;
        };
        let limit = suspect.limit;
        let may_repeat = suspect.scope.is_none()
            && !suspect.has_passed
            && !self.local.is_disabled
            && !self.local.checks.is_active(check);
        let has_voter = rank < AVOIDANCE_VOTERS;
        let tenant = self.tenant_of(check);
        let is_allowed = (has_voter || may_repeat)
            && self
                .probes
                .trigger_quotas
                .try_acquire(now, tenant, self.node.live_member_count())
            && self.suspects.rate.try_acquire(now);
        if !is_allowed {
            return;
        }
        if has_voter && let Some(ask) = self.node.request_prompt_vote(check, limit, rank) {
            self.suspects.set_pending(
                check,
                Some((now + limit + VOTE_SLACK, Evidence::Vote { ask, rank })),
            );
        } else if may_repeat {
            self.suspects
                .set_pending(check, Some((now + limit, Evidence::Probe)));
            self.start_local_probe(now, check, true);
        }
    }

    /// Ends the avoidance of `check` if its cause or its backoff has ended.
    fn review_avoidance(&mut self, now: Time, check: CheckId) {
        if !self.may_avoid(now, check) {
            self.suspects.end(now, check);
        } else if !self.node.is_probing(check) && !self.local.checks.is_active(check) {
            self.suspects.record_timely_probe(now, check);
        }
        self.suspects.expire(now, check);
        self.apply_avoidance(now, check);
    }

    /// Passes this agent's decision on `check` to the other members and to the table.
    fn apply_avoidance(&mut self, now: Time, check: CheckId) {
        if self
            .node
            .set_avoided(now, check, self.suspects.scope(check) == Some(Scope::Pop))
        {
            self.process_core_outputs(now);
        }
        self.publish_avoidance(now, check);
    }
}
