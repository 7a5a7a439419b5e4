//! The brake, which holds back new Down verdicts while the path is dead or loses most packets.

use core::time::Duration;

use watchfire_wire::Time;

/// The safeguard that suspends new Down verdicts while this node's uplink may have failed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Brake {
    /// The time at which the brake engaged, for IPv4 and for IPv6.
    pub(super) since: [Option<Time>; 2],
}

impl Brake {
    /// Returns whether the brake is engaged, for IPv4 and for IPv6.
    #[must_use]
    pub(crate) const fn engaged_families(&self) -> [bool; 2] {
        [self.since[0].is_some(), self.since[1].is_some()]
    }

    /// Returns for how long the brake has been engaged, or `None` if it is released.
    #[must_use]
    pub(crate) fn engaged_duration(&self, now: Time) -> Option<Duration> {
        self.since
            .iter()
            .flatten()
            .min()
            .map(|&since| now.saturating_duration_since(since))
    }
}
