//! Identifiers for nodes, agent instances and checks.

use core::cmp::Ordering;
use core::fmt;

#[cfg(feature = "gossip")]
use rkyv::{Archive, Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The ID of a server that runs an agent, which is a hash of the server's configured node name.
///
/// Node names come from the operator and are trusted, so a non-cryptographic hash is sufficient.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "gossip", derive(Archive, Serialize, Deserialize))]
#[cfg_attr(feature = "gossip", rkyv(derive(Clone, Copy, PartialEq, Eq)))]
pub struct NodeId(pub u64);

impl NodeId {
    /// Returns the ID of the node whose configured name is `name`.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node:{:016x}", self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(feature = "gossip")]
impl From<&ArchivedNodeId> for NodeId {
    fn from(archived: &ArchivedNodeId) -> Self {
        Self(archived.0.to_native())
    }
}

/// The ID of an agent instance, which is one run of an agent from process start to exit.
///
/// IDs are ordered by node, then epoch, then boot ID. Two instances on one node never compare
/// equal, even if a lost state directory made them use the same epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "gossip", derive(Archive, Serialize, Deserialize))]
#[cfg_attr(feature = "gossip", rkyv(derive(Clone, Copy, PartialEq, Eq)))]
pub struct Actor {
    /// The node on which the instance runs.
    pub node: NodeId,
    /// A persisted counter that increases every time the agent starts.
    pub epoch: u64,
    /// The boot ID: 64 random bits that are chosen when the instance starts.
    pub boot: u64,
}

#[cfg(feature = "gossip")]
impl From<&ArchivedActor> for Actor {
    fn from(archived: &ArchivedActor) -> Self {
        Self {
            node: NodeId::from(&archived.node),
            epoch: archived.epoch.to_native(),
            boot: archived.boot.to_native(),
        }
    }
}

/// The ID of a check, which is a hash of the check's definition.
///
/// The hash is BLAKE3 of the canonical encoding, truncated to 128 bits. It must be cryptographic,
/// because tenants define checks and could otherwise cause collisions on purpose.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "gossip", derive(Archive, Serialize, Deserialize))]
#[cfg_attr(feature = "gossip", rkyv(derive(Clone, Copy, PartialEq, Eq)))]
pub struct CheckId(pub [u8; 16]);

impl CheckId {
    /// Returns the ID of the check whose canonical encoding is `bytes`.
    #[cfg(feature = "gossip")]
    #[must_use]
    pub fn from_canonical_bytes(bytes: &[u8]) -> Self {
        let digest = blake3::hash(bytes);
        let mut id = [0; 16];
        id.copy_from_slice(&digest.as_bytes()[..16]);
        Self(id)
    }

    /// Returns the first 64 bits of the ID. They are uniformly distributed, and therefore suitable
    /// for sharding and for choosing probe phases.
    #[must_use]
    pub fn prefix(self) -> u64 {
        u64::from_le_bytes(self.0[..8].try_into().expect("8 of 16 bytes"))
    }
}

impl fmt::Debug for CheckId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "check:{self}")
    }
}

/// Compares IDs in lexicographic byte order, using integers to avoid a `memcmp` call at every step
/// of a tree lookup.
impl Ord for CheckId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for CheckId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for CheckId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}
