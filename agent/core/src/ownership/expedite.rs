//! Brings a check's next probe forward because of a failure report.

use watchfire_wire::{CheckId, Time, Verdict};

use super::brake::family_of;
use super::check::{Check, Measured};
use super::context::Ctx;
use super::machine::Ownership;
use crate::io::Output;

impl Ownership {
    /// Returns whether this node probes `check` at its regular interval and knows of no failure.
    /// The pace of any other check is up to `fast_interval`, `down_interval` and the brake.
    #[must_use]
    pub fn is_passing(&self, check: CheckId) -> bool {
        let Some(check) = self.check(check) else {
            return false;
        };
        let passes = |it: Measured| it.verdict == Verdict::Up && it.contrary == 0;
        check
            .probing()
            .is_some_and(|it| it.measured.is_none_or(passes))
            && !check.is_down()
            && !self.brake().is_held()[family_of(check.meta.network)]
    }

    /// Requests the next probe of `check` now, and marks its result as triggered by a report.
    pub fn expedite(&mut self, ctx: &mut Ctx<'_>, check: CheckId) {
        let Some(ix) = self.checks.ix(check) else {
            return;
        };
        let until = ctx.now + self.checks[ix].meta.timeout + ctx.config.outcome_slack;
        if let Some(probing) = self.checks[ix].probing_mut() {
            probing.path.expedited_until = Some(until);
            ctx.out.push_back(Output::Expedite { check });
        }
    }

    /// Returns whether the result of a triggered probe of `check` is expected.
    #[must_use]
    pub fn is_expedited(&self, now: Time, check: CheckId) -> bool {
        let probing = self.check(check).and_then(Check::probing);
        probing.is_some_and(|it| it.path.is_expedited(now))
    }

    fn check(&self, id: CheckId) -> Option<&Check> {
        Some(&self.checks[self.checks.ix(id)?])
    }
}
