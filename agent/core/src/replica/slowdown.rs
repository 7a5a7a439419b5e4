//! Adapts replication to a lasting overload, in which a batch takes seconds to reach all members.
//!
//! Normally, an author whose submission gets no answer sends a batch itself. If all members are
//! late, dozens of authors do that at once, and their batches delay each other further. During a
//! slowdown, POP time therefore selects the collector, and no other member sends a batch. A
//! collector that is not slowed down handles the submissions like any others.

use core::time::Duration;

use watchfire_wire::NodeId;

use super::output::Peer;
use crate::limits::{BATCH_DATAGRAMS, BATCH_TIMEOUT};

/// The time for which one member is the collector. It exceeds the delay of a submission, which
/// would otherwise chase the role from member to member.
const COLLECTOR_TERM_MS: u64 = 4_000;

/// The factor by which a lasting overload of this node slows replication down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slowdown(pub(crate) u32);

impl Default for Slowdown {
    fn default() -> Self {
        Self(1)
    }
}

impl Slowdown {
    pub(super) const fn is_active(self) -> bool {
        self.0 > 1
    }

    /// Returns the greatest size of a batch. Forwarding it must fit into the send budget's burst.
    pub(super) fn batch_datagrams(self) -> usize {
        BATCH_DATAGRAMS * self.0.min(3) as usize
    }

    /// Returns the time for which a missing update is assumed to be on its way in a batch.
    pub(super) fn repair_delay(self) -> Duration {
        BATCH_TIMEOUT * (self.0 - 1)
    }

    /// Returns whether a submission of the given `age` must be repeated, because no batch has
    /// carried it. Without a slowdown, the next batch shows that instead.
    pub(super) fn is_submission_lost(self, age: Duration) -> bool {
        self.is_active() && age >= BATCH_TIMEOUT * 3 * self.0
    }

    /// Returns the collector at the POP time `pop_ms`, or `None` if that is this node, `me`.
    ///
    /// Each term has a point on the ring of node IDs, and its collector is the next member. Members
    /// whose lists differ slightly thus still agree in most terms.
    pub(super) fn select_collector(pop_ms: u64, me: NodeId, peers: &[Peer]) -> Option<Peer> {
        // Multiples of the golden ratio spread the points evenly.
        let point = (pop_ms / COLLECTOR_TERM_MS).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let distance = |node: NodeId| node.0.wrapping_sub(point);
        let next = peers.iter().min_by_key(|peer| distance(peer.actor.node))?;
        (distance(next.actor.node) < distance(me)).then_some(*next)
    }
}
