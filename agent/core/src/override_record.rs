//! Defines an operator's [`Override`], its ID, and the types for requesting and
//! persisting it.

use std::sync::Arc;

use watchfire_wire::Actor;
use watchfire_wire::limits::{AUTHOR_BYTES, NODE_NAME_BYTES, ORIGIN_NAME_BYTES, REASON_BYTES};
use watchfire_wire::message::overrides::{self as wire};
pub use watchfire_wire::message::overrides::{Op, member_key, member_name_from_key};

/// The map key for overrides that apply to the whole POP. No origin can have this name.
pub const POP: &str = "";

/// Identifies and orders overrides. Among the overrides for one target, the one with the greatest
/// ID wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OverrideId {
    /// A hybrid logical clock value that exceeds every counter the accepting agent had seen, so the
    /// override supersedes all overrides known to that agent.
    pub counter: u64,
    /// The agent instance that accepted the override. It breaks the tie between concurrent
    /// overrides with equal counters.
    pub by: Actor,
}

/// An operator's override, which applies to one or more targets. Overrides are ordered by ID; the
/// other fields only break a tie between duplicate IDs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Override {
    /// The ID that orders this override relative to others for the same target.
    pub id: OverrideId,
    /// The operation that the operator requested.
    pub op: Op,
    /// The POP time at which the override was created, in milliseconds since 1970.
    pub at_ms: u64,
    /// The POP time at which the override expires, in milliseconds since 1970, or `None` if it
    /// never expires.
    pub until_ms: Option<u64>,
    /// The name of the operator who created the override.
    pub author: Arc<str>,
    /// The reason that the operator gave for the override.
    pub reason: Arc<str>,
}

impl Override {
    /// Converts an override from its wire format. Returns `None` if the operator's name or the
    /// reason is too long or contains a control character.
    #[must_use]
    pub fn from_wire(wire_record: &wire::Override) -> Option<Self> {
        let fits =
            wire_record.author.len() <= AUTHOR_BYTES && wire_record.reason.len() <= REASON_BYTES;
        let plain = |text: &str| !text.chars().any(char::is_control);
        (fits && plain(&wire_record.author) && plain(&wire_record.reason)).then(|| Self {
            id: OverrideId {
                counter: wire_record.counter,
                by: wire_record.by,
            },
            op: wire_record.op,
            at_ms: wire_record.at_ms,
            until_ms: (wire_record.until_ms > 0).then_some(wire_record.until_ms),
            author: wire_record.author.as_str().into(),
            reason: wire_record.reason.as_str().into(),
        })
    }

    /// Converts this override to its wire format, with `names` as its targets.
    #[must_use]
    pub(crate) fn to_wire(&self, names: Vec<String>) -> wire::Override {
        wire::Override {
            counter: self.id.counter,
            by: self.id.by,
            op: self.op,
            at_ms: self.at_ms,
            until_ms: self.until_ms.unwrap_or(0),
            author: self.author.to_string(),
            reason: self.reason.to_string(),
            names,
        }
    }

    /// Returns whether `name` is a valid target for this override's operation. For example, only
    /// the POP can be frozen and only a member can be evicted.
    #[must_use]
    pub(crate) fn is_valid_target(&self, name: &str) -> bool {
        let (text, max_bytes) = match member_name_from_key(name) {
            Some(member) => (member, NODE_NAME_BYTES),
            None => (name, ORIGIN_NAME_BYTES),
        };
        let plain = text.len() <= max_bytes && !text.chars().any(char::is_control);
        let of_member = member_name_from_key(name).is_some();
        let kind = match self.op {
            Op::Auto => !of_member,
            Op::Freeze => name == POP,
            Op::Up | Op::Down | Op::Drain => name != POP && !of_member,
            Op::Evict | Op::Forget => of_member && !text.is_empty(),
        };
        plain && kind
    }

    /// Returns whether this override has no effect at the POP time `pop_ms`, because it has expired
    /// or only cancels an earlier override. If `pop_ms` is `None`, no override counts as expired.
    #[must_use]
    pub fn is_inactive(&self, pop_ms: Option<u64>) -> bool {
        let ended = |until: u64| pop_ms.is_some_and(|now| until <= now);
        matches!(self.op, Op::Auto | Op::Forget) || self.until_ms.is_some_and(ended)
    }
}

/// An operator's request to create an override, as submitted to one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverrideRequest {
    /// The operation to apply to the targets.
    pub op: Op,
    /// The targets of the override: origin names, member keys, or [`POP`] for the whole POP.
    pub names: Vec<Arc<str>>,
    /// The duration of the override in milliseconds, or `None` if it never expires.
    pub duration_ms: Option<u64>,
    /// The name of the operator who makes the request.
    pub author: String,
    /// The reason that the operator gives for the override.
    pub reason: String,
}

/// The result of an accepted override request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedOverride {
    /// The override that was created.
    pub record: Arc<Override>,
    /// The number of clocks on which the POP time of the override's expiry is based.
    pub clocks: usize,
    /// The [`PersistedOverrides::version`] that must be on disk for the override to survive a
    /// restart of this agent.
    pub version: u64,
}

/// The reason why an override request was rejected. A rejected request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverrideError {
    /// The request has no targets.
    #[error("the override names no origin")]
    NoTargets,
    /// The request has this number of targets, which exceeds the limit for one override.
    #[error("one override can name at most {max_bytes} origins, but this one names {0}", max_bytes = crate::limits::NAMES_PER_OVERRIDE)]
    TooManyTargets(usize),
    /// This name is not a valid target for the requested operation.
    #[error("\"{0}\" is not a valid origin name")]
    InvalidName(String),
    /// The reason has this length in bytes, which exceeds the limit.
    #[error("the reason is {0} bytes long; the limit is {REASON_BYTES} bytes")]
    ReasonTooLong(usize),
    /// The reason contains a control character.
    #[error("the reason contains a control character")]
    UnprintableReason,
    /// The requested duration exceeds the limit of ten years.
    #[error(
        "the duration is longer than ten years; omit the duration for an override that does not expire"
    )]
    DurationTooLong,
    /// This agent is evicted. Other members would not receive the override until the eviction ends,
    /// and would then apply it unexpectedly.
    #[error("this agent is evicted from the POP; send the request to another member")]
    Evicted,
    /// The request would forget this member, which is still alive and not evicted.
    #[error(
        "member \"{0}\" is still alive; use `watchfire member evict` to remove it from the POP"
    )]
    MemberAlive(String),
    /// The request would evict this member, which is the agent that received the request.
    #[error(
        "\"{0}\" is this agent's own name; send the request to another member, or stop this agent"
    )]
    OwnName(String),
    /// The number of targets with an active override would exceed the limit.
    #[error(
        "the limit of {max_bytes} origins with active overrides is reached; clear some overrides first",
        max_bytes = crate::limits::OVERRIDES
    )]
    Full,
}

/// A snapshot of a node's overrides, which is written to disk and restored after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PersistedOverrides {
    /// A number that increases with every change. It restarts from 0 with each agent instance.
    pub version: u64,
    /// The greatest override counter (logical timestamp) that the node has seen.
    pub counter: u64,
    /// Each stored override, with the targets for which it is the latest one.
    pub records: Vec<(Arc<Override>, Vec<Arc<str>>)>,
}
