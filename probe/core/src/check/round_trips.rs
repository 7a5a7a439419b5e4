//! Counts the network round trips that a probe takes.

use core::ops::RangeInclusive;

use super::draft::CheckDraft;
use crate::kind::{Kind, Transport};

impl CheckDraft {
    /// Returns the round trips that a probe takes on a new connection without packet loss. For a
    /// TLS check, the range starts with the count for TLS 1.3 and ends with that for TLS 1.2.
    #[must_use]
    pub fn round_trips(&self) -> RangeInclusive<u32> {
        let exchange = match (&self.kind, self.transport()) {
            (_, Transport::Udp | Transport::Echo) => return 1..=1,
            (Kind::Tcp(_), _) => 0,
            (Kind::SendExpect(steps), _) => steps.round_trips(),
            _ => 1,
        };
        let (plain, tls) = (1 + exchange, u32::from(self.tls.is_some()));
        plain + tls..=plain + 2 * tls
    }
}
