//! Deprecated aliases for the released names of this module.

use watchfire_table::{Entry, Storage};

use super::publisher::Publisher;
use super::verdict_counts::VerdictCounts;
use crate::origins::combine::CombinedVerdict;

#[deprecated(note = "renamed to `VerdictCounts`")]
#[doc(hidden)]
pub type Tally = VerdictCounts;

impl<H: Storage> Publisher<H> {
    #[deprecated(note = "renamed to `verdict_counts`")]
    #[doc(hidden)]
    #[must_use]
    pub fn tally(&self) -> VerdictCounts {
        self.verdict_counts()
    }

    #[deprecated(note = "renamed to `carried_entry`")]
    #[doc(hidden)]
    #[must_use]
    pub fn carried_by(&self, name: &str) -> Option<Entry> {
        self.carried_entry(name)
    }

    #[deprecated(note = "renamed to `failed_write_count`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn failed_writes(&self) -> u64 {
        self.failed_write_count()
    }

    #[deprecated(note = "renamed to `combined_verdict`")]
    #[doc(hidden)]
    #[must_use]
    pub fn together(&self, name: &str) -> Option<CombinedVerdict> {
        self.combined_verdict(name)
    }
}
