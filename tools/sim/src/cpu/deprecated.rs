//! Deprecated aliases that keep released names working.

#[deprecated(note = "renamed to `InvalidCosts`")]
#[doc(hidden)]
pub type BadCosts = super::InvalidCosts;

#[deprecated(note = "renamed to `event_loop`")]
#[doc(hidden)]
pub mod turn {
    pub use crate::cpu::event_loop::*;
}
