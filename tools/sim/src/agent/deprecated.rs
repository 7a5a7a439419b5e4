//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `AgentConfig`")]
#[doc(hidden)]
pub type Boot = AgentConfig;

#[deprecated(note = "renamed to `shared_keys`")]
#[doc(hidden)]
#[must_use]
pub fn keys(sealed: bool) -> Sealing {
    shared_keys(sealed)
}

#[deprecated(note = "renamed to `ensure_mutations_supported`")]
#[doc(hidden)]
pub const fn can_plant() -> Result<(), &'static str> {
    ensure_mutations_supported()
}
