//! Monotonic time for the sans-IO crates, which receive the current time as an argument instead of
//! reading a clock.

use core::fmt;
use core::ops::{Add, AddAssign, Sub};
use core::time::Duration;

/// An instant on a monotonic clock, in microseconds since an arbitrary origin.
///
/// In production the clock is `CLOCK_MONOTONIC`, and in the simulator it is virtual time.
/// Arithmetic saturates at [`ZERO`](Self::ZERO) and [`NEVER`](Self::NEVER).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// The earliest representable time.
    pub const ZERO: Self = Self(0);
    /// The latest representable time. As a deadline, it never expires.
    pub const NEVER: Self = Self(u64::MAX);

    /// Returns the time `us` microseconds after the clock's origin.
    #[must_use]
    pub const fn from_micros(us: u64) -> Self {
        Self(us)
    }

    /// Returns the time `ms` milliseconds after the clock's origin.
    #[must_use]
    pub const fn from_millis(ms: u64) -> Self {
        Self(ms.saturating_mul(1_000))
    }

    /// Returns the number of microseconds since the clock's origin.
    #[must_use]
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Returns the number of whole milliseconds since the clock's origin.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000
    }

    /// Returns the duration from `earlier` to this time, or zero if `earlier` is later.
    #[must_use]
    pub const fn saturating_duration_since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// The timing of the first probe when a member starts probing a check. A check's *phase* is the
/// fixed offset within its interval at which it is regularly probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstProbe {
    /// Probe at the check's phase, or earlier by `ahead`, so that the previous owner learns of the
    /// handover in time to skip its own next probe.
    Phase {
        /// How long before the check's regular probe time the first probe starts.
        ahead: Duration,
    },
    /// Probe this long after the check's regular time within its interval. The previous owner
    /// probes once more, and has the rest of the interval to learn of the handover.
    AfterPhase(Duration),
    /// Probe at the given time.
    At(Time),
}

impl FirstProbe {
    /// Schedules the first probe exactly at the check's phase.
    pub const PHASE: Self = Self::Phase {
        ahead: Duration::ZERO,
    };
}

impl Add<Duration> for Time {
    type Output = Self;
    fn add(self, rhs: Duration) -> Self {
        let us = u64::try_from(rhs.as_micros()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(us))
    }
}

impl AddAssign<Duration> for Time {
    fn add_assign(&mut self, rhs: Duration) {
        *self = *self + rhs;
    }
}

impl Sub<Duration> for Time {
    type Output = Self;
    fn sub(self, rhs: Duration) -> Self {
        let us = u64::try_from(rhs.as_micros()).unwrap_or(u64::MAX);
        Self(self.0.saturating_sub(us))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}
