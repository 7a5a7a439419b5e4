//! Digests of the living members, which let two nodes find where their views differ.

use watchfire_wire::{Actor, NodeId};
use xxhash_rust::xxh3::xxh3_64;

/// The number of parts into which the member list is split, by node ID, when two nodes compare
/// their views.
pub(crate) const PARTS: usize = 16;

/// One digest for each part of the member list. The digests do not depend on insertion order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ViewDigest(pub(crate) [u32; PARTS]);

impl ViewDigest {
    /// Returns a single digest that covers all parts.
    pub(crate) fn digest(&self) -> u64 {
        let mut bytes = [0; PARTS * 4];
        for (at, part) in self.0.iter().enumerate() {
            bytes[at * 4..at * 4 + 4].copy_from_slice(&part.to_le_bytes());
        }
        xxh3_64(&bytes)
    }

    /// Returns `true` if `self` and `other` have different digests for the part that contains
    /// `node`.
    pub(crate) const fn differs_in_part_of(&self, other: &Self, node: NodeId) -> bool {
        let part = part_index(node);
        self.0[part] != other.0[part]
    }

    /// XORs `actor` and `incarnation` into their part's digest. A second identical call removes
    /// them.
    pub(super) fn toggle_member(&mut self, actor: Actor, incarnation: u32) {
        let mut bytes = [0; 28];
        bytes[..8].copy_from_slice(&actor.node.0.to_le_bytes());
        bytes[8..16].copy_from_slice(&actor.epoch.to_le_bytes());
        bytes[16..24].copy_from_slice(&actor.boot.to_le_bytes());
        bytes[24..].copy_from_slice(&incarnation.to_le_bytes());
        self.0[part_index(actor.node)] ^= xxh3_64(&bytes) as u32;
    }
}

const fn part_index(node: NodeId) -> usize {
    (node.0 >> 60) as usize
}
