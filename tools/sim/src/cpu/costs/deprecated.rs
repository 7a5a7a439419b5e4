//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `micros_to_nanos`")]
#[doc(hidden)]
#[must_use]
pub fn nanos(us: f64) -> Nanos {
    micros_to_nanos(us)
}

#[deprecated(note = "renamed to `InvalidCosts`")]
#[doc(hidden)]
pub type BadCosts = InvalidCosts;
