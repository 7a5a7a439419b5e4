//! A minimum interval between two actions. Unlike a timer, a cooldown triggers nothing when it
//! ends.

use core::time::Duration;

use watchfire_wire::Time;

/// The earliest time at which a rate-limited action may be repeated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cooldown(Time);

impl Cooldown {
    /// Creates a cooldown that has already elapsed at `now`.
    pub(crate) const fn new(now: Time) -> Self {
        Self(now)
    }

    /// Returns `true` if the action may be repeated at `now`.
    pub(crate) fn has_elapsed(self, now: Time) -> bool {
        now >= self.0
    }

    /// Blocks the action for `duration`, starting at `now`.
    pub(crate) fn start(&mut self, now: Time, duration: Duration) {
        self.0 = now + duration;
    }
}
