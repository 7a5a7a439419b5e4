//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `FaultCounts`")]
#[doc(hidden)]
pub type Fired = FaultCounts;
