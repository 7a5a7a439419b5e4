//! Runs the brake's reviews and releases, and summarizes the state of this node's network path.

use watchfire_wire::message::evidence::PathEvidence;
use watchfire_wire::message::replica::FailureShare;
use watchfire_wire::{CheckId, NodeId, Time};

use super::Ownership;
use crate::io::{BrakeReleaseReason, Event, Output};
use crate::mutations::Mutation;
use crate::ownership::brake::{
    BrakeDecision, ReleaseCause, Survey, family_of, is_failing_or_pending_down, is_path_failing,
};
use crate::ownership::checks::{CheckIx, PathSigns};
use crate::ownership::context::Ctx;
use crate::ownership::timeouts::timeout_excess;

/// The state of a node's path to the origins of one address family, from its scheduled probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PathStatus {
    /// Whether the brake is engaged.
    pub is_held: bool,
    /// Whether several checks have recently failed and recovered.
    pub loses_packets: bool,
    /// Whether the node is blind, or nearly all of its checks fail.
    pub may_be_dead: bool,
}

impl Ownership {
    /// Records the IPv4 and IPv6 failure counts that the member `from` has sent.
    pub fn on_failure_counts(&mut self, ctx: &mut Ctx<'_>, from: NodeId, share: [FailureShare; 2]) {
        self.brake.on_failure_counts(ctx.now, from, share);
    }

    /// Removes and returns this node's failure counts, if they are due to be sent to peers.
    pub const fn take_failure_counts(&mut self) -> Option<[FailureShare; 2]> {
        self.brake.take_failure_counts()
    }

    pub(crate) fn on_evidence(&mut self, now: Time, from: NodeId, of: [PathEvidence; 2]) {
        self.brake.on_evidence(now, from, of);
    }

    pub(crate) fn path_status(&mut self, ctx: &Ctx<'_>) -> [PathStatus; 2] {
        let (survey, is_blind) = (
            Survey::new(ctx, &self.roster, &self.checks),
            self.is_blind(),
        );
        [0, 1].map(|family| {
            let signs = self.brake.path_signs(&survey, family);
            PathStatus {
                is_held: self.brake.current_hold(family).is_some(),
                loses_packets: signs.loses_packets,
                may_be_dead: signs.is_path_dead || is_blind,
            }
        })
    }

    /// Requests one vote on `check` from its owner, outside of any round.
    pub(crate) fn request_single_vote(&mut self, ctx: &Ctx<'_>, check: CheckId) {
        let Some(check) = self.checks.index_of(check).map(|ix| &self.checks[ix]) else {
            return;
        };
        if let Some(verdict) = check.published.filter(|it| it.owner != ctx.local_id()) {
            let wait = ctx.config.opinion_deadline(check.meta.timeout, false);
            (self.opinions.rounds).queue_single_request(verdict.owner, check.id, wait);
        }
    }

    pub(crate) const fn last_pass_vote(&self) -> Time {
        self.opinions.doubt.last_pass_vote()
    }

    /// Returns the signs of a local network fault in the address family of the check at `ix`.
    pub(super) fn path_signs(&mut self, ctx: &Ctx<'_>, ix: CheckIx) -> PathSigns {
        let survey = Survey::new(ctx, &self.roster, &self.checks);
        (self.brake).path_signs(&survey, family_of(self.checks[ix].meta.network))
    }

    /// Queues this node's failure counts and re-evaluates an engaged brake, if either is due.
    pub(super) fn review_brake(&mut self, ctx: &mut Ctx<'_>) {
        if self.brake.next_timeout() > ctx.now {
            return;
        }
        self.brake
            .queue_failure_counts(&Survey::new(ctx, &self.roster, &self.checks));
        if !self.brake.poll_review_due(ctx.now, &ctx.config.brake)
            || ctx.config.mutations.is_enabled(Mutation::BrakeNeverLetsGo)
        {
            return;
        }
        for family in 0..2 {
            let survey = Survey::new(ctx, &self.roster, &self.checks);
            match self.brake.review_hold(&survey, family) {
                BrakeDecision::Free(cause) => self.release_brake(ctx, family, cause),
                BrakeDecision::Blind => return self.become_blind(ctx),
                BrakeDecision::Hold => {}
            }
        }
        // Until then, the fast probes show whether the failures are steady.
        let is_engaged = self.brake.engaged_families().contains(&true);
        if is_engaged && !self.is_slowed && self.brake.has_outlasted_evidence() {
            self.is_slowed = true;
            ctx.out.push_back(Output::Hurry(false));
        }
    }

    /// Releases the brake after peers' results have shown that the fault is local. Counts every
    /// failing check as contradicted by peers, so that they take the checks over.
    fn become_blind(&mut self, ctx: &mut Ctx<'_>) {
        for family in 0..2 {
            self.brake.release(family);
        }
        self.emit_brake_released(ctx, BrakeReleaseReason::Blind);
        for check in self.checks.probed_checks().filter(|it| is_path_failing(it)) {
            self.opinions
                .record_overruled(ctx, check.id, self.assignments.probed_count());
        }
    }

    /// Releases the brake for the address `family`. If the origins have really failed, each check
    /// with a current failure proceeds to a second opinion. Other failing checks restart on schedule
    /// and must fail again, to avoid a burst of verdicts or probes.
    fn release_brake(&mut self, ctx: &mut Ctx<'_>, family: usize, cause: ReleaseCause) {
        let Some(hold) = self.brake.current_hold(family) else {
            return;
        };
        let (why, is_real) = match cause {
            ReleaseCause::Passing => (BrakeReleaseReason::Passing, false),
            ReleaseCause::References => (BrakeReleaseReason::References, !hold.lost_references),
            ReleaseCause::Split => (BrakeReleaseReason::Split, false),
            ReleaseCause::Bound => (BrakeReleaseReason::Bound, true),
        };
        if self.brake.release(family) {
            self.emit_brake_released(ctx, why);
        }
        if cause == ReleaseCause::Passing {
            let timeout = self.checks.probed_checks().map(|it| it.meta.timeout).max();
            let window = ctx.config.blind_window + timeout_excess(timeout.unwrap_or_default());
            self.brake.distrust_path(family, ctx.now + window);
        }
        let (held_for, is_split) = (ctx.now.since(hold.since), cause == ReleaseCause::Split);
        let mut going_on = Vec::new();
        for ix in self.checks.indices() {
            let check = &self.checks[ix];
            if family_of(check.meta.network) != family || !is_failing_or_pending_down(check) {
                continue;
            }
            let interval = self.checks.stretched_interval(check);
            if is_split || is_real && interval <= held_for {
                going_on.push(ix);
            } else {
                self.reconciler(ctx).restart_probing(ix);
            }
            if let Some(probing) = self.checks[ix].probing_mut() {
                probing.path.is_accepted = is_real;
                // The last probe may be old, so it is repeated before the second opinion.
                if is_split && interval > ctx.config.brake.window {
                    probing.path.deferred_at = Some(hold.failed_at);
                }
            }
        }
        self.reconcile_or_defer(ctx, going_on);
    }

    fn emit_brake_released(&mut self, ctx: &mut Ctx<'_>, why: BrakeReleaseReason) {
        self.is_slowed = false;
        ctx.out.push_back(Output::Hurry(true));
        ctx.emit_event(Event::Released(why));
    }
}
