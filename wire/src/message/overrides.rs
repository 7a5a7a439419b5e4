//! The messages that replicate operators' overrides, including a freeze of the POP and evictions of
//! members.

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::Actor;

/// A message of the protocol that replicates overrides.
#[derive(Clone, Debug, PartialEq, Archive, Serialize)]
pub enum OverridesBody {
    /// Sends a digest of the sender's overrides, after two members have found that their replicated
    /// state differs. If the receiver's overrides differ too, it replies with
    /// [`OverridesBody::Compare`].
    Digest {
        /// A digest of all overrides that the sender holds.
        digest: u64,
    },
    /// Sends a checksum for each bucket of the sender's overrides. The receiver replies with its
    /// overrides in the buckets that differ.
    Compare {
        /// One checksum per bucket. Overrides are assigned to buckets by a hash of the target's
        /// name.
        sums: Vec<u64>,
        /// Whether this message is a reply to another comparison, in which case the receiver does
        /// not send a comparison back.
        answer: bool,
    },
    /// Carries overrides, either as a broadcast of new ones or as the reply to a comparison.
    Records {
        /// The number of times that this broadcast has been forwarded.
        hops: u8,
        /// The overrides, in arbitrary order.
        records: Vec<Override>,
    },
}

/// One override by an operator, and the targets that it applies to.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Override {
    /// A logical timestamp that is greater than that of every override known to the accepting
    /// agent.
    pub counter: u64,
    /// The agent instance that accepted the override from the operator. `counter` and `by` together
    /// form the override's ID, and for each target the override with the greatest ID is active.
    pub by: Actor,
    /// The operation that the operator requested.
    pub op: Op,
    /// The time at which the override was created, in milliseconds since 1970 (POP time).
    pub at_ms: u64,
    /// The time at which the override expires, in milliseconds since 1970 (POP time), or 0 if it
    /// never expires.
    pub until_ms: u64,
    /// The name of the operator who created the override.
    pub author: String,
    /// The reason that the operator gave for the override.
    pub reason: String,
    /// The names of the targets, which are usually origins. An empty name denotes the POP itself,
    /// and a [`member_key`] denotes a member.
    pub names: Vec<String>,
}

/// The prefix that marks an override's target as a member. No origin name contains this character.
const MEMBER_MARK: char = '\u{1}';

/// Returns the target name for overrides that apply to the member called `name`.
#[must_use]
pub fn member_key(name: &str) -> Arc<str> {
    format!("{MEMBER_MARK}{name}").into()
}

/// Returns the member name that the target name `key` contains, or `None` if `key` does not
/// refer to a member.
#[must_use]
pub fn member_name_from_key(key: &str) -> Option<&str> {
    key.strip_prefix(MEMBER_MARK)
}

/// An operation that an operator can apply to an origin, a member or the POP. The numeric values
/// are part of the wire format and must never change.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize,
)]
#[rkyv(derive(Clone, Copy, PartialEq, Eq))]
#[repr(u8)]
pub enum Op {
    /// End the target's override, so that probe results apply again.
    Auto = 0,
    /// Show the origin as Up, regardless of probe results.
    Up = 1,
    /// Show the origin as Down, regardless of probe results.
    Down = 2,
    /// Drain the origin: existing requests finish, and proxies send no new ones.
    Drain = 3,
    /// Freeze the POP, so that probe results do not change any verdict.
    Freeze = 4,
    /// Evict a member from the POP.
    Evict = 5,
    /// Forget a departed or evicted member, so that its name can join again as a new member.
    Forget = 6,
}

impl Op {
    /// All operations, in ascending order of their numeric values.
    pub(crate) const ALL: [Self; 7] = [
        Self::Auto,
        Self::Up,
        Self::Down,
        Self::Drain,
        Self::Freeze,
        Self::Evict,
        Self::Forget,
    ];

    /// Returns the lower-case name of this operation, as used in output for people and tools.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Up => "up",
            Self::Down => "down",
            Self::Drain => "drain",
            Self::Freeze => "freeze",
            Self::Evict => "evict",
            Self::Forget => "forget",
        }
    }

    /// Returns the operation whose [name](Self::as_str) is `name`, if there is one.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|op| op.as_str() == name)
    }
}
