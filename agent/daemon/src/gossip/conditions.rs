//! Reports duplicate names, and the senders of gossip that does not match this agent's keys.

use std::net::SocketAddr;

use watchfire_api::{DuplicateName, RejectedSender};
use watchfire_core::node::Node;

use super::members::member_name;
use crate::clock;
use crate::limits::{REJECTED_SENDER_MEMORY, REJECTED_SENDERS};

/// The reasons for a rejection whose senders are recorded, as the counters' names end.
const REASONS: [&str; 3] = ["unknown_key", "forged", "unsealed"];

/// Returns the number of frames that `node` has rejected for each of [`REASONS`].
pub(super) const fn count_rejections(node: &Node) -> [u64; 3] {
    let counters = node.gate().counters();
    [counters.unknown_key, counters.forged, counters.unsealed]
}

struct Sender {
    addr: SocketAddr,
    reason: &'static str,
    count: u64,
    last_ms: u64,
}

impl Sender {
    fn is_recent(&self, now_ms: u64) -> bool {
        u128::from(now_ms.saturating_sub(self.last_ms)) <= REJECTED_SENDER_MEMORY.as_millis()
    }
}

/// The senders of rejected datagrams, the most recent first.
#[derive(Default)]
pub(super) struct RejectedSenders(Vec<Sender>);

impl RejectedSenders {
    /// Records `from` if its datagram has changed the result of [`count_rejections`] from `before`.
    pub(super) fn record_if_rejected(&mut self, from: SocketAddr, before: [u64; 3], node: &Node) {
        let after = count_rejections(node);
        if let Some(index) = (0..REASONS.len()).find(|index| after[*index] != before[*index]) {
            self.record(from, REASONS[index], clock::wall_ms());
        }
    }

    fn record(&mut self, addr: SocketAddr, reason: &'static str, now_ms: u64) {
        let senders = &mut self.0;
        let known = (senders.iter()).position(|it| (it.addr, it.reason) == (addr, reason));
        let count = known.map_or(0, |index| senders.remove(index).count) + 1;
        if senders.len() >= REJECTED_SENDERS {
            // A flood from changing addresses must not displace a persistent sender.
            let importance = |index: &usize| {
                let sender = &senders[*index];
                (sender.is_recent(now_ms), sender.count)
            };
            let least = (0..senders.len()).rev().min_by_key(importance);
            senders.remove(least.unwrap_or(0));
        }
        let sender = Sender {
            addr,
            reason,
            count,
            last_ms: now_ms,
        };
        senders.insert(0, sender);
    }

    /// Returns the addresses whose datagrams were recently rejected for `reason`, for the log.
    pub(super) fn format_recent(&self, reason: &str) -> Option<String> {
        let now_ms = clock::wall_ms();
        let recent = (self.0.iter()).filter(|it| it.reason == reason && it.is_recent(now_ms));
        let addresses = Vec::from_iter(recent.map(|it| it.addr.to_string()));
        (!addresses.is_empty()).then(|| addresses.join(", "))
    }

    pub(super) fn list(&self) -> Vec<RejectedSender> {
        let describe = |sender: &Sender| RejectedSender {
            address: sender.addr.to_string(),
            reason: sender.reason.to_owned(),
            count: sender.count,
            last_ms: sender.last_ms,
        };
        self.0.iter().map(describe).collect()
    }
}

/// Returns the names that two running agents use.
pub(super) fn list_duplicate_names(node: &Node) -> Vec<DuplicateName> {
    let describe = |duplicate: watchfire_core::swim::DuplicateName| DuplicateName {
        name: member_name(node, duplicate.node),
        address: duplicate.addr.to_string(),
        other_address: duplicate.other_addr.to_string(),
    };
    let duplicates = node.membership().duplicate_names(clock::now());
    duplicates.map(describe).collect()
}

/// Logs each duplicate name that is not in `logged`, and stores the current ones there.
pub(super) fn log_new_duplicate_names(node: &Node, logged: &mut Vec<DuplicateName>) {
    let current = list_duplicate_names(node);
    for duplicate in current.iter().filter(|it| !logged.contains(it)) {
        let (text, remedy) = crate::overview::describe_duplicate_name(duplicate);
        tracing::warn!("{text}; {remedy}");
    }
    *logged = current;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_only_a_sender_that_has_stopped() {
        let mut senders = RejectedSenders::default();
        let addr = |port| SocketAddr::from(([192, 0, 2, 1], port));
        let is_listed = |senders: &RejectedSenders| senders.0.iter().any(|it| it.addr == addr(1));
        (0..2).for_each(|_| senders.record(addr(1), "forged", 0));
        (2..1_000).for_each(|port| senders.record(addr(port), "forged", 1_000));
        assert_eq!(senders.list().len(), REJECTED_SENDERS);
        assert_eq!(senders.list()[0].address, "192.0.2.1:999");
        assert!(is_listed(&senders));
        (2..20).for_each(|port| senders.record(addr(port), "forged", 3_600_000));
        assert!(!is_listed(&senders));
    }
}
