//! Deprecated aliases for the released names of this module.

use watchfire_probe_core::engine::Report;
use watchfire_wire::CheckId;

use super::probes::Probes;

impl Probes {
    #[deprecated(note = "renamed to `check_of_report`")]
    #[doc(hidden)]
    #[must_use]
    pub fn reported(&self, report: &Report) -> CheckId {
        self.check_of_report(report)
    }

    #[deprecated(note = "renamed to `certificate_expiry`")]
    #[doc(hidden)]
    #[must_use]
    pub fn certificate_of(&self, check: CheckId) -> Option<u64> {
        self.certificate_expiry(check)
    }

    #[deprecated(note = "renamed to `earliest_certificate_expiries`")]
    #[doc(hidden)]
    #[must_use]
    pub fn certificates(&self, most: usize) -> (Vec<(u64, CheckId)>, usize) {
        self.earliest_certificate_expiries(most)
    }
}
