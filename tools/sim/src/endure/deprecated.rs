//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `measure_restarts`")]
#[doc(hidden)]
#[must_use]
pub fn restarts(restarts: u64, seed: u64) -> Endurance {
    measure_restarts(restarts, seed)
}
