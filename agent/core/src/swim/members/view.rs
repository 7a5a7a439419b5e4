//! Digests of who lives, by which two nodes find out where their views differ.

use watchfire_wire::{Actor, NodeId};
use xxhash_rust::xxh3::xxh3_64;

/// Into so many parts the members are divided, by node id, when two nodes
/// compare their views.
pub(crate) const PARTS: usize = 16;

/// A digest of each part. The order in which members came does not matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ViewDigest([u32; PARTS]);

impl ViewDigest {
    /// The digests that another member sent.
    pub(crate) const fn of(parts: [u32; PARTS]) -> Self {
        Self(parts)
    }

    /// The digests, part by part.
    pub(crate) const fn parts(&self) -> &[u32; PARTS] {
        &self.0
    }

    /// One digest of all parts.
    pub(crate) fn digest(&self) -> u64 {
        let mut bytes = [0; PARTS * 4];
        for (at, part) in self.0.iter().enumerate() {
            bytes[at * 4..at * 4 + 4].copy_from_slice(&part.to_le_bytes());
        }
        xxh3_64(&bytes)
    }

    /// The two differ about the part that this node falls into.
    pub(crate) const fn differs(&self, other: &Self, node: NodeId) -> bool {
        let part = part_of(node);
        self.0[part] != other.0[part]
    }

    /// Adds a life to its part's digest, or takes it away again.
    pub(super) fn toggle(&mut self, actor: Actor, incarnation: u32) {
        let mut bytes = [0; 28];
        bytes[..8].copy_from_slice(&actor.node.0.to_le_bytes());
        bytes[8..16].copy_from_slice(&actor.epoch.to_le_bytes());
        bytes[16..24].copy_from_slice(&actor.boot.to_le_bytes());
        bytes[24..].copy_from_slice(&incarnation.to_le_bytes());
        self.0[part_of(actor.node)] ^= xxh3_64(&bytes) as u32;
    }
}

const fn part_of(node: NodeId) -> usize {
    (node.0 >> 60) as usize
}
