//! Deprecated aliases for the released names of this module.

use std::sync::Arc;

use watchfire_core::io::Published;
use watchfire_probe_core::crowd::{Limits, ThrottledDestinations};
use watchfire_wire::CheckId;

use super::catalogue::Catalogue;
use super::change::{OriginChange, Origins, Refusal};
use super::combine::{Combine, CombinedChecks, CombinedVerdict, combine_verdicts};

#[deprecated(note = "renamed to `CombinedChecks`")]
#[doc(hidden)]
pub type Several = CombinedChecks;

#[deprecated(note = "renamed to `CombinedVerdict`")]
#[doc(hidden)]
pub type Together = CombinedVerdict;

#[deprecated(note = "renamed to `combine_verdicts`")]
#[doc(hidden)]
#[must_use]
pub fn together(combine: Combine, held: &[Option<Published>]) -> CombinedVerdict {
    combine_verdicts(combine, held)
}

impl Catalogue {
    #[deprecated(note = "renamed to `single_check_origins_of`")]
    #[doc(hidden)]
    #[must_use]
    pub fn names_of(&self, id: CheckId) -> &[Arc<str>] {
        self.single_check_origins_of(id)
    }

    #[deprecated(note = "renamed to `origins_using_check`")]
    #[doc(hidden)]
    pub fn all_names_of(&self, id: CheckId) -> impl Iterator<Item = &Arc<str>> {
        self.origins_using_check(id)
    }

    #[deprecated(note = "renamed to `refused_check_count`")]
    #[doc(hidden)]
    #[must_use]
    pub fn refused(&self) -> usize {
        self.refused_check_count()
    }

    #[deprecated(note = "renamed to `reference_names`")]
    #[doc(hidden)]
    pub fn references(&self) -> impl Iterator<Item = &Arc<str>> {
        self.reference_names()
    }

    #[deprecated(note = "renamed to `origin_count`")]
    #[doc(hidden)]
    #[must_use]
    pub fn names(&self) -> usize {
        self.origin_count()
    }

    #[deprecated(note = "renamed to `origin_names`")]
    #[doc(hidden)]
    pub fn all_names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.origin_names()
    }

    #[deprecated(note = "renamed to `check_count`")]
    #[doc(hidden)]
    #[must_use]
    pub fn checks(&self) -> usize {
        self.check_count()
    }
}

impl Combine {
    #[deprecated(note = "renamed to `required_passes`")]
    #[doc(hidden)]
    #[must_use]
    pub fn needed(self, of: usize) -> usize {
        self.required_passes(of)
    }
}

impl OriginChange {
    #[deprecated(note = "renamed to `split_into_steps`")]
    #[doc(hidden)]
    #[must_use]
    pub fn steps(self, old: &Origins, most: usize) -> Vec<Self> {
        self.split_into_steps(old, most)
    }
}

impl Origins {
    #[deprecated(note = "renamed to `destination_limits`")]
    #[doc(hidden)]
    #[must_use]
    pub fn crowds(&self, limits: &Limits) -> ThrottledDestinations {
        self.destination_limits(limits)
    }
}

impl Refusal {
    #[deprecated(note = "renamed to `accepts_peer_verdicts`")]
    #[doc(hidden)]
    #[must_use]
    pub fn follows(&self) -> bool {
        self.accepts_peer_verdicts()
    }
}
