//! What to probe and what to expect: the definition of a check, and its name.
//!
//! A check is named by its content ([`CheckDraft::id`]): the same check under
//! two origin names is one check, and a changed definition is another one.
//! This module reads no file and knows no configuration format.

mod addresses;
mod canonical;
mod draft;
pub(crate) mod encoding;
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
