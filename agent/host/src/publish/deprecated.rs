//! Deprecated aliases for the released names of this module.

use watchfire_table::Home;

use super::publisher::Publisher;
use crate::origins::combine::CombinedVerdict;

impl<H: Home> Publisher<H> {
    #[deprecated(note = "renamed to `combined_verdict`")]
    #[doc(hidden)]
    #[must_use]
    pub fn together(&self, name: &str) -> Option<CombinedVerdict> { self.combined_verdict(name) }
}
