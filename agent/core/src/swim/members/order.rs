//! The shuffled round-robin order in which members are pinged while POP time is unknown.

use watchfire_wire::NodeId;

use crate::rng::Rng;

/// The queue of ping targets. Each living member is pinged once per cycle.
#[derive(Clone, Debug, Default)]
pub(super) struct PingOrder {
    /// The members that remain in the current cycle. The last element is the next target.
    remaining: Vec<NodeId>,
    /// The members to ping before all others, even if POP time is known. The last element is the
    /// next target.
    prioritized: Vec<NodeId>,
}

impl PingOrder {
    /// Inserts the new member `node` at a random position in the current cycle, so that the other
    /// members ping it soon but not all at once.
    pub(super) fn insert_at_random(&mut self, node: NodeId, rng: &mut Rng) {
        let index = rng.random_below(self.remaining.len() + 1);
        self.remaining.insert(index, node);
    }

    /// Removes `node` from the queue of ping targets.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.remaining.retain(|&other| other != node);
        self.prioritized.retain(|&other| other != node);
    }

    /// Makes `node` the next ping target.
    pub(super) fn prioritize_ping(&mut self, node: NodeId) {
        self.prioritized.retain(|&other| other != node);
        self.prioritized.push(node);
    }

    /// Removes and returns the most recently prioritized member.
    pub(super) fn pop_prioritized(&mut self) -> Option<NodeId> {
        self.prioritized.pop()
    }

    /// Removes and returns the next target of the cycle. If the cycle is finished, starts a new one
    /// from `living` in random order.
    pub(super) fn next_ping_target(
        &mut self,
        living: impl Iterator<Item = NodeId>,
        rng: &mut Rng,
    ) -> Option<NodeId> {
        if self.remaining.is_empty() {
            self.remaining.extend(living);
            rng.shuffle(&mut self.remaining);
        }
        self.remaining.pop()
    }

    #[cfg(test)]
    pub(super) const fn is_empty(&self) -> bool {
        self.remaining.is_empty() && self.prioritized.is_empty()
    }
}
