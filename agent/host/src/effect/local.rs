//! The changes in this server's own view that a host reports to its caller.

use watchfire_wire::{Cause, CheckId};

/// A change in this server's own view of the origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalChange {
    /// The check fails from this server for the given reason, although the POP considers it Up.
    Down(CheckId, Cause),
    /// The check is no longer Down on this server alone.
    Ended(CheckId),
    /// Whether this server reaches no origin has changed, for IPv4 or for IPv6.
    Unreachable([bool; 2]),
    /// This server's table has begun to flag a check as avoided.
    Avoided(AvoidanceRecord),
    /// The [test of a connection](crate::Host::test_connection) with this ID has ended, and whether the
    /// origin has accepted the connection.
    ConnectionTested(u64, bool),
    /// The check's verdict is not current on this server, because its local probes are not measured for the
    /// given cause.
    Unmeasured(CheckId, Cause),
    /// The check is no longer [unmeasured](Self::Unmeasured), and has not become Down on this server.
    UnmeasuredEnded(CheckId),
}

/// The evidence for an early avoidance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AvoidanceCause {
    /// A probe is still running after its usual time.
    Overdue,
    /// A probe has timed out, or its connection was refused or reset.
    NoResponse,
    /// The origin has given a probe a wrong answer.
    WrongAnswer,
    /// Another member probes the check, and has flagged it for the POP.
    Owner,
}

impl AvoidanceCause {
    /// Returns the cause for people, worded to follow "because".
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Overdue => "probes were overdue",
            Self::NoResponse => "probes got no response",
            Self::WrongAnswer => "probes got a wrong answer",
            Self::Owner => "the owner's probes were bad",
        }
    }
}

/// A period in which this server's table has flagged a check as avoided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AvoidanceRecord {
    /// The avoided check.
    pub check: CheckId,
    /// The evidence at the start.
    pub cause: AvoidanceCause,
    /// Whether proxies had reported failed requests.
    pub is_reported: bool,
    /// Whether only this server began to avoid the origin.
    pub is_local: bool,
    /// The start, in Unix milliseconds.
    pub began_ms: u64,
    /// The end, or `None` while the avoidance lasts.
    pub ended_ms: Option<u64>,
}
