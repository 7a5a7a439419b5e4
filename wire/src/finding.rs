//! The content of a failure report, which integrations and agents share.

/// The evidence that a failed try belongs to a fault of its server, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    feature = "gossip",
    derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)
)]
#[non_exhaustive]
pub enum Severity {
    /// The sender does not count successes.
    Uncounted,
    /// The server's usual share of errors explains the failure.
    Isolated,
    /// The server fails far more tries than usual.
    Failing,
    /// The server is failing, and no try has succeeded for a second.
    Sustained,
    /// The server is failing, and no try has succeeded for four seconds.
    Outage,
}

impl Severity {
    /// All severities, in ascending order.
    pub const ALL: &[Self] = &[
        Self::Uncounted,
        Self::Isolated,
        Self::Failing,
        Self::Sustained,
        Self::Outage,
    ];

    /// Returns the MSGID of a syslog line with this severity.
    #[must_use]
    pub const fn message_id(self) -> &'static str {
        match self {
            Self::Uncounted => "-",
            Self::Isolated => "watchfire-isolated",
            Self::Failing => "watchfire-failing",
            Self::Sustained => "watchfire-sustained",
            Self::Outage => "watchfire-outage",
        }
    }
}

/// A proxy's assessment of the failed tries of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    feature = "gossip",
    derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)
)]
#[non_exhaustive]
pub struct Finding {
    /// Whether the proxy failed to connect, which a client cannot provoke.
    pub is_connect_failure: bool,
    /// The evidence for a fault.
    pub severity: Severity,
}

impl Finding {
    /// Returns a finding about error responses, or about failures of an unknown kind.
    #[must_use]
    pub const fn of_responses(severity: Severity) -> Self {
        Self {
            is_connect_failure: false,
            severity,
        }
    }

    /// Returns a finding about failed connections.
    #[must_use]
    pub const fn of_connections(severity: Severity) -> Self {
        Self {
            is_connect_failure: true,
            severity,
        }
    }

    /// Returns a finding of the same kind with `severity`.
    #[must_use]
    pub const fn with_severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }
}
