//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `TAKEOVER_BOUND_MULTI_FAULT_US`")]
#[doc(hidden)]
pub const TAKEOVER_BOUND_ROUGH_US: u64 = TAKEOVER_BOUND_MULTI_FAULT_US;

#[deprecated(note = "renamed to `FORGED_STATE_BOUND_US`")]
#[doc(hidden)]
pub const LIES_END_US: u64 = FORGED_STATE_BOUND_US;

#[deprecated(note = "renamed to `RECOVERY_BOUND_US`")]
#[doc(hidden)]
pub const CALM_BOUND_US: u64 = RECOVERY_BOUND_US;

#[deprecated(note = "renamed to `VIOLATIONS_MAX`")]
#[doc(hidden)]
pub const VIOLATIONS: usize = VIOLATIONS_MAX;

#[deprecated(note = "renamed to `PROBERS_MAX`")]
#[doc(hidden)]
pub const PROBERS: usize = PROBERS_MAX;

#[deprecated(note = "renamed to `HEALTH_SCORE_MAX`")]
#[doc(hidden)]
pub const HEALTH_SCORE: u32 = HEALTH_SCORE_MAX;
