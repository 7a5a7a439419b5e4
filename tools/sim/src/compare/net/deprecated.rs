//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `ObservedState`")]
#[doc(hidden)]
pub type What = ObservedState;
