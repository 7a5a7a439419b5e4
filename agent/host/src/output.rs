//! The outputs of a [`Host`](crate::Host).

use std::sync::Arc;

use watchfire_core::io::{Action, Event, Published};
use watchfire_probe_core::Tenant;
use watchfire_probe_core::check::CheckSpec;
use watchfire_probe_core::engine::Inherited;
use watchfire_table::{Notice, TableError};
use watchfire_wire::{Cause, CheckId, FirstProbe, ProbeTag, Verdict};

/// An output of a [`Host`](crate::Host). The caller must handle the outputs in order.
#[derive(Debug)]
pub enum Output {
    /// An action that the core has requested.
    Action(Action),
    /// Send a command to the probe threads.
    Probe(ProbeCommand),
    /// The POP's verdict on a check has changed. The table has already been updated, so this output
    /// serves only logs and tests.
    Published {
        /// The check whose verdict changed.
        check: CheckId,
        /// The new verdict, or `None` if the POP no longer has one.
        verdict: Option<Published>,
    },
    /// The verdict of an origin has changed, and no [`Published`](Self::Published) output reports
    /// the change. This happens if the origin has several checks, if its definition changed, or if
    /// no member can measure it any longer.
    Transition(OriginTransition),
    /// An event from the core, for use in logs, metrics and tests.
    Event(Event),
    /// A problem with the verdict table that an operator should investigate.
    TableProblem(TableProblem),
    /// This server's own view of the origins has changed. The table has already been updated.
    Local(LocalChange),
}

/// A change of an origin's verdict that cannot be derived from an [`Output::Published`], such as a
/// change in the combined verdict of several checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OriginTransition {
    /// The name of the origin.
    pub origin: Arc<str>,
    /// The check that determines the origin's new verdict.
    pub check: CheckId,
    /// The origin's previous verdict.
    pub from: Verdict,
    /// The origin's new verdict, taken from `check`.
    pub verdict: Published,
}

/// A command for the probe threads.
#[derive(Clone, Debug)]
pub enum ProbeCommand {
    /// Start probing a check on its regular schedule.
    Start {
        /// The check to probe.
        check: CheckId,
        /// The check's definition.
        spec: Arc<CheckSpec>,
        /// The tenant to which the probes are charged.
        tenant: Tenant,
        /// A number that the probe threads copy into each report, so that reports from an earlier
        /// start of the check can be discarded.
        generation: u32,
        /// The health state to start from, such as the previous owner's verdict.
        inherited: Option<Inherited>,
        /// The timing of the first probe.
        first: FirstProbe,
    },
    /// Continue probing a check at a different address of its host name.
    Retarget {
        /// The check whose address changed.
        check: CheckId,
        /// The check's definition, with the new address.
        spec: Arc<CheckSpec>,
        /// The tenant to which the probes are charged.
        tenant: Tenant,
    },
    /// Stop probing the check.
    Stop(CheckId),
    /// Report the next pass or failure of this check, even if it does not change the verdict.
    ReportNextOutcome(CheckId),
    /// Start the check's next probe immediately, and report the outcome.
    Expedite(CheckId),
    /// Probe a check once, immediately, independently of its schedule.
    ProbeOnce {
        /// The check to probe.
        check: CheckId,
        /// The check's definition.
        spec: Arc<CheckSpec>,
        /// The tenant to which the probe is charged.
        tenant: Tenant,
        /// The tag, which the probe threads copy into the report.
        tag: ProbeTag,
    },
}

/// A problem with the verdict table that an operator should investigate.
#[derive(Debug)]
pub enum TableProblem {
    /// Writing an origin's entry failed. The origin's previous entry remains in the table.
    Write {
        /// The name of the origin whose entry was not written.
        origin: Arc<str>,
        /// The cause of the failure.
        error: TableError,
    },
    /// Storing a member's name in the table failed, so readers show the member's ID instead.
    Name {
        /// The member name that was not stored.
        node: String,
        /// The cause of the failure.
        error: TableError,
    },
    /// The table's writer reported an event that concerns the table file, such as its recreation.
    Table(Notice),
}

/// A change in this server's own view of the origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalChange {
    /// The check fails from this server for the given reason, although the POP considers it Up.
    Down(CheckId, Cause),
    /// The check is no longer Down on this server alone.
    Ended(CheckId),
    /// The check has become degraded on this server alone, or has ceased to be.
    Degraded(CheckId, bool),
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
    pub const fn description(self) -> &'static str {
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
