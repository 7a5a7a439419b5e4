//! The queue of piggybacked rumors. It holds at most one rumor per member and sends the least
//! transmitted ones first. The transmit limit grows with the logarithm of the POP's size.

use std::collections::{BTreeMap, BTreeSet};

use watchfire_wire::NodeId;
use watchfire_wire::message::swim::{Rumor, rumor_bytes};

/// The rumors that wait to be piggybacked. The number of known members bounds the queue, because a
/// newer rumor about a member replaces the older one.
#[derive(Clone, Debug, Default)]
pub(super) struct Piggyback {
    rumors: BTreeMap<NodeId, Queued>,
    /// The send order: the fewest transmissions first, and among those the newest rumor first.
    order: BTreeSet<Priority>,
    counter: u64,
}

#[derive(Clone, Debug)]
struct Queued {
    rumor: Rumor,
    priority: Priority,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    transmissions: u32,
    /// A sequence number that counts down, so that the newest rumor sorts first.
    reverse_seq: u64,
    node: NodeId,
}

impl Piggyback {
    /// Queues `rumor`, replacing any queued rumor about the same member.
    pub(super) fn enqueue(&mut self, rumor: Rumor) {
        self.remove(rumor.about.node);
        self.counter += 1;
        let priority = Priority {
            transmissions: 0,
            reverse_seq: u64::MAX - self.counter,
            node: rumor.about.node,
        };
        self.order.insert(priority);
        self.rumors
            .insert(priority.node, Queued { rumor, priority });
    }

    /// Removes the queued rumor about `node`, if there is one.
    pub(super) fn remove(&mut self, node: NodeId) {
        if let Some(entry) = self.rumors.remove(&node) {
            self.order.remove(&entry.priority);
        }
    }

    /// Returns the queued rumor about `node`.
    pub(super) fn get(&self, node: NodeId) -> Option<&Rumor> {
        self.rumors.get(&node).map(|entry| &entry.rumor)
    }

    /// Appends queued rumors to `rumors`, up to `budget_bytes`. Skips members that are already in
    /// `rumors`. A rumor leaves the queue after `limit` transmissions.
    pub(super) fn append_rumors(
        &mut self,
        mut budget_bytes: usize,
        limit: u32,
        rumors: &mut Vec<Rumor>,
    ) {
        if self.rumors.is_empty() {
            return;
        }
        let mut chosen = Vec::new();
        for priority in &self.order {
            let rumor = &self.rumors[&priority.node].rumor;
            if rumors.iter().any(|other| other.about.node == priority.node) {
                continue;
            }
            let bytes = rumor_bytes(rumor);
            if bytes > budget_bytes {
                break;
            }
            budget_bytes -= bytes;
            chosen.push(priority.node);
        }
        for node in chosen {
            rumors.push(self.rumors[&node].rumor.clone());
            self.record_transmissions(node, 1, limit);
        }
    }

    /// Counts `times` more transmissions of the rumor about `node`, and drops the rumor when it
    /// reaches `limit`.
    pub(super) fn record_transmissions(&mut self, node: NodeId, times: u32, limit: u32) {
        let Some(entry) = self.rumors.get_mut(&node) else {
            return;
        };
        self.order.remove(&entry.priority);
        entry.priority.transmissions += times;
        if entry.priority.transmissions >= limit {
            self.rumors.remove(&node);
        } else {
            self.order.insert(entry.priority);
        }
    }
}

#[cfg(test)]
mod tests {
    use watchfire_wire::Actor;
    use watchfire_wire::message::swim::MemberState;

    use super::*;

    fn leave_rumor(node: u64) -> Rumor {
        Rumor {
            about: Actor {
                node: NodeId(node),
                epoch: 1,
                boot: 1,
            },
            incarnation: 0,
            state: MemberState::Left,
        }
    }

    #[test]
    fn least_sent_rumor_goes_first_and_is_dropped_at_the_limit() {
        let mut piggyback = Piggyback::default();
        piggyback.enqueue(leave_rumor(1));
        piggyback.enqueue(leave_rumor(2));
        let one = rumor_bytes(&leave_rumor(1));
        let mut sent = Vec::new();
        for _ in 0..6 {
            let mut rumors = Vec::new();
            piggyback.append_rumors(one, 3, &mut rumors);
            sent.extend(rumors.iter().map(|rumor| rumor.about.node.0));
        }
        assert_eq!(sent, [2, 1, 2, 1, 2, 1]);
        assert!(piggyback.rumors.is_empty() && piggyback.order.is_empty());
    }

    #[test]
    fn a_newer_rumor_replaces_the_older() {
        let mut piggyback = Piggyback::default();
        piggyback.enqueue(leave_rumor(1));
        piggyback.enqueue(Rumor {
            incarnation: 5,
            ..leave_rumor(1)
        });
        let mut rumors = Vec::new();
        piggyback.append_rumors(usize::MAX, 10, &mut rumors);
        assert_eq!(rumors.len(), 1);
        assert_eq!(rumors[0].incarnation, 5);
    }
}
