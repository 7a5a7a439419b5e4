//! Checks the Gate invariant: a non-member never receives more bytes than it has sent.

use std::collections::BTreeMap;

use crate::limits::OUTSIDER_EXCESS_BYTES;

/// Counts the bytes that the agents exchange with each non-member.
#[derive(Debug, Default)]
pub(crate) struct GateOracle {
    received: BTreeMap<u16, u64>,
    sent: BTreeMap<u16, u64>,
}

impl GateOracle {
    /// Records that an agent has received `bytes` bytes from `outsider`.
    pub(crate) fn record_received(&mut self, outsider: u16, bytes: usize) {
        *self.received.entry(outsider).or_default() += bytes as u64;
    }

    /// Records that an agent has sent `bytes` bytes to `outsider`. Returns a violation message if
    /// `outsider` has now received more than it has sent.
    pub(crate) fn record_sent(&mut self, outsider: u16, bytes: usize) -> Option<String> {
        let sent = self.sent.entry(outsider).or_default();
        *sent += bytes as u64;
        let received = self.received.get(&outsider).copied().unwrap_or(0);
        (*sent > received + OUTSIDER_EXCESS_BYTES)
            .then(|| format!("a stranger sent {received} bytes and drew {sent}"))
    }

    /// Returns the total number of bytes that the agents have sent to non-members.
    pub(crate) fn total_sent_bytes(&self) -> u64 {
        self.sent.values().sum()
    }
}
