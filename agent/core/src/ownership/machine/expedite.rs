//! Brings a check's next probe forward because of a failure report.

use watchfire_wire::{CheckId, Time};

use super::Ownership;
use crate::io::Output;
use crate::ownership::checks::Check;
use crate::ownership::context::Ctx;
use crate::ownership::path::family_of;

impl Ownership {
    /// Returns whether this node probes `check` at its regular interval and knows of no failure.
    /// For other checks, `fast_interval`, `down_interval` and the brake control the probe rate.
    #[must_use]
    pub(crate) fn is_passing(&self, check: CheckId) -> bool {
        let is_held =
            |check: &Check| self.brake().engaged_families()[family_of(check.meta.network)];
        (self.find_check(check)).is_some_and(|check| check.is_passing() && !is_held(check))
    }

    /// Requests an immediate probe of `check` in response to a proxy's failure report.
    pub(crate) fn expedite_probe(&mut self, ctx: &mut Ctx<'_>, check: CheckId) {
        let Some(ix) = self.checks.index_of(check) else {
            return;
        };
        let wait = self.checks[ix].meta.timeout + ctx.config.outcome_slack;
        if let Some(probing) = self.checks[ix].probing_mut() {
            probing.next.expedited_until = Some(ctx.now + wait);
            ctx.out.push_back(Output::Expedite { check });
        }
    }

    /// Returns whether this node awaits the result of a probe of `check` that a failure report
    /// triggered.
    #[must_use]
    pub(crate) fn is_expedited(&self, now: Time, check: CheckId) -> bool {
        let probing = self.find_check(check).and_then(Check::probing);
        probing.is_some_and(|probing| probing.next.expedited_until >= Some(now))
    }

    pub(crate) const fn unscheduled_probe_counts(&self) -> [u64; 5] {
        self.assignments.unscheduled_probes
    }

    pub(crate) fn find_check(&self, id: CheckId) -> Option<&Check> {
        Some(&self.checks[self.checks.index_of(id)?])
    }
}
