//! The tag of a one-off probe, which the POP core, the host and the probe threads share.

/// The reason for a probe outside a check's schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbePurpose {
    /// Another member has requested a vote.
    Vote,
    /// The probe tests this member's path, so any response passes it.
    PathTest {
        /// Whether the probe only looks for packet loss, so that a prompt handshake passes it.
        is_repeat: bool,
    },
    /// This server wants its own view of the origin, for a local check or for early avoidance.
    Local {
        /// Whether only one of the check's addresses is probed.
        is_single_address: bool,
    },
    /// The check's address has failed, and the probe tries another address of its host name.
    Failover,
    /// An operator has requested the probe.
    Query,
}

impl ProbePurpose {
    /// Returns the tag of the probe with this purpose and the requester's own `id`.
    #[must_use]
    pub const fn tag(self, id: u64) -> ProbeTag {
        ProbeTag { purpose: self, id }
    }

    /// Returns whether the probe goes to only one of its check's addresses.
    #[must_use]
    pub const fn is_single_address(self) -> bool {
        match self {
            Self::PathTest { .. } => true,
            Self::Local { is_single_address } => is_single_address,
            Self::Vote | Self::Failover | Self::Query => false,
        }
    }
}

/// Identifies a one-off probe. The probe's result carries the same tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeTag {
    /// The reason for the probe, which determines who receives the result.
    pub purpose: ProbePurpose,
    /// The requester's number for the probe, which is unique only within `purpose`.
    pub id: u64,
}
