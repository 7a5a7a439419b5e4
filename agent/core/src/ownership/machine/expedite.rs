//! Brings a check's next probe forward, because of a failure report or for the brake.

use watchfire_wire::{CheckId, Time};

use super::Ownership;
use super::reconcile::Reconciler;
use crate::io::Output;
use crate::ownership::brake::{Missing, family_of};
use crate::ownership::checks::{Check, CheckIx};
use crate::ownership::context::Ctx;

impl Ownership {
    /// Returns whether this node probes `check` at its regular interval and knows of no failure.
    /// For other checks, `fast_interval`, `down_interval` and the brake control the probe rate.
    #[must_use]
    pub fn is_passing(&self, check: CheckId) -> bool {
        let is_held =
            |check: &Check| self.brake().engaged_families()[family_of(check.meta.network)];
        (self.find_check(check)).is_some_and(|check| check.is_passing() && !is_held(check))
    }

    /// Requests an immediate probe of `check` in response to a proxy's failure report.
    pub fn expedite_probe(&mut self, ctx: &mut Ctx<'_>, check: CheckId) {
        if let Some(ix) = self.checks.index_of(check) {
            request_probe(ctx, &mut self.checks[ix], true);
        }
    }

    /// Returns whether this node awaits the result of a probe of `check` that a failure report
    /// triggered.
    #[must_use]
    pub fn is_expedited(&self, now: Time, check: CheckId) -> bool {
        let probing = self.find_check(check).and_then(Check::probing);
        probing.is_some_and(|it| it.path.is_reported && it.path.is_expedited(now))
    }

    fn find_check(&self, id: CheckId) -> Option<&Check> {
        Some(&self.checks[self.checks.index_of(id)?])
    }
}

impl Reconciler<'_, '_> {
    /// Postpones marking the check at `ix` Down until the `missing` evidence about the uplink
    /// arrives. Returns when to evaluate the check again.
    pub(super) fn defer_down(&mut self, ix: CheckIx, missing: Missing) -> Time {
        let now = self.ctx.now;
        if let Some(probing) = self.checks[ix].probing_mut() {
            probing.path.deferred_at.get_or_insert(now);
        }
        if missing == Missing::Sample {
            return now + self.ctx.config.brake.telling / 2;
        }
        let controls = &mut self.brake.controls[family_of(self.checks[ix].meta.network)];
        for control in controls.start_round(now, self.checks, &self.checks[ix]) {
            request_probe(self.ctx, &mut self.checks[control], false);
        }
        controls.recheck_at(now)
    }

    /// Probes the check at `ix` again if its Down verdict was postponed for long, and returns the
    /// deadline for the result. The old failure may come from an outage that has ended. Peers would
    /// then contradict this node on all such checks, and it would consider itself blind.
    pub(super) fn reprobe_deferred_down(&mut self, ix: CheckIx) -> Option<Time> {
        let now = self.ctx.now;
        let deferred_at = self.checks[ix].probing_mut()?.path.deferred_at.take();
        if deferred_at.is_some_and(|at| now.since(at) >= self.ctx.config.brake.telling / 2) {
            request_probe(self.ctx, &mut self.checks[ix], false);
        }
        let deadline = self.checks[ix].probing()?.path.expedited_until;
        deadline.filter(|&deadline| deadline > now)
    }
}

/// Requests the next probe of `check` now, if this node probes it.
fn request_probe(ctx: &mut Ctx<'_>, check: &mut Check, is_reported: bool) {
    let (id, timeout) = (check.id, check.meta.timeout);
    if let Some(probing) = check.probing_mut() {
        probing.path.expedited_until = Some(ctx.now + timeout + ctx.config.outcome_slack);
        probing.path.is_reported = is_reported;
        ctx.out.push_back(Output::Expedite { check: id });
    }
}
