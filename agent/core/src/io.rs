//! The inputs and outputs of a [node](crate). They form the whole boundary between the sans-IO core
//! and its *driver*, which is the agent's gossip thread or the simulator.

use core::net::SocketAddr;
use core::time::Duration;
use std::sync::Arc;

use watchfire_wire::message::replica::ProbeSummary;
use watchfire_wire::{Actor, Cause, CheckId, FirstProbe, NodeId, ProbeTag, Verdict, Vote};

use crate::gate::Sealing;
use crate::override_record::{Op, Override, PersistedOverrides, member_name_from_key};
use crate::pop_clock::Wall;
use crate::query::QueryResults;

/// An event or command that the driver (the agent or the simulator) passes to a node.
#[derive(Debug)]
pub enum Input<'a> {
    /// A datagram was received. The node decrypts it in place, so the buffer must be aligned to
    /// [`BUFFER_ALIGN`](watchfire_wire::limits::BUFFER_ALIGN), and its content is unspecified
    /// afterwards.
    Datagram {
        /// The source address.
        from: SocketAddr,
        /// The complete datagram.
        bytes: &'a mut [u8],
        /// The time for which the datagram waited in the socket before it was read.
        age: Duration,
    },
    /// The driver ran a loop iteration, a timer or probes late by the given delay, which indicates
    /// overload.
    Late(Duration),
    /// An event occurred on a bulk (TCP) stream.
    Bulk {
        /// The stream's ID. The node chooses the IDs of outgoing streams. The driver chooses the
        /// IDs of accepted streams, and sets [`ConnId::ACCEPTED`] in them.
        conn: ConnId,
        /// The received frame, or the end of the stream.
        event: BulkEvent<'a>,
    },
    /// The set of configured checks changed.
    Checks {
        /// The checks that were added or whose metadata changed.
        add: &'a [(CheckId, CheckMeta)],
        /// The checks that no origin uses any more.
        remove: &'a [CheckId],
        /// Whether more batches of the same change follow. The node announces its set of checks to
        /// the other members after the last batch.
        more: bool,
    },
    /// A probe thread reported a result.
    Report(Report),
    /// Sets whether this agent's probe threads, taken together, are able to measure origins.
    ProberHealthy(bool),
    /// The configured weight in rendezvous hashing changed.
    Capacity(u16),
    /// These addresses replace the seeds through which the node joins the POP.
    Seeds(Vec<SocketAddr>),
    /// Replaces the gossip keys.
    Keys(Sealing),
    /// If `true`, the node hands over all its checks and accepts no new ones. If `false`, it owns
    /// checks again.
    Drain(bool),
    /// Starts a graceful shutdown. The node hands over its checks, announces its departure and then
    /// emits [`Action::Left`].
    Leave,
    /// Reports this server's wall-clock time, and whether the clock is synchronized.
    Wall(Wall),
    /// Produces the outputs of earlier calls, such as
    /// [`report_finding`](crate::node::Node::report_finding), without the deferred work of a [`Tick`](Self::Tick).
    Flush,
    /// Runs the timers that are due. The driver sends this input at
    /// [`next_timeout`](crate::node::Node::next_timeout), and may send it after any other wakeup.
    Tick,
}

/// The ID by which a node and its driver refer to a bulk (TCP) stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ConnId(pub u64);

impl ConnId {
    /// The flag that the driver sets in the IDs of accepted (incoming) streams.
    pub const ACCEPTED: u64 = 1 << 63;
}

/// An event on a bulk (TCP) stream.
#[derive(Debug)]
pub enum BulkEvent<'a> {
    /// One complete sealed frame was received, without its length prefix. Like a datagram, it must
    /// be aligned and is decrypted in place.
    Frame(&'a mut [u8]),
    /// The peer closed the stream, or the connection failed or timed out.
    Closed,
}

/// The properties of a check that ownership and replication need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckMeta {
    /// The time between two scheduled probes.
    pub interval: Duration,
    /// The time after which a probe counts as failed.
    pub timeout: Duration,
    /// The verdict that the origin already shows, from this check or from an earlier definition. A
    /// check with such a verdict keeps its schedule and needs no early first probe.
    pub carried: Option<Carried>,
    /// An identifier of the origin's network, because origins in one network tend to fail together.
    /// The highest bit is set for an IPv6 network.
    pub network: u64,
    /// Whether the check probes a reference address, which tests the POP's uplink. See
    /// [`BrakeConfig`](crate::ownership::BrakeConfig).
    pub reference: bool,
    /// Whether this node can probe the check. If not, it only publishes other members' verdicts,
    /// and those members treat the check as not configured on this node.
    pub able: bool,
    /// Whether this node still has to resolve the check's host name. The node keeps its rank, and
    /// emits [`Output::Resolve`] instead of starting to probe.
    pub unresolved: bool,
}

/// How likely it is that this node has to probe a check soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proximity {
    /// This node is among the three highest-ranked members for the check.
    Ranked,
    /// This node ranks lower, but the higher-ranked members cannot probe the check.
    Fallback,
    /// Enough higher-ranked members can probe the check.
    Distant,
}

/// A verdict that was carried over from before a restart or from a check's previous definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Carried {
    /// The previous verdict, which is Up or Down.
    pub verdict: Verdict,
    /// The time of the transition to `verdict`, in milliseconds since the Unix epoch. If the check
    /// reaches the same verdict, it keeps this transition time.
    pub since_ms: u64,
}

/// A result from a probe thread. The node drops reports whose `generation` is older than that of
/// the check's latest [`Output::Start`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// The check that was probed.
    pub check: CheckId,
    /// The generation of the [`Output::Start`] that started the probing.
    pub generation: u32,
    /// The result of the probe.
    pub kind: ReportKind,
}

/// The content of a probe thread's [`Report`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportKind {
    /// A probe passed or failed. This report is sent for the first such probe after an
    /// [`Output::Start`] or [`Output::ReportNextOutcome`]. It is also sent when the verdict changes, and when
    /// outcomes start or stop contradicting the verdict.
    Measured {
        /// The verdict after the `rise` and `fall` thresholds were applied.
        verdict: Verdict,
        /// The code of the last outcome's [`watchfire_wire::Reason`].
        reason: Cause,
        /// The number of consecutive outcomes that contradict the verdict.
        contrary: u8,
        /// The duration of the last probe, in microseconds.
        latency_us: u32,
    },
    /// One or more consecutive probes could not test the origin because of a local problem.
    Unmeasured {
        /// The code of the last probe's [`watchfire_wire::Unmeasured`] reason.
        reason: Cause,
        /// The number of consecutive probes that were not measured.
        in_a_row: u32,
    },
    /// The result of a second-opinion probe that [`Output::ProbeOnce`] requested.
    Opinion {
        /// The tag from [`Output::ProbeOnce`].
        tag: ProbeTag,
        /// The result of the probe, as a vote.
        answer: Vote,
    },
    /// The detailed result of an [`Output::ProbeOnce`] with the purpose
    /// [`Query`](watchfire_wire::ProbePurpose::Query).
    Summary {
        /// The tag from [`Output::ProbeOnce`].
        tag: ProbeTag,
        /// The detailed result of the probe.
        summary: ProbeSummary,
    },
}

/// An action that the driver must perform. It passes unchanged from the node through the host to the
/// event loop.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Send a datagram. The protocols tolerate its loss.
    Datagram {
        /// The destination address.
        to: SocketAddr,
        /// The sealed frame to send.
        bytes: Vec<u8>,
    },
    /// Open a bulk stream over TCP, and send `hello` as its first frame.
    BulkConnect {
        /// The ID by which later inputs and outputs refer to the stream.
        conn: ConnId,
        /// The address to connect to.
        to: SocketAddr,
        /// The sealed frame to send first.
        hello: Vec<u8>,
    },
    /// Send a frame on a bulk stream.
    BulkSend {
        /// The ID of the stream.
        conn: ConnId,
        /// The sealed frame to send.
        bytes: Vec<u8>,
    },
    /// Close a bulk stream after all its queued frames have been sent.
    BulkClose {
        /// The ID of the stream.
        conn: ConnId,
    },
    /// A POP-wide probe query has finished, because all members have answered or it timed out. See
    /// [`Node::start_pop_query`](crate::node::Node::start_pop_query).
    Queried {
        /// The ID of the query.
        query: u64,
        /// The probe result of each member.
        results: QueryResults,
    },
    /// Persist this epoch, so that the next start uses a higher one.
    PersistEpoch(u64),
    /// Persist this complete set of overrides before replying to any pending operator request. Pass
    /// the set to the next start in [`NodeConfig::overrides`](crate::node::NodeConfig::overrides).
    PersistOverrides(Arc<PersistedOverrides>),
    /// The node has announced its departure, and the driver may exit.
    Left,
    /// Another running process has this node's name, and the driver must exit with an error.
    Conflict {
        /// The address of the other process.
        addr: SocketAddr,
        /// The agent instance of the other process.
        actor: Actor,
    },
}

/// An output of a node. The caller must handle the outputs in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// An action for the driver.
    Action(Action),
    /// Start probing a check. The check is never already being probed, because the node emits
    /// [`Output::Stop`] before a restart.
    Start {
        /// The check to probe.
        check: CheckId,
        /// A number that identifies this start. Each [`Report`] for the check must repeat it.
        generation: u32,
        /// The state that the previous owner left, from which probing continues.
        inherit: Option<Inherit>,
        /// The timing of the first probe.
        first: FirstProbe,
    },
    /// Resolve this check's name. Probing starts once [`CheckMeta::unresolved`] is cleared.
    Resolve {
        /// The check whose host name must be resolved.
        check: CheckId,
    },
    /// Stop probing a check.
    Stop {
        /// The check to stop probing.
        check: CheckId,
    },
    /// Report the next measured outcome of a check, even if nothing has changed.
    ReportNextOutcome {
        /// The check whose next outcome must be reported.
        check: CheckId,
    },
    /// Start the next probe of a check now, and report its outcome. The prober ignores this if a
    /// limit would prevent or delay the probe.
    Expedite {
        /// The check to probe early.
        check: CheckId,
    },
    /// Probe a check once, immediately and outside of its schedule. Reply with
    /// [`ReportKind::Opinion`], or with [`ReportKind::Summary`] for a POP-wide query.
    ProbeOnce {
        /// The check to probe.
        check: CheckId,
        /// The tag, which the reply must repeat.
        tag: ProbeTag,
    },
    /// The POP's verdict for a check has changed, and the table must be updated.
    Publish {
        /// The check whose verdict changed.
        check: CheckId,
        /// The new verdict, or `None` if the POP no longer has one.
        verdict: Option<Published>,
    },
    /// The verdict of a check has ceased to be current, or is current again. A new check's verdict
    /// is current. The output precedes a `Publish` that is not current, and follows one that is.
    Current {
        /// The check whose state changed.
        check: CheckId,
        /// Whether the check has an owner that holds back no failure.
        is_current: bool,
    },
    /// The check has entered or left the [avoided ones](crate::node::Node::avoided_checks).
    AvoidanceChanged(CheckId),
    /// The override for an origin has changed, and the table must be updated. An empty name refers
    /// to the POP-wide freeze.
    Override {
        /// The name of the origin, which need not be configured on this agent.
        name: Arc<str>,
        /// The active override, or `None` if probe results apply again.
        record: Option<Arc<Override>>,
    },
    /// All active overrides have been emitted. Until this output, the table keeps the overrides
    /// that the previous agent instance wrote.
    OverridesSettled,
    /// An informational event for logs, metrics and tests.
    Event(Event),
}

impl From<Action> for Output {
    fn from(action: Action) -> Self {
        Self::Action(action)
    }
}

/// The state that a check's new owner inherits before its first probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inherit {
    /// The POP's current verdict for the check.
    pub verdict: Verdict,
    /// The number of consecutive outcomes that contradicted the verdict. Only a graceful handover
    /// passes this count on.
    pub contrary: u8,
}

/// The POP's current verdict for a check, with the details that the table shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    /// The verdict after the `rise` and `fall` thresholds and any second opinion.
    pub verdict: Verdict,
    /// The code of a [`watchfire_wire::Reason`] or a [`watchfire_wire::Unmeasured`] reason.
    pub reason: Cause,
    /// The time of the last transition on the owner's clock, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The probe latency when the verdict was last written, in microseconds.
    pub latency_us: u32,
    /// The member that wrote the verdict.
    pub owner: NodeId,
    /// Whether the owner has frozen its verdicts because its own uplink may have failed.
    pub frozen: bool,
}

impl Published {
    /// Returns `true` if the check has been measured, but not often enough to reach a verdict.
    #[must_use]
    pub const fn is_undecided(&self) -> bool {
        matches!(self.verdict, Verdict::Unknown) && self.reason.reason().is_some()
    }
}

/// The reason why a member's replication log was rejected as implausible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Implausible {
    /// A record's logical timestamp (term) is too far ahead of POP time.
    Term,
    /// The log exceeds the member's quota of records for checks that this agent does not have.
    Foreign,
}

/// The reason why the brake stopped suspending new Down verdicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrakeReleaseReason {
    /// Few checks are still failing.
    Passing,
    /// The reference addresses answer, so the uplink works and the origins have really failed.
    References,
    /// The brake has reached its maximum duration.
    Bound,
    /// Other members can reach the origins, so the fault is in this node's own connectivity.
    Blind,
    /// Other origins pass steadily, so the failing ones are unreachable from this POP.
    Split,
}

/// An informational event for logs, metrics and tests. Correctness never depends on events.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A new member has joined, or a dead member has returned.
    Joined(Actor, SocketAddr),
    /// A member is suspected of having failed.
    Suspected(Actor),
    /// A suspected member has proved that it is running.
    Refuted(Actor),
    /// A member was declared dead.
    Died(Actor),
    /// A member announced its own shutdown.
    Left(Actor),
    /// This node switched to the given higher epoch.
    EpochTaken(u64),
    /// A peer's replicated state differed although its version vector was equal, so this node
    /// requested a repair.
    Repaired(Actor),
    /// A member's replication log contains data that a correct agent cannot produce. This node
    /// rejects the log and requests it again later.
    Implausible(Actor, Implausible),
    /// This node wrote a record that changed a check's verdict from the first value to the second.
    Transition(CheckId, Verdict, Verdict),
    /// Second opinions contradicted a Down verdict for the check.
    Dissent(CheckId),
    /// A round of second opinions on a Down verdict has ended. The list contains each member that
    /// was asked, with its vote if it returned one.
    Opinions(CheckId, Vec<(NodeId, Option<Vote>)>),
    /// This node became blind (`true`), which means that it cannot reach origins that other members
    /// reach, or it recovered (`false`).
    Blind(bool),
    /// The brake has engaged and suspends new Down verdicts, because many of this node's checks in
    /// several networks fail at once.
    Braked {
        /// The number of failing checks that were not Down before.
        held: usize,
        /// The number of networks that contain the failing checks.
        networks: usize,
    },
    /// The brake has released, so this node writes new Down verdicts again.
    Released(BrakeReleaseReason),
    /// An operator submitted an override on this agent or on another member.
    OverrideSubmitted {
        /// The submitted override.
        record: Arc<Override>,
        /// The names of the affected origins. An empty name refers to the whole POP.
        names: Vec<Arc<str>>,
    },
    /// An override has expired.
    OverrideExpired {
        /// The expired override.
        record: Arc<Override>,
        /// The names of the affected origins. An empty name refers to the whole POP.
        names: Vec<Arc<str>>,
    },
    /// Frames arrived with a key ID that this node does not have. The node has probably missed a
    /// key rotation.
    UnknownKey(u32),
}

impl Event {
    /// Returns whether this event reports an override that evicts the member called `name`.
    #[must_use]
    pub fn evicts(&self, name: &str) -> bool {
        let Self::OverrideSubmitted { record, names } = self else {
            return false;
        };
        record.op == Op::Evict
            && names
                .iter()
                .any(|key| member_name_from_key(key) == Some(name))
    }
}
