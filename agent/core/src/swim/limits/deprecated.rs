//! Deprecated aliases for released limits.

use core::time::Duration;

#[deprecated(note = "renamed to `ISOLATION_PERIODS`")]
#[doc(hidden)]
pub const DEAF_PERIODS: u32 = super::ISOLATION_PERIODS;

#[deprecated(note = "renamed to `ISOLATION_MAX`")]
#[doc(hidden)]
pub const DEAF_MAX: Duration = super::ISOLATION_MAX;

#[deprecated(note = "renamed to `ISOLATION_MAX_IF_ORIGINS_ANSWER`")]
#[doc(hidden)]
pub const DEAF_REACHING_MAX: Duration = super::ISOLATION_MAX_IF_ORIGINS_ANSWER;

#[deprecated(note = "renamed to `ISOLATION_LINGER`")]
#[doc(hidden)]
pub const DEAF_ECHO: Duration = super::ISOLATION_LINGER;

#[deprecated(note = "renamed to `CONNECTIVITY_TEST_HALF_PERIODS`")]
#[doc(hidden)]
pub const HEARING_TEST_HALF_PERIODS: u32 = super::CONNECTIVITY_TEST_HALF_PERIODS;

#[deprecated(note = "renamed to `CONNECTIVITY_TEST_TARGETS`")]
#[doc(hidden)]
pub const HEARD_LAST: usize = super::CONNECTIVITY_TEST_TARGETS;

#[deprecated(note = "renamed to `SUSPECTS_REPINGED`")]
#[doc(hidden)]
pub const RECALLED: usize = super::SUSPECTS_REPINGED;

#[deprecated(note = "renamed to `NAME_CONFLICT_PERIODS`")]
#[doc(hidden)]
pub const RIVAL_PERIODS: u32 = super::NAME_CONFLICT_PERIODS;

#[deprecated(note = "renamed to `LEAVE_BROADCASTS`")]
#[doc(hidden)]
pub const GOODBYES: u32 = super::LEAVE_BROADCASTS;

#[deprecated(note = "renamed to `LEAVE_INTERVAL`")]
#[doc(hidden)]
pub const GOODBYE_GAP: Duration = super::LEAVE_INTERVAL;

#[deprecated(note = "renamed to `LEAVE_FANOUT`")]
#[doc(hidden)]
pub const GOODBYE_FANOUT: usize = super::LEAVE_FANOUT;
