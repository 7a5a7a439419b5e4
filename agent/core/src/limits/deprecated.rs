//! Deprecated aliases for released limits.

use core::time::Duration;

#[deprecated(note = "has no effect: batches replace the notifications of random peers")]
#[doc(hidden)]
pub const MASS_PEERS: usize = 2;

#[deprecated(note = "has no effect: a batch reaches the previous owner")]
#[doc(hidden)]
pub const OVERTAKEN: usize = 4;

#[deprecated(note = "renamed to `UNHEALTHY_PROBERS`")]
#[doc(hidden)]
pub const AILING: usize = super::UNHEALTHY_PROBERS;

#[deprecated(note = "renamed to `SUSPENDED_AUTHORS`")]
#[doc(hidden)]
pub const ASIDE: usize = super::SUSPENDED_AUTHORS;

#[deprecated(note = "renamed to `SUSPENSION_MIN`")]
#[doc(hidden)]
pub const ASIDE_MIN: Duration = super::SUSPENSION_MIN;

#[deprecated(note = "renamed to `SUSPENSION_MAX`")]
#[doc(hidden)]
pub const ASIDE_MAX: Duration = super::SUSPENSION_MAX;

#[deprecated(note = "renamed to `SUSPENDED_AUTHORS_PER_PULL`")]
#[doc(hidden)]
pub const ASIDE_NAMED: usize = super::SUSPENDED_AUTHORS_PER_PULL;

#[deprecated(note = "renamed to `OVERRIDES_GOSSIPED`")]
#[doc(hidden)]
pub const OVERRIDES_TOLD: usize = super::OVERRIDES_GOSSIPED;

#[deprecated(note = "renamed to `QUERY_RETRY_INTERVAL`")]
#[doc(hidden)]
pub const QUERY_AGAIN: Duration = super::QUERY_RETRY_INTERVAL;

#[deprecated(note = "renamed to `QUERY_GRACE_PERIOD`")]
#[doc(hidden)]
pub const QUERY_PATIENCE: Duration = super::QUERY_GRACE_PERIOD;

#[deprecated(note = "renamed to `UNKNOWN_KEY_LOG_INTERVAL`")]
#[doc(hidden)]
pub const KEY_NAMED_EVERY: Duration = super::UNKNOWN_KEY_LOG_INTERVAL;

#[deprecated(note = "renamed to `REPLAY_SENDERS`")]
#[doc(hidden)]
pub const REPLAY_LANES: usize = super::REPLAY_SENDERS;

#[deprecated(note = "has no effect")]
#[doc(hidden)]
pub const OUTPUTS: usize = 1_000_000;

#[doc(hidden)]
#[deprecated(note = "has no effect: a test of the path replaces the control probes")]
pub const CONTROL_PROBES: usize = 2;

#[doc(hidden)]
#[deprecated(note = "has no effect: a test of the path replaces the control probes")]
pub const CONTROL_PROBE_PERIOD: Duration = Duration::from_millis(500);
