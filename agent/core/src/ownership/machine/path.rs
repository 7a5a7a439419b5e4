//! Applies the state of the path to pending Down verdicts, the brake and the blind state.

use core::time::Duration;

use watchfire_wire::message::replica::{FailureShare, ProbeRequest};
use watchfire_wire::{Cause, CheckId, NodeId, Reason, Time, Verdict};

use super::Ownership;
use super::reconcile::Reconciler;
use crate::io::{BrakeReleaseReason, Event};
use crate::limits::{BRIEF_HOLD, PATH_LOCAL_WAIT, UNCONFIRMED_WAIT};
use crate::mutations::Mutation;
use crate::ownership::checks::{Backoff, Check, CheckIx, Delay, Streak};
use crate::ownership::context::Ctx;
use crate::ownership::failure::{Failures, Symptom};
use crate::ownership::path::{Obstacle, PathState, family_of};
use crate::ownership::placement::assignments::Assignments;
use crate::ownership::timeouts::timeout_excess;

/// Whether the path allows a failure without a response to become a Down verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clearance {
    /// Probes since the failure have found no fault in the path.
    Granted,
    /// A test has been requested, or packet loss requires further failures.
    Pending,
    /// The path is silent, loses packets or has stalled.
    Denied,
}

impl Ownership {
    /// Records the IPv4 and IPv6 failure counts that another member has sent.
    pub(crate) fn on_failure_counts(
        &mut self,
        ctx: &mut Ctx<'_>,
        from: NodeId,
        share: [FailureShare; 2],
    ) {
        (self.summaries).on_counts(ctx.now, (from, share), &mut self.paths, &ctx.config.brake);
    }

    /// Removes and returns this node's failure counts, if they are due to be sent to peers.
    pub(crate) const fn take_failure_counts(&mut self) -> Option<[FailureShare; 2]> {
        self.summaries.outgoing.take()
    }

    pub(crate) const fn path_states(&self) -> [PathState; 2] {
        self.paths.states
    }

    /// See [`Node::clear_local_down`](crate::node::Node::clear_local_down).
    pub(crate) fn clear_local_down(
        &mut self,
        now: Time,
        check: CheckId,
        failures: Failures,
        due_at: Time,
    ) -> Clearance {
        let Some(ix) = self.checks.index_of(check) else {
            return Clearance::Denied;
        };
        let check = &mut self.checks[ix];
        match self
            .paths
            .find_obstacle(now, check, failures, due_at + PATH_LOCAL_WAIT)
        {
            Some(Obstacle::Outage) => Clearance::Denied,
            Some(Obstacle::Loss | Obstacle::Untested) => Clearance::Pending,
            // No vote backs a local Down, so an unknown path is not enough.
            None if self.paths.is_silent(family_of(check.meta.network)) => Clearance::Denied,
            None => Clearance::Granted,
        }
    }

    pub(crate) fn on_local_failure(
        &mut self,
        ctx: &mut Ctx<'_>,
        check: CheckId,
        failures: Failures,
    ) {
        if let Some(ix) = self.checks.index_of(check) {
            self.paths
                .listen(ctx, &self.checks, &self.checks[ix], failures);
        }
    }

    /// Requests a vote on `check` from its highest-ranked member whose brake is released.
    pub(crate) fn request_single_vote(&mut self, ctx: &Ctx<'_>, check: CheckId) {
        let Some(check) = self.checks.index_of(check).map(|ix| &self.checks[ix]) else {
            return;
        };
        let (members, family) = (&self.roster.members, family_of(check.meta.network));
        let is_braked = |node| {
            members
                .get(node)
                .is_some_and(|member| member.is_frozen(family))
        };
        for voter in self.roster.select_voters(check, ctx.store, &is_braked, 1) {
            let wait = ctx.config.opinion_deadline(check.meta.timeout, false);
            self.opinions
                .rounds
                .queue_single_request(voter, |id| ProbeRequest::new(id, check.id, wait));
        }
    }

    /// Runs the path tests, and acts on their results.
    pub(super) fn advance_paths(&mut self, ctx: &mut Ctx<'_>) {
        let (before, mut votes) = (self.paths.states, Vec::new());
        let has_changed = self.paths.advance(ctx, &self.checks, &mut votes);
        for check in votes {
            self.request_single_vote(ctx, check);
        }
        (self.summaries).advance(ctx.now, has_changed, &self.paths, &ctx.config.brake);
        if self.paths.is_blind() != self.is_blind {
            self.set_blind(ctx, !self.is_blind);
        }
        for (family, before) in before.into_iter().enumerate() {
            let release = self.find_release(ctx, family, before);
            if has_changed || release.is_some() {
                self.resume_failures(ctx, family, release);
            }
        }
    }

    /// Returns why the failures of `family` are no longer held, if that has just happened.
    fn find_release(
        &self,
        ctx: &Ctx<'_>,
        family: usize,
        before: PathState,
    ) -> Option<BrakeReleaseReason> {
        let (config, state, since) = (
            &ctx.config.brake,
            self.paths.states[family],
            self.brake.since[family],
        );
        let limit = if self.paths.is_all_dark(family) {
            config.hold_dark
        } else {
            config.hold
        };
        if ctx.config.mutations.is_enabled(Mutation::BrakeNeverLetsGo) {
            None
        } else if state.is_cut_off() {
            since.map(|_| BrakeReleaseReason::Blind)
        } else if state.is_holding() {
            since
                .filter(|&since| ctx.now.saturating_duration_since(since) >= limit)
                .map(|_| BrakeReleaseReason::Bound)
        } else if !before.is_holding() || !config.enabled {
            None
        } else if self.paths.reaches_only_references(family) {
            Some(BrakeReleaseReason::References)
        } else if self.paths.has_failure_ratio(family, config.share_to_let_go) {
            Some(BrakeReleaseReason::Split)
        } else {
            Some(BrakeReleaseReason::Passing)
        }
    }

    /// Releases the brake for `family` if there is a reason, and evaluates its failing checks again.
    /// If the path has recovered, they restart on schedule, which avoids a burst of votes.
    fn resume_failures(
        &mut self,
        ctx: &mut Ctx<'_>,
        family: usize,
        release: Option<BrakeReleaseReason>,
    ) {
        if let Some(why) = release
            && self.brake.since[family].take().is_some()
            && self.brake.since[1 - family].is_none()
        {
            ctx.emit_event(Event::Released(why));
        }
        let failing: Vec<CheckIx> = self
            .failing_checks(|of| of == family)
            .map(|check| check.ix)
            .collect();
        for &ix in &failing {
            // After a reunion, the failures may have been this node's own, even if many remain.
            let has_rejoined = |streak: Streak| {
                self.roster
                    .members
                    .has_join_since(streak.started_at, ctx.config)
            };
            let is_outdated = match release {
                Some(BrakeReleaseReason::Split) => {
                    self.checks[ix].streak().is_some_and(has_rejoined)
                }
                other => other == Some(BrakeReleaseReason::Passing),
            };
            if is_outdated {
                self.reconciler(ctx).restart_probing(ix);
            } else if let Some(streak) = self.checks[ix]
                .probing_mut()
                .and_then(|probing| probing.streak.as_mut())
            {
                streak.is_accepted |= release == Some(BrakeReleaseReason::Bound);
            }
        }
        self.reconcile_or_defer(ctx, failing);
    }

    /// Returns the checks that fail without a response and are not Down, in the selected families.
    pub(super) fn failing_checks(
        &self,
        is_selected: impl Fn(usize) -> bool,
    ) -> impl Iterator<Item = &Check> {
        let failing = self.checks.silently_failing_checks();
        failing.filter(move |check| is_selected(family_of(check.meta.network)))
    }

    fn set_blind(&mut self, ctx: &mut Ctx<'_>, is_blind: bool) {
        self.is_blind = is_blind;
        ctx.emit_event(Event::Blind(is_blind));
        // Checks that were given up because of the blindness may be taken back.
        let is_given_up =
            |&ix: &CheckIx| !is_blind && self.checks[ix].rare_state().backoff.until.is_some();
        let given_up: Vec<CheckIx> = self.checks.indices().filter(is_given_up).collect();
        for &ix in &given_up {
            self.checks[ix].update_rare_state(|rare| rare.backoff = Backoff::default());
        }
        self.reconcile_or_defer(ctx, given_up);
    }
}

impl Reconciler<'_, '_> {
    /// Records a scheduled probe of the check at `ix`, and prepares the evidence that a Down would need.
    pub(super) fn update_streak(
        &mut self,
        ix: CheckIx,
        verdict: Verdict,
        cause: Cause,
        took: Duration,
    ) {
        let now = self.ctx.now;
        let Some(probing) = self.checks[ix].probing() else {
            return;
        };
        let streak = Streak::after_probe(probing.streak, now, cause, took);
        let was_failing = self.checks.replace_streak(ix, streak).is_some();
        let check = &self.checks[ix];
        let family = family_of(check.meta.network);
        if let Some(reason) = cause.reason().filter(|reason| *reason != Reason::Silent) {
            self.paths
                .record_result(self.ctx, check, now - took, Symptom::of(reason));
        }
        match streak.map(|streak| streak.failures) {
            None if was_failing => self.paths.on_recovery(family),
            Some(failures) if !check.is_down() && verdict != Verdict::Down => {
                self.paths.listen(self.ctx, self.checks, check, failures);
                if !was_failing {
                    Assignments::request_next_result(self.ctx, &mut self.checks[ix]);
                } else if failures.symptom != Symptom::Hang
                    && !self.paths.needs_no_test(now, check, failures)
                {
                    // The test must end in time for the Down. That of a hang is short, and runs beside the vote.
                    self.paths.request_test(family, failures.needs_repeats());
                }
            }
            _ => {}
        }
    }

    /// Decides whether the path allows the check at `ix` to become Down, and engages the brake or
    /// schedules the next evaluation if it does not.
    pub(super) fn clear_down(&mut self, ix: CheckIx) -> Clearance {
        let (now, config, check) = (self.ctx.now, &self.ctx.config.brake, &mut self.checks[ix]);
        let family = family_of(check.meta.network);
        let is_stuck = self.brake.since[family].is_some()
            && (self.ctx.config.mutations).is_enabled(Mutation::BrakeNeverLetsGo);
        let wait = UNCONFIRMED_WAIT + 2 * timeout_excess(check.meta.timeout);
        // A response proves the path, and the verdict of a reference address describes it.
        let Some(streak) = check
            .streak()
            .filter(|streak| !streak.is_accepted && !check.meta.reference)
        else {
            return Clearance::Granted;
        };
        if self.paths.states[family].is_cut_off() {
            self.on_overruled(ix, 1);
            return Clearance::Denied;
        }
        let obstacle = match streak.failures {
            _ if !config.enabled => None,
            _ if is_stuck => Some(Obstacle::Outage),
            failures => {
                self.paths
                    .find_obstacle(now, check, failures, failures.since + config.hold)
            }
        };
        match obstacle {
            None => return Clearance::Granted,
            Some(Obstacle::Outage) => {
                self.engage_brake(family);
                self.announce_held_failure(ix);
            }
            Some(Obstacle::Loss) => Assignments::request_next_result(self.ctx, check),
            Some(Obstacle::Untested) => {
                let deferred_at = streak.deferred_at.unwrap_or(now);
                let limits = [deferred_at + BRIEF_HOLD, deferred_at + wait];
                if let Some(probing) = check.probing_mut() {
                    probing.streak = Some(Streak {
                        deferred_at: Some(deferred_at),
                        ..streak
                    });
                    if let Some(until) = limits.into_iter().find(|&limit| limit > now) {
                        let late_since = probing.delay.late_since();
                        probing.delay = Delay::PathTest { until, late_since };
                    }
                }
                if now >= limits[1] {
                    return Clearance::Granted;
                } else if now >= limits[0] {
                    self.announce_held_failure(ix);
                }
                return Clearance::Pending;
            }
        }
        Clearance::Denied
    }

    fn engage_brake(&mut self, family: usize) {
        if self.brake.since == [None; 2] {
            let failing = self.checks.silently_failing_checks();
            let mut networks: Vec<_> = failing.map(|check| check.meta.network).collect();
            let held = networks.len();
            networks.sort_unstable();
            networks.dedup();
            self.ctx.counters.brakes += 1;
            self.ctx.emit_event(Event::Braked {
                held,
                networks: networks.len(),
            });
        }
        self.brake.since[family].get_or_insert(self.ctx.now);
    }
}
