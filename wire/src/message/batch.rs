//! The packet that carries new verdict records to members that have not requested them.

use rkyv::{Archive, Deserialize, Serialize};

use super::replica::{ArchivedDelta, ArchivedSlot, Delta};
use super::{Message, PacketType};
use crate::frame::OVERHEAD_BYTES;
use crate::ids::{Actor, NodeId};
use crate::limits::BUFFER_ALIGN;

/// The position of a [`BatchPacket`] in the broadcast tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Route {
    /// The member at the root of the tree.
    pub root: NodeId,
    /// The member that collects the deltas of the next batch.
    pub collector: NodeId,
    /// The number of times that the batch has been forwarded.
    pub hops: u8,
    /// Whether more logs have changed than a batch can carry, so that members must pull them.
    pub is_mass_event: bool,
}

impl Route {
    /// Creates the route of a batch that `root` is about to send.
    #[must_use]
    pub const fn new(root: NodeId, collector: NodeId) -> Self {
        Self {
            root,
            collector,
            hops: 0,
            is_mass_event: false,
        }
    }
}

/// The sequence number that an earlier batch carried for the current instance of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RecentHead {
    /// The author of the log.
    pub node: NodeId,
    /// The sequence number up to which the sender holds the log.
    pub seq: u64,
}

impl RecentHead {
    /// Creates the head of the log of `node`.
    #[must_use]
    pub const fn new(node: NodeId, seq: u64) -> Self {
        Self { node, seq }
    }
}

/// A member's new digest of checks, which is the only change of its profile since its last incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChecksUpdate {
    /// The member whose checks have changed.
    pub node: NodeId,
    /// The new value of [`Profile::checks`](super::swim::Profile::checks).
    pub checks: u64,
    /// The incarnation that has this digest.
    pub incarnation: u32,
    /// The low bits of the epoch and the boot ID, which tell the member's instances apart.
    instance: u32,
}

impl ChecksUpdate {
    /// Creates the update with which `actor` starts `incarnation`.
    #[must_use]
    pub const fn new(actor: Actor, incarnation: u32, checks: u64) -> Self {
        Self {
            node: actor.node,
            checks,
            incarnation,
            instance: (actor.epoch ^ actor.boot) as u32,
        }
    }

    /// Returns whether this update directly follows `incarnation` of `actor`.
    #[must_use]
    pub fn follows(&self, actor: Actor, incarnation: u32) -> bool {
        (incarnation.checked_add(1))
            .is_some_and(|next| *self == Self::new(actor, next, self.checks))
    }
}

/// Deltas that the receiver applies if they continue its copies of the logs. It does not reply.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub struct BatchPacket {
    /// The member that sent this packet, which need not be the author of any delta.
    pub from: Actor,
    /// The tree along which the receiver forwards the deltas, or `None` if the sender submits them
    /// for the next batch.
    pub route: Option<Route>,
    /// Complete deltas, none of which is a snapshot.
    pub deltas: Vec<Delta>,
    /// The heads of earlier batches, which reveal to the receiver that it has missed one.
    pub heads: Vec<RecentHead>,
    /// The new digests of members whose checks have changed. They travel like deltas, and not as gossip.
    pub digests: Vec<ChecksUpdate>,
}

impl Message for BatchPacket {
    const TYPE: PacketType = PacketType::Batch;
}

impl BatchPacket {
    /// The maximum size of a frame without deltas, heads and digests, in bytes.
    const EMPTY_BYTES: usize = OVERHEAD_BYTES + size_of::<ArchivedBatchPacket>() + BUFFER_ALIGN;

    /// Creates an empty submission.
    #[must_use]
    pub const fn new(from: Actor) -> Self {
        Self {
            from,
            route: None,
            deltas: Vec::new(),
            heads: Vec::new(),
            digests: Vec::new(),
        }
    }

    /// Returns the number of slots of one delta that fit into a frame of `max_bytes`.
    #[must_use]
    pub const fn slot_capacity(max_bytes: usize) -> usize {
        max_bytes.saturating_sub(Self::EMPTY_BYTES + size_of::<ArchivedDelta>())
            / size_of::<ArchivedSlot>()
    }

    /// Distributes `deltas` and then `digests` over submissions whose frames have at most `max_bytes`.
    #[must_use]
    pub fn pack(
        from: Actor,
        deltas: Vec<Delta>,
        digests: Vec<ChecksUpdate>,
        max_bytes: usize,
    ) -> Vec<Self> {
        let mut packets: Vec<Self> = Vec::new();
        let make_room = |packets: &mut Vec<Self>, bytes: usize| {
            if (packets.last()).is_none_or(|last| last.bytes_without_heads() + bytes > max_bytes) {
                packets.push(Self::new(from));
            }
            packets.len() - 1
        };
        for delta in deltas {
            let last = make_room(&mut packets, delta_bytes(&delta));
            packets[last].deltas.push(delta);
        }
        for digest in digests {
            let last = make_room(&mut packets, size_of::<ArchivedChecksUpdate>());
            packets[last].digests.push(digest);
        }
        packets
    }

    /// Replaces the heads with as many of `heads` as fit into a frame of `max_bytes`.
    pub fn fill_heads(&mut self, heads: impl Iterator<Item = RecentHead>, max_bytes: usize) {
        let room = max_bytes.saturating_sub(self.bytes_without_heads());
        self.heads = heads.take(room / size_of::<ArchivedRecentHead>()).collect();
    }

    fn bytes_without_heads(&self) -> usize {
        let deltas: usize = self.deltas.iter().map(delta_bytes).sum();
        Self::EMPTY_BYTES + deltas + self.digests.len() * size_of::<ArchivedChecksUpdate>()
    }
}

const fn delta_bytes(delta: &Delta) -> usize {
    size_of::<ArchivedDelta>() + delta.slots.len() * size_of::<ArchivedSlot>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::FrameBuf;

    #[test]
    fn a_digest_follows_only_the_previous_incarnation_of_its_instance() {
        let (node, epoch, boot) = (NodeId(1), 2, 4);
        let actor = Actor { node, epoch, boot };
        let update = ChecksUpdate::new(actor, 5, 6);
        assert!(update.follows(actor, 4));
        assert!(!update.follows(actor, 3) && !update.follows(actor, 5));
        assert!(!update.follows(Actor { epoch: 3, ..actor }, 4));
        assert_eq!(size_of::<ArchivedChecksUpdate>(), 24);
    }

    /// These bytes are the wire format, which every member must share.
    #[test]
    fn the_encoding_is_stable() {
        let from = Actor {
            node: NodeId(1),
            epoch: 2,
            boot: 3,
        };
        let mut route = Route::new(NodeId(4), NodeId(5));
        (route.hops, route.is_mass_event) = (6, true);
        let mut packet = BatchPacket::new(from);
        packet.route = Some(route);
        packet.heads.push(RecentHead::new(NodeId(7), 8));
        let words = [
            7,
            8,
            1,
            2,
            3,
            1,
            4,
            5,
            0x106,
            0xffff_ffb8,
            0x1_ffff_ffb0,
            0xffff_ffb8,
        ];
        let expected: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).collect();
        let mut frame = FrameBuf::new();
        let limit = BatchPacket::EMPTY_BYTES + 16;
        assert_eq!(packet.encode(limit, &mut frame).unwrap().body(), expected);
        let body = FrameBuf::from_slice(&expected);
        let read = BatchPacket::decode(body.as_slice()).unwrap();
        assert_eq!(read.heads[0].seq, 8);
    }
}
