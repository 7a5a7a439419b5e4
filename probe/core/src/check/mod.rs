//! The definition of a check, its validation and its id.
//!
//! The id is a hash of the definition ([`CheckDraft::id`]). Origins with identical definitions
//! therefore share one check, and a changed definition is a new check. This module is independent
//! of the configuration file format.

mod addresses;
mod canonical;
mod draft;
mod name;
mod packed;
mod round_trips;
pub(crate) mod rule;
mod spec;
#[cfg(test)]
mod tests;
mod validate;

pub use addresses::Addresses;
pub use draft::{CheckDraft, DEFAULT_INTERVAL, DEFAULT_TIMEOUT};
pub use name::HostName;
pub use packed::{CheckPacker, PackedCheck};
pub use rule::HealthRule;
pub use spec::CheckSpec;
pub use validate::SpecError;
