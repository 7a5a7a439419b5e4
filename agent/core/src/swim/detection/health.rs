//! Lifeguard's local health score, which estimates how unreliable this node's own failure detection
//! is.
//!
//! If a node misses acks, nacks and deadlines, it is more likely to be slow itself than to have
//! many failed peers. A worse score lengthens the node's failure detection rounds.

use core::time::Duration;

use crate::swim::limits::HEALTH_MAX;

/// The local health score, from 0 (healthy) to [`HEALTH_MAX`] (worst).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalHealth(u32);

impl LocalHealth {
    /// Raises the score by `by`, after a failure that this node may have caused itself.
    pub(crate) fn worsen(&mut self, by: u32) {
        self.0 = self.0.saturating_add(by).min(HEALTH_MAX);
    }

    /// Lowers the score by one, after a successful round.
    pub(crate) fn improve(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }

    /// Returns `timeout` multiplied by the score plus one.
    pub(crate) fn scale_timeout(self, timeout: Duration) -> Duration {
        timeout * (self.0 + 1)
    }

    /// Returns the score, where 0 is healthy.
    pub(crate) const fn score(self) -> u32 {
        self.0
    }
}
