//! The actions that a [`Host`](crate::Host) requests from its caller.

pub(crate) mod local;

use core::net::SocketAddr;
use std::sync::Arc;

use watchfire_core::io::{ConnId, Event, Published};
use watchfire_core::overrides::PersistedOverrides;
use watchfire_core::query::QueryResults;
use watchfire_probe_core::Tenant;
use watchfire_probe_core::check::CheckSpec;
use watchfire_probe_core::engine::Inherited;
use watchfire_table::{Notice, TableError};
use watchfire_wire::{Actor, CheckId, First, Verdict};

use self::local::LocalChange;

/// An action that the caller of a [`Host`](crate::Host) must perform. Effects must be performed in
/// the order in which they are returned.
#[derive(Debug)]
pub enum Effect {
    /// Send a UDP datagram. Delivery is best effort.
    Datagram {
        /// The destination address.
        to: SocketAddr,
        /// The sealed gossip frame to send.
        bytes: Vec<u8>,
    },
    /// Open a TCP connection for a bulk transfer, and send `hello` on it first. If the connection
    /// fails immediately, notify the host that the stream is closed.
    BulkConnect {
        /// The ID by which later inputs and effects refer to the stream.
        conn: ConnId,
        /// The address of the member to connect to.
        to: SocketAddr,
        /// The sealed gossip frame to send as soon as the connection is established.
        hello: Vec<u8>,
    },
    /// Send a frame on a bulk TCP stream.
    BulkSend {
        /// The stream to send the frame on.
        conn: ConnId,
        /// The sealed frame to send.
        bytes: Vec<u8>,
    },
    /// Close a bulk TCP stream once all its queued frames have been sent.
    BulkClose {
        /// The stream to close.
        conn: ConnId,
    },
    /// Send a command to the probe threads.
    Probe(ProbeEffect),
    /// A POP-wide query has finished, because every member has either replied or timed out.
    Queried {
        /// The ID that [`Host::start_pop_query`](crate::Host::start_pop_query) returned.
        query: u64,
        /// The probe result from each member.
        responses: QueryResults,
    },
    /// The POP's verdict on a check has changed. The table has already been updated, so this effect
    /// serves only logs and tests.
    Published {
        /// The check whose verdict changed.
        check: CheckId,
        /// The new verdict, or `None` if the POP no longer has one.
        verdict: Option<Published>,
    },
    /// The verdict of an origin has changed, and no [`Published`](Self::Published) effect reports
    /// the change. This happens if the origin has several checks, if its definition changed, or if
    /// no member can measure it any longer.
    Transition(OriginTransition),
    /// Persist this epoch to disk, so that the next start of the agent uses a higher one.
    PersistEpoch(u64),
    /// Persist this complete set of overrides before replying to any waiting operator, and restore
    /// it at the next start.
    PersistOverrides(Arc<PersistedOverrides>),
    /// The agent has announced that it is leaving the POP, so the process may exit.
    Left,
    /// Another running agent has the same node name, so this process must exit with an error.
    Conflict {
        /// The gossip address of the other agent.
        addr: SocketAddr,
        /// The identity of the other agent instance.
        actor: Actor,
    },
    /// An event from the core, for use in logs, metrics and tests.
    Event(Event),
    /// A problem with the verdict table that an operator should investigate.
    TableProblem(TableProblem),
    /// This server's own view of the origins has changed. The table has already been updated.
    Local(LocalChange),
}

/// A change of an origin's verdict that cannot be derived from an [`Effect::Published`], such as a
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
pub enum ProbeEffect {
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
        first: First,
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
        /// The request ID, which the probe threads copy into the report.
        request_id: u64,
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
