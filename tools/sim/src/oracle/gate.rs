//! The gate: an address that is no member's draws no more bytes than it sent.

use std::collections::BTreeMap;

use crate::limits::OUTSIDER_EXCESS_BYTES;

/// Bytes in and out, by outsider.
#[derive(Debug, Default)]
pub(crate) struct GateOracle {
    heard: BTreeMap<u16, u64>,
    answered: BTreeMap<u16, u64>,
}

impl GateOracle {
    /// A outsider sent this much.
    pub(crate) fn heard(&mut self, outsider: u16, bytes: usize) {
        *self.heard.entry(outsider).or_default() += bytes as u64;
    }

    /// A outsider was sent this much; what is wrong with that, if anything.
    pub(crate) fn answered(&mut self, outsider: u16, bytes: usize) -> Option<String> {
        let answered = self.answered.entry(outsider).or_default();
        *answered += bytes as u64;
        let heard = self.heard.get(&outsider).copied().unwrap_or(0);
        (*answered > heard + OUTSIDER_EXCESS_BYTES)
            .then(|| format!("a stranger sent {heard} bytes and drew {answered}"))
    }

    /// All that outsiders ever drew.
    pub(crate) fn drawn(&self) -> u64 {
        self.answered.values().sum()
    }
}
