//! Combines frame authentication, membership, replication and ownership into one state machine.
//!
//! [`Node::handle`] consumes an input, [`Node::poll_output`] returns the resulting outputs, and
//! [`Node::next_timeout`] returns the time of the next timer. After every input, the caller must
//! poll until no output is left. The same inputs and the same seed always produce the same outputs.

mod config;
mod counters;
mod evict;
mod load;
mod outbound;
mod probe_rate;
mod retention;
mod startup;
mod transport;

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rkyv::rancor::Failure;
use watchfire_wire::message::batch::BatchPacket;
use watchfire_wire::message::evidence::EvidencePacket;
use watchfire_wire::message::replica::{
    ArchivedReplica, FailureShare, Hold, Opinion, ProbeRequest, ProbeSummary,
};
use watchfire_wire::message::swim::Profile;
use watchfire_wire::message::traffic::{CheckReport, KnownBackground, Traffic, TrafficPacket};
use watchfire_wire::message::{
    ArchivedBody, ArchivedPacket, Body, PROTOCOL_MAX, PROTOCOL_MIN, Packet, PacketType,
};
use watchfire_wire::{
    Actor, CheckId, Finding, NodeId, ProbePurpose, Reason, Severity, Time, Unmeasured, Verdict,
};

pub use self::config::{NodeConfig, Retention};
pub use self::counters::{NodeCounters, TransportCounters};
use self::evict::{BlockChange, extract_own_evictions};
pub use self::evict::{BlockedMember, Evictions};
use self::load::LoadMeter;
use self::outbound::MessageSender;
use self::retention::Collector;
use self::startup::{Startup, StartupFacts};
use self::transport::SealedTransport;
use crate::budget::Class;
use crate::counters::{Counter, MetricFamily};
use crate::gate::{Gate, Sealing};
use crate::io::{
    Action, BulkEvent, CheckMeta, ConnId, Event, Input, Output, Published, Report, ReportKind,
};
use crate::limits;
use crate::limits::{TRANSFER_OVERLOAD_FACTOR, TRANSFER_TIMEOUT};
use crate::mutations::{Mutation, Mutations};
use crate::overrides::{
    AcceptedOverride, OverrideError, OverrideRequest, Overrides, PersistedOverrides, Wall,
};
use crate::ownership::{
    Candidacy, Clearance, Ctx, Failures, Ownership, OwnershipCounters, PathState, Stretch, Symptom,
    family_of,
};
use crate::query::{PopQueries, TooManyQueries};
use crate::replica::{self, Peer, ReplicaCounters, ReplicaOutput, Replicator, Slowdown, Store};
use crate::reports::FailureReports;
use crate::reports::background::Assessment;
use crate::rng::Rng;
use crate::swim::limits::ISOLATION_LINGER;
use crate::swim::{self, Member, Membership, State};

/// The time between two reviews. They need no timer, because every ping round is an input.
const REVIEW_INTERVAL: Duration = Duration::from_millis(150);

/// The most that one review adds to a wait. A longer gap was a pause of this process.
const REVIEW_GAP_MAX: Duration = Duration::from_secs(2);

/// The time in which a packet from a member's advertised address cancels one from another address.
const SOURCE_GRACE: Duration = Duration::from_secs(1);

/// The time for which equal digests of two peers show that replication works between them.
const AGREEMENT_MEMORY: Duration = Duration::from_secs(30);

/// The time for loading the initial checks from which other starting nodes may be notably slower.
const SLOW_LOAD: Duration = Duration::from_millis(500);

/// The sans-IO state machine that runs one agent's gossip protocols. A clone continues
/// independently from the same state.
#[derive(Clone, Debug)]
pub struct Node {
    config: NodeConfig,
    transport: SealedTransport,
    swim: Membership,
    replicator: Replicator,
    ownership: Ownership,
    ownership_counters: OwnershipCounters,
    queries: PopQueries,
    overrides: Overrides,
    reports: FailureReports,
    evictions: Evictions,
    rng: Rng,
    /// This node's own membership record.
    own: Member,
    /// Whether the probe threads are healthy, as last reported by the caller.
    prober_healthy: bool,
    draining: bool,
    phase: Phase,
    collector: Collector,
    /// The sequence number of this node's log when it was last queued for the peers.
    own_seq: u64,
    load: LoadMeter,
    /// The time of the last search for members whose verdicts do not arrive.
    reviewed_at: Time,
    probe_rates: probe_rate::ProbeRates,
    /// Whether the membership has changed since the list of peers was last passed to replication
    /// and overrides.
    peers_changed: bool,
    /// The earliest time at which the next batch of second-opinion requests and votes may be sent.
    vote_pace: outbound::VotePace,
    out: VecDeque<Output>,
    swim_out: Vec<swim::Output>,
    replica_out: Vec<replica::ReplicaOutput>,
    counters: NodeCounters,
}

/// The stage of a node's lifecycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The node is joining the POP and does not probe yet.
    Joining(Startup),
    /// The node has finished joining and probes the checks that it owns.
    Ready,
    /// The node is handing its checks over before it leaves, and stops waiting at `until`.
    HandingOver { until: Time },
    /// The node is announcing its departure to the other members.
    Leaving,
    /// The node has left the POP and ignores all input.
    Gone,
}

/// Returns the membership state of a node that starts at `now`.
fn initial_membership(
    config: &NodeConfig,
    me: Actor,
    profile: Profile,
    now: Time,
    rng: Rng,
) -> Membership {
    let mut swim_config = config.swim.clone();
    swim_config.datagram_bytes = config.datagram_bytes;
    swim_config.mutations = config.mutations;
    let mut swim = Membership::new(swim_config, me, profile, config.seeds.clone(), now, rng);
    if config.awaits_seeds {
        swim.defer_start_until_seeds_set();
    }
    swim
}

/// A lasting fault of the gossip between this node and the POP that pings do not reveal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GossipFault {
    /// The kind of fault.
    pub kind: GossipFaultKind,
    /// The member whose verdicts are missing, if the fault concerns only one.
    pub author: Option<NodeId>,
    /// The member that fails to answer, if one is known.
    pub peer: Option<NodeId>,
    /// The address that fails to answer, or the unexpected address from which a reply came.
    pub addr: SocketAddr,
    /// The start of the fault.
    pub since: Time,
}

/// The kind of a [`GossipFault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipFaultKind {
    /// A member has newer verdicts, and TCP connections to the peer that offers them get no reply.
    TransferStalled,
    /// A member has newer verdicts, and the requests for them get no reply over UDP.
    RequestUnanswered,
    /// A member answers from another address than it advertises, so this node ignores its verdicts.
    WrongSource,
    /// The members answer this node's pings, but none of its requests.
    Ignored,
    /// A seed answers this node's join requests, but does not admit it.
    JoinUnfinished,
    /// The replies to this node's join requests come from an address that is not a seed.
    JoinFromWrongSource,
}

impl Node {
    /// Creates a node that starts at `now`. Its first output is [`Action::PersistEpoch`] with the
    /// epoch that it selected.
    #[must_use]
    pub fn new(mut config: NodeConfig, now: Time) -> Self {
        let mut rng = Rng::from_seed(config.rng_seed);
        let wall_ms = config.wall_at_zero_ms.saturating_add(now.as_millis());
        let me = Actor {
            node: NodeId::from_name(&config.name),
            epoch: initial_epoch(wall_ms, config.persisted_epoch),
            boot: config.boot,
        };
        let profile = initial_profile(&config);
        let swim = initial_membership(&config, me, profile.clone(), now, rng.split());
        let replicator = Replicator::new(config.replica.clone(), me, config.mutations, rng.split());
        config.ownership = config.ownership.with_mutations(config.mutations);
        let wall = Wall {
            at_zero_ms: config.wall_at_zero_ms,
            synchronised: config.wall_synchronised,
        };
        let mut persisted = core::mem::take(&mut config.overrides);
        if config.mutations.is_enabled(Mutation::OverrideLostAtRestart) {
            persisted = PersistedOverrides::default();
        }
        let overrides = Overrides::new(
            &persisted,
            wall,
            config.datagram_bytes,
            config.mutations,
            now,
            Rng::from_seed(config.rng_seed.map(|byte| !byte)),
        );
        let mut node = Self {
            transport: SealedTransport::new(
                Gate::new(config.keys.clone(), rng.split()),
                config.datagram_bytes,
                config.mutations,
                now,
            ),
            swim,
            replicator,
            ownership: Ownership::new(me),
            ownership_counters: OwnershipCounters::default(),
            overrides,
            reports: FailureReports::new(config.mutations),
            queries: PopQueries::with_ids_after(me.boot >> 2),
            evictions: Evictions::new(config.mutations),
            own: Member {
                actor: me,
                addr: config.addr,
                incarnation: 0,
                state: State::Alive,
                since: now,
                profile,
            },
            prober_healthy: true,
            draining: false,
            phase: Phase::Joining(Startup::new(now, config.join_timeout)),
            collector: Collector::new(config.retention.clone(), now),
            own_seq: 0,
            load: LoadMeter::default(),
            reviewed_at: now,
            probe_rates: probe_rate::ProbeRates::default(),
            peers_changed: false,
            vote_pace: outbound::VotePace::default(),
            out: VecDeque::new(),
            swim_out: Vec::new(),
            replica_out: Vec::new(),
            counters: NodeCounters::default(),
            rng,
            config,
        };
        node.out.push_back(Action::PersistEpoch(me.epoch).into());
        node.set_wall_clock(wall);
        node.publish_own_profile(now);
        node
    }

    /// Processes `input`, runs the timers that are due at `now`, and queues the resulting outputs.
    /// Inputs must be passed in chronological order.
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        if self.phase == Phase::Gone {
            return;
        }
        self.refresh_component_inputs(now);
        match input {
            Input::Datagram { from, bytes, age } => {
                self.record_scheduling_delay(now, age);
                let received_bytes = bytes.len();
                match PacketType::of_frame(bytes) {
                    Some(PacketType::Evidence) => self.handle_evidence_datagram(now, from, bytes),
                    Some(PacketType::Batch) => self.handle_batch_datagram(now, from, bytes),
                    Some(PacketType::Traffic) => self.handle_traffic_datagram(now, from, bytes),
                    // The gate counts and rejects every type but the first.
                    Some(PacketType::Base | PacketType::History) | None => {
                        let opened =
                            self.transport
                                .open_datagram::<Packet>(now, from, bytes, &mut self.out);
                        if let Some(packet) = opened {
                            self.dispatch_datagram(now, from, packet, received_bytes);
                        }
                    }
                }
            }
            Input::Bulk { conn, event } => self.handle_bulk_event(now, conn, event),
            Input::Checks { add, remove, more } => {
                self.ownership
                    .holdings_mut()
                    .set_more_changes_expected(now, more);
                self.with_ownership(now, |ownership, ctx| {
                    ownership.update_checks(ctx, add, remove)
                });
            }
            Input::Report(Report {
                kind: ReportKind::Summary { tag, summary },
                ..
            }) => self.queries.on_probe_finished(tag.id, summary),
            Input::Report(report) => {
                self.record_probe_result(now, &report);
                self.with_ownership(now, |ownership, ctx| {
                    ownership.on_probe_report(ctx, &report)
                });
            }
            Input::Flush => {}
            Input::ProberHealthy(healthy) => {
                self.prober_healthy = healthy;
                self.publish_own_profile(now);
            }
            Input::Capacity(capacity) => {
                self.config.capacity = capacity;
                self.publish_own_profile(now);
            }
            Input::Seeds(seeds) => self.swim.set_seeds(now, seeds),
            Input::Keys(keys) => {
                self.transport.gate.set_keys(keys);
                self.publish_own_profile(now);
            }
            Input::Drain(drain) => {
                self.draining = drain;
                self.publish_own_profile(now);
            }
            Input::Leave => self.start_graceful_leave(now),
            Input::Wall(wall) => self.set_wall_clock(wall),
            Input::Late(delay) => self.record_scheduling_delay(now, delay),
            Input::Tick => {
                self.replicator
                    .serve_queued_pulls(now, &mut self.replica_out);
                if self.ownership.backlog_deadline() <= now {
                    self.with_ownership(now, Ownership::process_backlog);
                }
            }
        }
        self.run_due_timers(now);
        self.process_pending_work(now);
    }

    /// Applies an operator's override `request` and queues the resulting outputs. The caller must
    /// write [`Action::PersistOverrides`] to disk before it replies to the operator.
    ///
    /// # Errors
    /// Returns an error if the request is invalid or not allowed on this node. Nothing is changed
    /// in that case.
    pub fn apply_override(
        &mut self,
        now: Time,
        request: OverrideRequest,
    ) -> Result<AcceptedOverride, OverrideError> {
        self.refresh_component_inputs(now);
        self.evictions.validate_request(&request, &self.swim)?;
        let me = self.own.actor;
        let accepted = self
            .overrides
            .apply_request(now, me, request, &mut self.out);
        self.run_due_timers(now);
        self.process_pending_work(now);
        accepted
    }

    /// Returns this node's copy of the operators' overrides.
    #[must_use]
    pub const fn overrides(&self) -> &Overrides {
        &self.overrides
    }

    /// Passes a new reading of this node's wall clock to the POP clock and to membership.
    fn set_wall_clock(&mut self, wall: Wall) {
        self.overrides.clock.set_own_wall_clock(wall);
        self.swim.set_wall_clock(wall.at_zero_ms, wall.synchronised);
    }

    /// Starts a POP-wide query, in which every live member probes `check` once and reports its
    /// result. Returns the query's ID, under which [`Action::Queried`] delivers the results. Call
    /// [`handle`](Self::handle) next.
    ///
    /// # Errors
    /// Returns an error if the limit on concurrent queries is reached. No query is started in that
    /// case.
    pub fn start_pop_query(
        &mut self,
        now: Time,
        check: CheckId,
        timeout: Duration,
    ) -> Result<u64, TooManyQueries> {
        let me = self.own.actor.node;
        let others = self.swim.living_ids().iter().copied();
        let (query, request_id) = self.queries.start_query(now, check, timeout, me, others)?;
        if self.ownership.checks().can_probe(check) {
            let tag = ProbePurpose::Query.tag(request_id);
            self.out.push_back(Output::ProbeOnce { check, tag });
        } else {
            self.queries.on_probe_finished(
                request_id,
                ProbeSummary::from_cause(Unmeasured::NotYet.cause()),
            );
        }
        Ok(query)
    }

    /// Returns the members that operators have removed from the POP.
    #[must_use]
    pub const fn evictions(&self) -> &Evictions {
        &self.evictions
    }

    /// Removes and returns the next output, or `None` if there is none.
    #[inline]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.out.pop_front().or_else(|| {
            let check = self.ownership.avoided.changed.pop_first()?;
            Some(Output::AvoidanceChanged(check))
        })
    }

    /// Iterates over the queued outputs without removing them, in the order of
    /// [`poll_output`](Self::poll_output).
    pub fn pending_outputs(&self) -> impl Iterator<Item = &Output> {
        self.out.iter()
    }

    /// Returns the time at which the caller must pass [`Input::Tick`], unless another input comes
    /// first.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        if self.phase == Phase::Gone {
            return Time::NEVER;
        }
        self.swim
            .next_timeout()
            .min(self.replicator.next_timeout())
            .min(self.ownership.next_timeout())
            .min(self.ownership.backlog_deadline())
            .min(self.overrides.next_timeout())
            .min(self.queries.next_timeout())
            .min(self.reports.next_timeout())
            .min(self.evictions.next_timeout())
            .min(self.next_phase_deadline())
            .min(self.replicator.server.next_reply_time())
            .min(if self.ownership.has_vote_messages() {
                self.vote_pace.open_at
            } else {
                Time::NEVER
            })
            .min(if self.replicator.server.streams.has_frames() {
                self.transport.budget.next_bulk_send_time()
            } else {
                Time::NEVER
            })
    }

    /// Returns the keys with which this node encrypts and decrypts gossip frames.
    #[must_use]
    pub const fn keys(&self) -> &Sealing {
        self.transport.gate.keys()
    }

    /// Returns whether frames of a replication reply are queued for the TCP connection `conn`.
    #[must_use]
    pub fn is_serving_stream(&self, conn: ConnId) -> bool {
        self.replicator.server.streams.is_serving(conn)
    }

    /// Records the load of the probe threads: the factor `stretch` by which probe intervals are
    /// lengthened, and when overload last delayed probes or their reports. An overloaded node keeps
    /// its checks and their verdicts.
    pub fn set_probe_load(&mut self, stretch: Stretch, delayed_at: Option<Time>) {
        self.ownership.set_probe_load(stretch, delayed_at);
    }

    /// Returns whether this node has run behind schedule within the last `limits::LATE_HOLD`.
    #[must_use]
    pub fn is_behind_schedule(&self, now: Time) -> bool {
        self.load.is_behind_schedule(now)
    }

    /// Returns the identity of this node's current agent instance.
    #[must_use]
    pub const fn actor(&self) -> Actor {
        self.own.actor
    }

    /// Returns whether this node has finished joining and takes part in probing. This includes the
    /// handover before it leaves.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Ready | Phase::HandingOver { .. })
    }

    /// Iterates over all known members, including dead and departed ones, starting with this node.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        core::iter::once(&self.own).chain(self.swim.members())
    }

    /// Returns the membership record of `node`, which may be this node, or `None` if it is unknown.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        if node == self.own.actor.node {
            return Some(&self.own);
        }
        self.swim.member(node)
    }

    /// Returns the number of live members, including this node.
    #[must_use]
    pub const fn live_member_count(&self) -> usize {
        self.swim.living_count() + 1
    }

    /// Returns the number of checks that this node currently probes.
    #[must_use]
    pub const fn probed_check_count(&self) -> usize {
        self.ownership.probed_count()
    }

    /// Iterates over the checks that this node currently probes.
    pub fn probed_checks(&self) -> impl Iterator<Item = CheckId> + '_ {
        self.ownership.checks().probed_checks().map(|it| it.id)
    }

    /// Returns whether this node currently probes `check`.
    #[must_use]
    pub fn is_probing(&self, check: CheckId) -> bool {
        self.ownership.checks().is_probed(check)
    }

    /// Returns the metadata of `check`, such as its interval and timeout, or `None` if it is not
    /// configured.
    #[must_use]
    pub fn check_meta(&self, check: CheckId) -> Option<CheckMeta> {
        self.ownership.checks().meta(check)
    }

    /// Returns the verdict that this node last published for `check`, or `None` if there is none.
    #[must_use]
    pub fn published_verdict(&self, check: CheckId) -> Option<Published> {
        self.ownership.checks().published_verdict(check)
    }

    /// Returns the eligible members in order of their rank for `check`, or an empty list if it is
    /// not configured. Computes one rendezvous score per member.
    #[must_use]
    pub fn ranked_members(&self, check: CheckId) -> Vec<NodeId> {
        (self.ownership.checks())
            .index_of(check)
            .map(|ix| self.ownership.ranks().ranked_nodes(ix))
            .unwrap_or_default()
    }

    /// Returns how likely this node is to have to probe `check`, or `None` if it is not configured.
    #[must_use]
    pub fn proximity_to_probing(&self, now: Time, check: CheckId) -> Option<crate::io::Proximity> {
        (self.ownership).proximity(now, check, self.store(), &self.config.ownership)
    }

    /// Returns whether all living members configure the same checks.
    #[must_use]
    pub const fn all_members_have_same_checks(&self) -> bool {
        self.ownership.holdings().are_all_sets_identical()
    }

    /// Returns the digest of all replicated state, which consists of the verdict records and the
    /// overrides.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.replicator.store.digest() ^ self.overrides.digest()
    }

    /// Iterates over the actor, latest sequence number and digest of each stored replication log.
    pub fn log_claims(&self) -> impl Iterator<Item = (Actor, u64, u64)> + '_ {
        let positions = self.store().iter_log_positions();
        positions.map(|(actor, seq)| (actor, seq, self.store().claim_for_actor(actor).digest))
    }

    /// Returns this node's copy of the replicated verdict records.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.replicator.store
    }

    /// Returns whether this node has concluded that it cannot reach origins that other members can
    /// reach.
    #[must_use]
    pub const fn is_blind(&self) -> bool {
        self.ownership.is_blind()
    }

    /// If the brake is engaged, returns how long it has been engaged and the number of checks whose
    /// Down verdict it withholds.
    #[must_use]
    pub fn brake_status(&self, now: Time) -> Option<(Duration, usize)> {
        let lasts = self.ownership.brake().engaged_duration(now)?;
        Some((lasts, self.ownership.held_check_count()))
    }

    /// Returns the SWIM membership state, for metrics and for the simulator's invariant checks.
    #[must_use]
    pub const fn membership(&self) -> &Membership {
        &self.swim
    }

    /// Returns the gate, which authenticates incoming frames and counts the rejected ones.
    #[must_use]
    pub const fn gate(&self) -> &Gate {
        &self.transport.gate
    }

    /// Records that loading the initial checks has taken `took` so far. Call it before each step of
    /// the load, because the node receives nothing meanwhile and must not conclude that it is alone.
    pub fn record_load_time(&mut self, now: Time, took: Duration) {
        if let Phase::Joining(joining) = &mut self.phase
            && took >= SLOW_LOAD
        {
            joining.record_scheduling_delay(now, took);
        }
    }

    /// Records the `count` of all probes that this agent has sent. Call it about once a second, and call
    /// [`handle`](Self::handle) next.
    pub fn record_probe_count(&mut self, now: Time, count: u64) {
        if self.probe_rates.record_count(now, count) {
            self.pass_probe_rates(now);
        }
    }

    /// Returns the probes per hour that all members have sent in the last minute, if most members have
    /// measured theirs. The others, which are new, are assumed to send the average.
    #[must_use]
    pub fn measured_probes_per_hour(&self) -> Option<u64> {
        self.probe_rates
            .estimate_total(self.live_member_count() as u64)
    }

    fn pass_probe_rates(&mut self, now: Time) {
        let me = self.own.actor.node;
        let (partial, total) = self.probe_rates.start_sending(now);
        let others = self
            .members()
            .filter(|member| member.actor.node != me && member.state.is_living());
        let next = others.min_by_key(|member| member.actor.node.0.wrapping_sub(me.0));
        if let Some(to) = next.map(|member| member.addr)
            && partial.members.max(total.members) > 0
        {
            self.send_traffic(now, to, Traffic::ProbeRates(partial, total));
        }
    }
}

/// Timers, and the routing of outputs between the components.
impl Node {
    /// Passes the current send budget, scheduling delay, POP time and plausibility limits to
    /// membership and replication.
    fn refresh_component_inputs(&mut self, now: Time) {
        let spare = self.transport.remaining_budget(now);
        self.swim.set_send_allowance(spare);
        self.swim.set_overload_level(self.load.lateness_level(now));
        self.replicator.spare = spare;
        let slowdown = self.load.slowdown(now, self.replicator.member_count());
        self.swim
            .set_slowdown(slowdown, self.load.queueing_time(now));
        self.overrides.set_slowdown(slowdown);
        self.replicator.broadcast.slowdown = Slowdown(slowdown);
        self.replicator.broadcast.extra_waits = match self.load.is_behind_schedule(now) {
            true => limits::BATCH_LATE_WAITS * slowdown,
            false => 0,
        };
        self.swim
            .set_pop_time(now, self.overrides.clock.now_ms(now));
        let pop_ms = self.overrides.clock.now_or_local_ms(now);
        let epoch_max = if self.config.mutations.is_enabled(Mutation::AnyEpoch) {
            swim::limits::EPOCH_MAX
        } else {
            pop_ms.saturating_add(limits::EPOCH_AHEAD_MS)
        };
        self.swim.set_epoch_max(epoch_max);
        let term_max = pop_ms.saturating_add(limits::TERM_AHEAD_MS);
        (self.replicator).set_pop_time(now, pop_ms, term_max, epoch_max);
    }

    /// Records that this node's own work ran `delay` behind schedule.
    fn record_scheduling_delay(&mut self, now: Time, delay: Duration) {
        if let Phase::Joining(joining) = &mut self.phase {
            joining.record_scheduling_delay(now, delay);
        }
        if self.load.record_delay(now, delay) {
            self.swim.worsen_local_health();
        }
        self.swim.set_overload_level(self.load.lateness_level(now));
    }

    /// Runs the membership, replication, ownership and garbage collection timers that are due.
    fn run_due_timers(&mut self, now: Time) {
        // Record a stall before running the timers, so that the node does not blame its peers for
        // replies that it missed meanwhile. The caller reports shorter delays. A joining node
        // records the delay only so that it does not conclude that it is alone.
        let late = now.saturating_duration_since(self.swim.next_timeout());
        if late >= self.config.swim.period && self.is_ready() {
            self.record_scheduling_delay(now, late);
            if late > limits::OWNERLESS_GRACE {
                self.with_ownership(now, |ownership, ctx| ownership.on_stall(ctx, late));
            }
        } else if let Phase::Joining(joining) = &mut self.phase
            && late >= self.config.join_timeout / 3
        {
            joining.record_scheduling_delay(now, late);
        }
        if self.swim.next_timeout() <= now {
            if let Some(since) = self.swim.unexplained_isolation_start(now)
                && self.prober_healthy
                && self.ownership.checks().can_reach_origins(now, since)
            {
                self.swim.mark_origins_reachable();
            }
            self.swim.tick(now, &mut self.swim_out);
        }
        if self.replicator.next_timeout() <= now {
            self.replicator.tick(now, &mut self.replica_out);
        }
        if self.ownership.next_timeout() <= now {
            self.with_ownership(now, Ownership::tick);
        }
        if self.collector.next <= now {
            self.collect_garbage(now);
        }
        self.review_connectivity(now);
    }

    /// Garbage-collects obsolete slots and logs, and removes forgotten members from ownership.
    fn collect_garbage(&mut self, now: Time) {
        let me = self.own.actor;
        let (replicator, ownership) = (&mut self.replicator, &self.ownership);
        let collected =
            (self.collector).collect_garbage(now, me, replicator, ownership, &self.swim);
        self.counters.logs_collected += collected;
        // Remove the members that membership no longer knows from ownership.
        let known = |&node: &NodeId| node == me.node || self.swim.member(node).is_some();
        let forgotten: Vec<NodeId> = self
            .ownership
            .member_ids()
            .filter(|node| !known(node))
            .collect();
        for node in forgotten {
            self.with_ownership(now, |ownership, ctx| ownership.set_member(ctx, node, None));
        }
    }

    /// Routes outputs between the node's components until none is left, and then sends the queued
    /// messages.
    fn process_pending_work(&mut self, now: Time) {
        loop {
            self.advance_phase(now);
            self.refresh_peers();
            self.send_batches(now);
            while !self.swim_out.is_empty() || !self.replica_out.is_empty() {
                for output in core::mem::take(&mut self.swim_out) {
                    self.handle_swim_output(now, output);
                }
                for out in core::mem::take(&mut self.replica_out) {
                    self.handle_replica_output(now, out);
                }
                self.refresh_component_inputs(now);
            }
            let changed = self.replicator.store.take_changed_checks();
            if !changed.is_empty() {
                self.with_ownership(now, |ownership, ctx| {
                    ownership.on_slots_changed(ctx, &changed)
                });
                self.reset_report_backoff(&changed);
            }
            if self.ownership.next_timeout() <= now {
                self.with_ownership(now, Ownership::apply_member_changes);
            }
            let healthy = self.ownership.is_fit_to_probe(now, self.prober_healthy);
            let braked = self.ownership.brake().engaged_families();
            let checks = self.ownership.holdings_mut().advertised_hash(now);
            let advertised = &self.own.profile;
            let same = healthy == advertised.prober_healthy && braked == advertised.braked;
            if !same || checks != advertised.checks {
                self.publish_own_profile(now);
            }
            let seq = self.store().claim_for_actor(self.own.actor).seq;
            if seq != self.own_seq {
                self.own_seq = seq;
                self.replicator.on_local_write(now);
            }
            if self.replicator.next_timeout() <= now {
                self.replicator
                    .send_due_notifications(now, &mut self.replica_out);
            }
            if self.swim_out.is_empty() && self.replica_out.is_empty() && changed.is_empty() {
                break;
            }
        }
        self.send_batches(now);
        self.update_overrides_and_evictions(now);
        self.send_queued_messages(now);
        self.send_reports(now);
        self.refresh_component_inputs(now);
        self.swim.set_replica_digest(self.digest());
    }

    fn send_batches(&mut self, now: Time) {
        for (to, packet) in core::mem::take(&mut self.replicator.broadcast.outbox) {
            (self.transport).send_packet(now, Class::Update, to, &packet, &mut self.out);
        }
    }

    /// Returns the time at which the node must re-evaluate its lifecycle phase.
    fn next_phase_deadline(&self) -> Time {
        match self.phase {
            Phase::Joining(joining) => {
                let admitted = self.swim.is_admitted();
                joining.next_deadline(
                    admitted,
                    self.is_admitted_and_synced(),
                    self.config.join_settle_time,
                )
            }
            Phase::HandingOver { until } => until,
            Phase::Ready | Phase::Leaving | Phase::Gone => Time::NEVER,
        }
    }

    /// Moves the node to its next lifecycle phase, if the conditions for that are met.
    fn advance_phase(&mut self, now: Time) {
        match self.phase {
            Phase::Joining(mut joining) => {
                joining.start_timeout_on_first_input(now, self.config.join_timeout);
                let is_synced = self.is_admitted_and_synced();
                if self.swim.is_admitted() && !is_synced && joining.next_sync <= now {
                    self.sync_with_random_peer(now);
                    joining.next_sync = now + self.config.swim.period;
                }
                let join_timeout = self.config.join_timeout;
                let known = StartupFacts {
                    is_synced,
                    answer_expected: self.ownership.stalled_members().is_empty()
                        && (self.swim).had_peer_contact_within(
                            now,
                            join_timeout * limits::JOIN_TIMEOUT_FACTOR,
                        ),
                };
                let (quiet_period, extension) =
                    (self.config.join_settle_time, self.config.swim.period);
                if joining.should_start_probing(now, known, quiet_period, join_timeout, extension) {
                    self.phase = Phase::Ready;
                    self.with_ownership(now, Ownership::set_ready);
                } else {
                    self.phase = Phase::Joining(joining);
                }
            }
            Phase::HandingOver { until } => {
                let nobody = !self.ownership.has_successor();
                if self.ownership.probed_count() == 0 || nobody || until <= now {
                    self.with_ownership(now, Ownership::release_all);
                    self.phase = Phase::Leaving;
                    // Announce the released slots before the departure, because peers ignore this
                    // node afterwards.
                    self.replicator.on_local_write(now);
                    self.replicator
                        .send_due_notifications(now, &mut self.replica_out);
                    self.swim.leave(now, &mut self.swim_out);
                }
            }
            Phase::Ready | Phase::Leaving | Phase::Gone => {}
        }
    }

    /// Returns whether this node has been admitted to the POP and has synchronized its store with a
    /// peer, if it has any.
    fn is_admitted_and_synced(&self) -> bool {
        self.swim.is_admitted() && (self.replicator.is_synced() || self.swim.living_count() == 0)
    }

    fn sync_with_random_peer(&mut self, now: Time) {
        let peers = self.live_peers();
        if let Some(&peer) = peers.get(self.rng.random_below(peers.len())) {
            self.replicator.start_sync(now, peer, &mut self.replica_out);
        }
    }

    fn start_graceful_leave(&mut self, now: Time) {
        if matches!(self.phase, Phase::Joining(_) | Phase::Ready) {
            self.draining = true;
            self.phase = Phase::HandingOver {
                until: now + self.config.ownership.handover_bound,
            };
            self.publish_own_profile(now);
        }
    }

    /// Rebuilds this node's profile from its current state, and passes it to membership and
    /// ownership.
    fn publish_own_profile(&mut self, now: Time) {
        let mut profile = self.own.profile.clone();
        profile.capacity = self.config.capacity;
        profile.draining = self.draining;
        profile.prober_healthy = self.ownership.is_fit_to_probe(now, self.prober_healthy);
        profile.braked = self.ownership.brake().engaged_families();
        profile.checks = self.ownership.holdings_mut().advertised_hash(now);
        profile.keys = self.transport.gate.keys().key_ids();
        if self.phase == Phase::Ready
            && self.replicator.uses_batches(now)
            && let Some(digest) =
                (self.swim).set_checks_for_broadcast(now, &profile, &mut self.swim_out)
        {
            self.replicator.broadcast.queue_digest(now, digest);
        }
        self.swim
            .set_profile(now, profile.clone(), &mut self.swim_out);
        self.own.profile = profile;
        self.update_own_candidacy(now);
    }

    fn update_own_candidacy(&mut self, now: Time) {
        let (me, view) = (self.own.actor.node, Some(candidacy_of(&self.own)));
        self.with_ownership(now, |ownership, ctx| ownership.set_member(ctx, me, view));
    }

    fn with_ownership(&mut self, now: Time, act: impl FnOnce(&mut Ownership, &mut Ctx<'_>)) {
        let mut ctx = Ctx {
            now,
            wall_ms: self.pop_time_ms(now),
            silence: self.swim.silence_duration(now),
            last_silence: self.swim.last_isolation(now),
            load: self.load.load_at(now),
            config: &self.config.ownership,
            store: &mut self.replicator.store,
            out: &mut self.out,
            counters: &mut self.ownership_counters,
        };
        act(&mut self.ownership, &mut ctx);
    }

    /// Returns POP time in milliseconds since 1970, or the local wall-clock time until it is known.
    /// POP time is preferred because the local clock may be wrong or may be stepped.
    fn pop_time_ms(&self, now: Time) -> u64 {
        self.overrides.clock.now_or_local_ms(now)
    }

    fn handle_swim_output(&mut self, now: Time, output: swim::Output) {
        match output {
            swim::Output::Send {
                class,
                to,
                body,
                rumors,
            } => self
                .message_sender(now)
                .send_datagram(class, to, Body::Swim(body), rumors),
            swim::Output::Admitted => {}
            swim::Output::Joined(actor) => {
                if let Phase::Joining(joining) = &mut self.phase {
                    joining.on_member_joined(now);
                }
                self.on_member_changed(now, actor.node);
                if let Some(member) = self.swim.member(actor.node) {
                    let event = Event::Joined(actor, member.addr);
                    self.out.push_back(Output::Event(event));
                }
            }
            swim::Output::Suspected(actor) => self.on_member_event(now, actor, Event::Suspected),
            swim::Output::Refuted(actor) => self.on_member_event(now, actor, Event::Refuted),
            swim::Output::Died(actor) => self.on_member_event(now, actor, Event::Died),
            swim::Output::Left(actor) => self.on_member_event(now, actor, Event::Left),
            swim::Output::ProfileChanged(actor) => self.on_member_changed(now, actor.node),
            swim::Output::PeerDigest {
                actor,
                digest,
                addr,
            } => {
                let peer = Peer { actor, addr };
                self.overrides
                    .on_peer_digest(now, peer, digest == self.digest());
                // XOR out this node's override digest. If both nodes have the same overrides, the
                // result is the peer's store digest.
                let digest = digest ^ self.overrides.digest();
                self.replicator.on_peer_digest(now, peer, digest);
            }
            swim::Output::PeerClock {
                node,
                wall_ms,
                synchronised,
            } => {
                let clock = &mut self.overrides.clock;
                clock.record_peer_clock(now, node, wall_ms, synchronised);
            }
            swim::Output::EpochNeeded(epoch) => self.switch_to_higher_epoch(now, epoch),
            swim::Output::Conflict { addr, actor } => {
                self.out.push_back(Action::Conflict { addr, actor }.into());
            }
            swim::Output::Departed => {
                if self.phase == Phase::Leaving {
                    self.phase = Phase::Gone;
                    self.out.push_back(Action::Left.into());
                }
            }
        }
    }

    /// Applies the new membership state of `actor`, and then emits `event` for it.
    fn on_member_event(&mut self, now: Time, actor: Actor, event: fn(Actor) -> Event) {
        self.on_member_changed(now, actor.node);
        self.out.push_back(Output::Event(event(actor)));
    }

    fn handle_replica_output(&mut self, now: Time, out: ReplicaOutput) {
        match out {
            ReplicaOutput::Send { class, to, body } => {
                self.message_sender(now)
                    .send_datagram(class, to, Body::Replica(body), Vec::new());
            }
            ReplicaOutput::BulkConnect { conn, to, hello } => {
                let me = self.own.actor;
                if let Some(hello) = self.transport.seal_bulk_frame(now, me, hello) {
                    self.out
                        .push_back(Action::BulkConnect { conn, to, hello }.into());
                }
            }
            ReplicaOutput::BulkClose { conn } => {
                self.out.push_back(Action::BulkClose { conn }.into())
            }
            ReplicaOutput::EpochNeeded(epoch) => self.switch_to_higher_epoch(now, epoch),
            ReplicaOutput::Event(event) => self.out.push_back(Output::Event(event)),
        }
    }

    /// Switches this node to an epoch of at least `epoch`, because a peer holds newer state under
    /// its name than this agent instance has.
    fn switch_to_higher_epoch(&mut self, now: Time, epoch: u64) {
        if epoch <= self.own.actor.epoch
            || epoch > swim::limits::EPOCH_MAX
            || self
                .config
                .mutations
                .is_enabled(Mutation::EpochBelowFloorIgnored)
        {
            return;
        }
        let old = self.own.actor;
        let epoch = epoch.max(self.pop_time_ms(now));
        self.swim.adopt_epoch(now, epoch, &mut self.swim_out);
        self.own.actor = self.swim.actor();
        self.own.incarnation = self.swim.incarnation();
        let me = self.own.actor;
        self.replicator.store.switch_local_actor(me);
        self.collector.on_own_instance_replaced(now, old);
        self.own_seq = 0;
        self.counters.epochs_taken += 1;
        self.out.push_back(Action::PersistEpoch(me.epoch).into());
        self.out
            .push_back(Output::Event(Event::EpochTaken(me.epoch)));
        self.update_own_candidacy(now);
    }

    /// Passes the changed state of the member `node` to ownership, and marks the list of peers as
    /// outdated.
    fn on_member_changed(&mut self, now: Time, node: NodeId) {
        if node == self.own.actor.node {
            return;
        }
        self.peers_changed = true;
        let view = self.swim.member(node).map(candidacy_of);
        self.with_ownership(now, |ownership, ctx| ownership.set_member(ctx, node, view));
    }

    /// If the membership has changed, passes the current peers to replication and overrides.
    fn refresh_peers(&mut self) {
        if core::mem::take(&mut self.peers_changed) {
            let peers = self.live_peers();
            self.overrides.set_peers(peers.clone());
            self.replicator.set_peers(peers);
        }
    }

    /// Returns the other live members, sorted by node ID.
    fn live_peers(&self) -> Vec<Peer> {
        self.swim
            .members()
            .filter(|member| member.state.is_living())
            .map(|member| Peer {
                actor: member.actor,
                addr: member.addr,
            })
            .collect()
    }

    /// Sends the messages that the node's components have queued.
    fn send_queued_messages(&mut self, now: Time) {
        let mut sender = MessageSender {
            now,
            me: self.own.actor,
            swim: &self.swim,
            transport: &mut self.transport,
            out: &mut self.out,
        };
        for send in core::mem::take(&mut self.overrides.out) {
            sender.send_datagram(send.class, send.to, Body::Overrides(send.body), Vec::new());
        }
        sender.send_second_opinions(&mut self.ownership, &mut self.vote_pace);
        sender.flush_pop_queries(&mut self.queries);
        let members = self.config.ownership.brake.peers;
        sender.send_failure_share(&mut self.ownership, members, &mut self.rng);
        sender.send_holdings_messages(&mut self.ownership);
        sender.send_bulk_frames(&mut self.replicator);
    }

    /// Runs the override timers, and blocks or unblocks the members that overrides have removed or
    /// readmitted.
    fn update_overrides_and_evictions(&mut self, now: Time) {
        let others = match self.phase {
            Phase::Joining(_) => None,
            _ => Some(self.swim.living_count()),
        };
        let me = self.own.actor;
        self.overrides.tick(now, me, others, &mut self.out);
        for change in self
            .evictions
            .apply_override_changes(now, &mut self.overrides, &self.swim)
        {
            match change {
                BlockChange::Block(node, notice) => {
                    if let Some(notice) = notice {
                        self.transport
                            .send_datagram(now, notice, usize::MAX, &mut self.out);
                    }
                    self.swim.ban_node(node, &mut self.swim_out);
                    self.replicator.block_node(node);
                    self.collector.forget_node(node);
                    self.peers_changed = true;
                }
                BlockChange::Unblock(node) => {
                    self.swim.unban_node(node);
                    self.replicator.unblock_node(node);
                }
            }
        }
        if self.peers_changed {
            self.process_pending_work(now);
        }
    }

    const fn message_sender(&mut self, now: Time) -> MessageSender<'_> {
        MessageSender {
            now,
            me: self.own.actor,
            swim: &self.swim,
            transport: &mut self.transport,
            out: &mut self.out,
        }
    }
}

/// Incoming messages.
impl Node {
    /// Dispatches an authenticated `packet` that arrived from `from` in a datagram of
    /// `received_bytes` bytes.
    fn dispatch_datagram(
        &mut self,
        now: Time,
        from: SocketAddr,
        packet: &ArchivedPacket,
        received_bytes: usize,
    ) {
        let sender = Actor::from(&packet.from);
        if self
            .evictions
            .is_sender_blocked(sender.node, from, &self.swim)
        {
            self.counters.evicted += 1;
            let (me, sender) = (self.own.actor, (sender.node, from));
            if let Some((notice, is_known_addr)) =
                self.evictions
                    .build_eviction_notice(now, me, sender, &self.overrides)
            {
                // To prevent amplification, a reply to an unknown address must not exceed the
                // request.
                let most = if is_known_addr {
                    usize::MAX
                } else {
                    received_bytes
                };
                self.transport
                    .send_datagram(now, notice, most, &mut self.out);
            }
            return;
        }
        // Require the member's own address, so that a replay from elsewhere is not trusted.
        let peer = self.find_live_peer(sender).filter(|peer| peer.addr == from);
        if peer.is_some() {
            self.transport.gate.confirm_sender_addr(from);
        }
        if sender == self.own.actor {
            return;
        }
        let (rumors, out) = (packet.rumors.as_slice(), &mut self.swim_out);
        match (&packet.body, peer) {
            (ArchivedBody::Swim(body), _) => self
                .swim
                .handle_message(now, from, sender, body, rumors, out),
            (ArchivedBody::Overrides(body), Some(peer)) => {
                self.overrides
                    .handle_message(now, peer, body.get(), &mut self.out);
                self.swim.handle_rumors(now, from, sender, rumors, out);
            }
            (ArchivedBody::Replica(body), Some(peer)) => {
                self.swim.handle_rumors(now, from, sender, rumors, out);
                self.dispatch_replica_message(now, peer, body.get());
            }
            (ArchivedBody::Overrides(body), None) => {
                for eviction in extract_own_evictions(&self.own.profile.name, body.get()) {
                    // After this number of hops, the override is not forwarded to other members.
                    let hops = limits::HOPS - 1;
                    (self.overrides).on_override_received(now, &eviction, hops, &mut self.out);
                }
                self.counters.non_member_messages += 1;
            }
            (ArchivedBody::Replica(_), None) => self.counters.non_member_messages += 1,
        }
    }

    /// Dispatches a replication message from the live member `peer` to ownership, queries, holdings
    /// or the replicator.
    fn dispatch_replica_message(&mut self, now: Time, peer: Peer, body: &ArchivedReplica) {
        let node = peer.actor.node;
        match body {
            ArchivedReplica::SecondOpinionRequest { questions } => {
                let questions = rkyv::deserialize::<Vec<ProbeRequest>, Failure>(questions);
                self.with_ownership(now, |ownership, ctx| {
                    for question in questions.unwrap_or_default() {
                        ownership.on_vote_request(ctx, peer.actor, question);
                    }
                });
            }
            ArchivedReplica::Opinion { opinions } => {
                let opinions = rkyv::deserialize::<Vec<Opinion>, Failure>(opinions);
                self.with_ownership(now, |ownership, ctx| {
                    for opinion in opinions.unwrap_or_default() {
                        ownership.on_vote_received(ctx, node, opinion);
                    }
                });
            }
            ArchivedReplica::Query { question } => {
                if let Ok(question) = rkyv::deserialize::<ProbeRequest, Failure>(question) {
                    let check = question.check;
                    let able = self.prober_healthy && self.ownership.checks().can_probe(check);
                    if let Some(id) = self
                        .queries
                        .on_request_received(now, peer.actor, question, able)
                    {
                        let tag = ProbePurpose::Query.tag(id);
                        self.out.push_back(Output::ProbeOnce { check, tag });
                    }
                }
            }
            ArchivedReplica::QueryResponse {
                query,
                check,
                summary,
            } => {
                let check = rkyv::deserialize::<CheckId, Failure>(check);
                let summary = rkyv::deserialize::<ProbeSummary, Failure>(summary);
                if let (Ok(check), Ok(summary)) = (check, summary) {
                    self.queries
                        .on_reply_received(node, query.to_native(), check, summary);
                }
            }
            ArchivedReplica::SetRequest { set, from, sums } => {
                let most = limits::prefixes_per_part(self.config.datagram_bytes);
                let sums: Vec<u64> = sums.iter().map(|sum| sum.to_native()).collect();
                let (set, from) = (set.to_native(), from.to_native());
                let holdings = self.ownership.holdings_mut();
                holdings.on_set_request(now, node, set, from, &sums, most);
            }
            ArchivedReplica::SetPart {
                set,
                from,
                last,
                differ,
                prefixes,
            } => {
                let prefixes: Vec<u64> = prefixes.iter().map(|prefix| prefix.to_native()).collect();
                let (set, from) = (set.to_native(), from.to_native());
                let (last, differ) = (last.to_native(), differ.to_native());
                let holdings = self.ownership.holdings_mut();
                holdings.on_set_reply(now, set, from, last, differ, &prefixes);
                self.with_ownership(now, Ownership::apply_holdings_changes);
            }
            body => self
                .replicator
                .handle_datagram(now, peer, body, &mut self.replica_out),
        }
    }

    /// Handles a datagram of the type [`PacketType::Batch`].
    fn handle_batch_datagram(&mut self, now: Time, from: SocketAddr, bytes: &mut [u8]) {
        let opened = self
            .transport
            .open_datagram::<BatchPacket>(now, from, bytes, &mut self.out);
        if let Some(archived) = opened
            && self.accept_member_packet(Actor::from(&archived.from), from)
            && let Ok(packet) = rkyv::deserialize::<BatchPacket, Failure>(archived)
        {
            (self.swim).handle_broadcast_digests(now, &packet.digests, &mut self.swim_out);
            (self.replicator).handle_batch(now, packet, &mut self.replica_out);
        }
    }

    /// Handles a frame that arrived on the TCP connection `conn`, or the closing of that
    /// connection.
    fn handle_bulk_event(&mut self, now: Time, conn: ConnId, event: BulkEvent<'_>) {
        let bytes = match event {
            BulkEvent::Frame(bytes) => bytes,
            BulkEvent::Closed => {
                self.replicator
                    .on_bulk_stream_closed(now, conn, &mut self.replica_out);
                return;
            }
        };
        let Some(packet) = self.transport.open_bulk_frame(now, bytes, &mut self.out) else {
            self.replicator
                .reject_bulk_stream(conn, &mut self.replica_out);
            return;
        };
        let sender = Actor::from(&packet.from);
        match (&packet.body, self.find_live_peer(sender)) {
            (ArchivedBody::Replica(body), Some(peer)) => {
                self.replicator.handle_bulk_message(
                    now,
                    conn,
                    peer,
                    body.get(),
                    &mut self.replica_out,
                );
            }
            _ => {
                self.counters.non_member_messages += 1;
                self.replicator
                    .reject_bulk_stream(conn, &mut self.replica_out);
            }
        }
    }

    /// Returns the member and its advertised address if `actor` is the current instance of a live
    /// member. Replies are sent only to that address.
    fn find_live_peer(&self, actor: Actor) -> Option<Peer> {
        let member = self.swim.member(actor.node)?;
        (member.actor == actor && member.state.is_living()).then_some(Peer {
            actor,
            addr: member.addr,
        })
    }
}

/// [Failure reports](crate::reports).
impl Node {
    /// Returns the failure reports that this node has forwarded or acted on.
    #[must_use]
    pub const fn reports(&self) -> &FailureReports {
        &self.reports
    }

    /// Removes and returns a check that this node probes, and that the last datagram of another
    /// member has reported beyond its background.
    pub fn poll_member_report(&mut self) -> Option<CheckId> {
        self.reports.received.pop()
    }

    /// Returns whether the proxies keep reporting `finding` about `check` while its probes pass.
    #[must_use]
    pub fn is_background(&self, now: Time, check: CheckId, finding: Finding) -> bool {
        self.reports.backgrounds.is_known(now, check, finding)
    }

    /// Records that a probe of `check` has failed, so that its current reports are not learned as a background.
    pub fn explain_reports(&mut self, now: Time, check: CheckId) {
        self.reports.backgrounds.explain(now, check);
    }

    /// Records that `check` has become avoided, so that its recent reports count as part of that fault.
    pub fn confirm_reports(&mut self, now: Time, check: CheckId) {
        self.reports.backgrounds.confirm(now, check);
    }

    /// Handles the local proxy's `finding` about an origin of `check`, and returns whether it exceeds the
    /// check's background or the recent reports of that background. Call [`handle`](Self::handle) next.
    pub fn report_finding(&mut self, now: Time, check: CheckId, finding: Finding) -> bool {
        let me = self.own.actor.node;
        let winner = self.published_verdict(check);
        if winner.is_some_and(|shown| shown.verdict == Verdict::Down || shown.frozen) {
            self.reports.counters.failing += 1;
            return false;
        }
        let mut report = CheckReport::new(check, finding);
        let assessment = self.assess_report(now, report);
        report.is_background =
            assessment != Assessment::Unusual && finding.severity != Severity::Uncounted;
        let prober = match winner {
            _ if self.is_probing(check) => Some(me),
            Some(winner) => self.find_living_member(winner.owner).map(|_| winner.owner),
            None => None,
        };
        let capacity = TrafficPacket::capacity::<CheckReport>(self.config.datagram_bytes);
        match (prober, find_urgency(finding.severity, assessment)) {
            (None, _) => self.reports.counters.no_prober += 1,
            (Some(prober), Some(urgency))
                if !self
                    .reports
                    .try_accept_local_report(now, check, urgency, prober) => {}
            (Some(prober), Some(urgency)) if prober == me => {
                self.trigger_probe(now, check, urgency, me)
            }
            (Some(prober), Some(_)) => self.reports.enqueue_for_prober(prober, report, capacity),
            (Some(prober), None) if prober == me => {
                self.probe_after_pause(now, check, assessment, me)
            }
            // If each server has few requests, only the prober can see that the errors surge.
            (Some(prober), None) => {
                let is_severe = assessment.shows_fault() && finding.severity > Severity::Isolated;
                let is_sample = assessment.shows_fault() || assessment.ends_pause();
                if is_severe || is_sample && self.reports.sample_rate.try_acquire(now) {
                    self.reports.enqueue_for_prober(prober, report, capacity);
                }
            }
        }
        assessment.shows_fault()
    }

    fn assess_report(&mut self, now: Time, report: CheckReport) -> Assessment {
        let assessment = self.reports.assess(now, report);
        if self.avoided_checks().contains(&report.check) {
            self.explain_reports(now, report.check);
            self.confirm_reports(now, report.check);
        }
        assessment
    }

    /// Returns the member `node`, if it is alive or suspect.
    fn find_living_member(&self, node: NodeId) -> Option<&Member> {
        self.swim
            .member(node)
            .filter(|member| member.state.is_living())
    }

    /// Handles a datagram of the type [`PacketType::Traffic`].
    fn handle_traffic_datagram(&mut self, now: Time, from: SocketAddr, bytes: &mut [u8]) {
        let opened = self
            .transport
            .open_datagram::<TrafficPacket>(now, from, bytes, &mut self.out);
        let Some(Ok(packet)) = opened.map(rkyv::deserialize::<TrafficPacket, Failure>) else {
            return;
        };
        if !self.accept_member_packet(packet.from, from) {
            return;
        }
        match packet.body {
            Traffic::Reports(reports) => {
                self.handle_member_reports(now, (packet.from.node, from), reports)
            }
            Traffic::Backgrounds(statements) => {
                for statement in statements {
                    self.reports.backgrounds.receive(now, statement);
                }
            }
            Traffic::ProbeRates(partial, total) => {
                let ends_round = packet.from.node > self.own.actor.node;
                if self.probe_rates.receive(now, ends_round, partial, total) {
                    self.pass_probe_rates(now);
                }
            }
        }
    }

    /// Acts on the `reports` of the member `sender`, and replies with the backgrounds that it does not know.
    fn handle_member_reports(
        &mut self,
        now: Time,
        (sender, from): (NodeId, SocketAddr),
        reports: Vec<CheckReport>,
    ) {
        // The driver polls after each input, so one datagram bounds the list.
        self.reports.received.clear();
        let mut unknown = Vec::new();
        for report in reports {
            self.reports.counters.from_members += 1;
            if !self.is_probing(report.check) {
                // Forwarding the report again could make it circulate during a handover.
                self.reports.counters.no_prober += 1;
                continue;
            }
            let assessment = self.assess_report(now, report);
            if assessment.shows_fault() {
                self.reports.received.push(report.check);
            }
            if let Some(urgency) = find_urgency(report.finding.severity, assessment) {
                self.trigger_probe(now, report.check, urgency, sender);
                continue;
            }
            self.probe_after_pause(now, report.check, assessment, sender);
            if !report.is_background {
                unknown.push(report);
            }
        }
        if let Some(first) = unknown.first()
            && self.reports.send_rate.try_acquire(now)
        {
            // The other backgrounds fill the datagram, so that the member need not report each of them.
            let reported = unknown
                .iter()
                .map(|report| KnownBackground::new(report.check, report.finding, 1));
            let others = self
                .reports
                .backgrounds
                .list_established(now, first.check, |check| self.is_probing(check));
            let capacity = TrafficPacket::capacity::<KnownBackground>(self.config.datagram_bytes);
            let statements = reported.chain(others).take(capacity).collect();
            self.send_traffic(now, from, Traffic::Backgrounds(statements));
        }
    }

    /// Sends `body` with the lowest priority, and returns whether the send budget has allowed that.
    fn send_traffic(&mut self, now: Time, to: SocketAddr, body: Traffic) -> bool {
        let packet = TrafficPacket::new(self.own.actor, body);
        self.transport.send_traffic(now, to, &packet, &mut self.out)
    }

    /// Returns whether `sender` is a live member at the address `from`. If not, counts its packet as
    /// dropped.
    fn accept_member_packet(&mut self, sender: Actor, from: SocketAddr) -> bool {
        if (self.evictions).is_sender_blocked(sender.node, from, &self.swim) {
            self.counters.evicted += 1;
            return false;
        }
        let is_member = self
            .find_live_peer(sender)
            .is_some_and(|it| it.addr == from);
        self.counters.non_member_messages += u64::from(!is_member);
        is_member
    }

    /// Probes `check` for a report of its background that ends a pause. An origin with few requests can
    /// show a fault in no other way.
    fn probe_after_pause(
        &mut self,
        now: Time,
        check: CheckId,
        assessment: Assessment,
        reporter: NodeId,
    ) {
        if assessment.ends_pause()
            && let Some(interval) = self.check_meta(check).map(|meta| meta.interval)
            && self.reports.backgrounds.try_end_pause(now, check, interval)
            && self.reports.pause_rate.try_acquire(now)
        {
            self.trigger_probe(now, check, Severity::Isolated, reporter);
        }
    }

    /// Brings the next probe of `check`, which this node probes, forward if no limit applies.
    fn trigger_probe(&mut self, now: Time, check: CheckId, severity: Severity, reporter: NodeId) {
        if !self.ownership.is_passing(check) {
            self.reports.counters.failing += 1;
        } else if self
            .reports
            .try_accept_probe_trigger(now, check, severity, reporter)
        {
            self.with_ownership(now, |ownership, ctx| ownership.expedite_probe(ctx, check));
        }
    }

    /// Updates the failure report history with the probe result in `report`. Call it before the
    /// ownership state machine handles `report`.
    fn record_probe_result(&mut self, now: Time, report: &Report) {
        let ReportKind::Measured { reason, .. } = report.kind else {
            return;
        };
        let passes = [Reason::Passed, Reason::Degraded, Reason::Silent].map(Reason::cause);
        let (check, failed) = (report.check, !passes.contains(&reason));
        if failed {
            self.explain_reports(now, check);
        }
        if self.ownership.is_expedited(now, check) {
            self.reports.record_triggered_probe_result(check, failed);
        } else if !failed {
            self.reports.record_passed_probe(check);
        }
    }

    /// Resets the backoff for proxies' failure reports about each check in `changed` that is Down.
    fn reset_report_backoff(&mut self, changed: &[CheckId]) {
        if self.reports.next_timeout() == Time::NEVER {
            return;
        }
        for &check in changed {
            if self
                .published_verdict(check)
                .is_some_and(|it| it.verdict == Verdict::Down)
            {
                self.reports.reset_backoff(check);
            }
        }
    }

    /// Sends the queued failure reports. Call it after all other pending messages have been sent.
    fn send_reports(&mut self, now: Time) {
        self.reports.remove_expired_series(now);
        while let Some((prober, reports)) = self.reports.take_datagram(now) {
            let count = reports.len() as u64;
            let Some(member) = self.find_living_member(prober) else {
                self.reports.counters.no_prober += count;
                continue;
            };
            let to = member.addr;
            if self.send_traffic(now, to, Traffic::Reports(reports)) {
                self.reports.counters.forwarded += count;
            } else {
                self.reports.counters.limited += count;
            }
        }
    }
}

/// The state of this node's path to the origins.
impl Node {
    /// Returns the state of this node's path to the origins, for IPv4 and for IPv6.
    #[must_use]
    pub const fn path_states(&self) -> [PathState; 2] {
        self.ownership.path_states()
    }

    /// Returns whether the path can be ruled out as the cause of a failure of `check` that ended at
    /// `since`. If no test has started since then, one starts at the next timeout. Packet loss or
    /// a network stall can explain the failure only if it `is_timeout`.
    pub fn clear_failure(&mut self, check: CheckId, since: Time, is_timeout: bool) -> Clearance {
        let symptom = if is_timeout {
            Symptom::Silence
        } else {
            Symptom::Refusal
        };
        let family = self
            .check_meta(check)
            .map_or(0, |meta| family_of(meta.network));
        match self.path_states()[family] {
            PathState::Lossy { .. } if is_timeout => Clearance::Denied,
            _ => self.clear_local_down(since, check, Failures::extend(None, since, symptom), since),
        }
    }

    /// Returns whether the path allows the `failures` of `check` to become a Down on this server, which
    /// was due at `due_at`. If that needs a test, one starts at the next timeout.
    pub fn clear_local_down(
        &mut self,
        now: Time,
        check: CheckId,
        failures: Failures,
        due_at: Time,
    ) -> Clearance {
        // A test can pass between two stalls, so the silence in gossip is the better evidence.
        let silence = self.swim.last_isolation(due_at);
        if failures.is_timeout()
            && silence.is_some_and(|(ended, _)| {
                due_at.saturating_duration_since(ended) < ISOLATION_LINGER
            })
        {
            return Clearance::Denied;
        }
        self.ownership
            .clear_local_down(now, check, failures, due_at)
    }

    /// Starts to collect the evidence that a local Down of `check` will need, without further probes.
    pub fn on_local_failure(&mut self, now: Time, check: CheckId, failures: Failures) {
        self.with_ownership(now, |ownership, ctx| {
            ownership.on_local_failure(ctx, check, failures)
        });
    }

    /// Starts the test of the path and the vote on the failing `check` at the time `at`, when the probe
    /// that can make it Down is running. Any earlier result cancels that.
    pub fn schedule_early_vote(&mut self, now: Time, check: CheckId, at: Time) {
        self.with_ownership(now, |ownership, ctx| {
            ownership.schedule_early_vote(ctx, check, at)
        });
    }

    /// Returns whether the origin of `check` has recently left requests unanswered while the path worked.
    #[must_use]
    pub fn is_known_to_hang(&self, now: Time, check: CheckId) -> bool {
        self.ownership
            .find_check(check)
            .is_some_and(|check| check.is_known_to_hang(now))
    }

    /// Returns the seeded bugs that are enabled on this node.
    #[must_use]
    pub const fn mutations(&self) -> Mutations {
        self.config.mutations
    }

    /// Handles a datagram of the type [`PacketType::Evidence`].
    fn handle_evidence_datagram(&mut self, now: Time, from: SocketAddr, bytes: &mut [u8]) {
        let opened =
            self.transport
                .open_datagram::<EvidencePacket>(now, from, bytes, &mut self.out);
        let Some(packet) = opened else { return };
        let sender = Actor::from(&packet.from);
        if self.accept_member_packet(sender, from)
            && let Ok(counts) = rkyv::deserialize::<[FailureShare; 2], Failure>(&packet.counts)
        {
            self.with_ownership(now, |ownership, ctx| {
                ownership.on_failure_counts(ctx, sender.node, counts);
            });
        }
    }
}

/// Early avoidance.
impl Node {
    /// Requests one probe of `check` from the other member with the given `rank`, which votes Fail if
    /// the probe fails or exceeds `limit`. Returns the request's number, unless there is no such member.
    pub fn request_prompt_vote(
        &mut self,
        check: CheckId,
        limit: Duration,
        rank: usize,
    ) -> Option<u64> {
        self.ownership
            .request_prompt_vote(&self.replicator.store, check, limit, rank)
    }

    /// Removes and returns a reply to [`request_prompt_vote`](Self::request_prompt_vote).
    pub fn poll_prompt_vote(&mut self) -> Option<Opinion> {
        self.ownership.poll_prompt_vote()
    }

    /// Sets whether all members should avoid the origin of `check`, until this node stops probing it.
    /// Returns whether that is a change, after which the caller must poll the outputs.
    pub fn set_avoided(&mut self, now: Time, check: CheckId, is_avoided: bool) -> bool {
        let has_changed =
            self.phase != Phase::Gone && self.ownership.set_avoided(check, is_avoided);
        if has_changed {
            self.refresh_component_inputs(now);
            self.with_ownership(now, |ownership, ctx| ownership.reconcile_check(ctx, check));
            self.process_pending_work(now);
        }
        has_changed
    }

    /// Returns the checks that their owners have flagged as avoided.
    #[must_use]
    pub const fn avoided_checks(&self) -> &BTreeSet<CheckId> {
        &self.ownership.avoided.all
    }

    /// Returns whether no recent test has found a fault in the path, for IPv4 and for IPv6.
    #[must_use]
    pub fn healthy_paths(&self, now: Time) -> [bool; 2] {
        self.ownership.healthy_paths(now)
    }
}

/// The checks that other members may lack, such as those of the addresses
/// that the local proxy has announced.
impl Node {
    /// Sets whether `check` probes an announced address, which any other member may lack. Set it
    /// before adding the check, and clear it after removing the check.
    pub fn set_announced(&mut self, now: Time, check: CheckId, is_announced: bool) {
        self.with_ownership(now, |ownership, ctx| {
            ownership.set_announced(ctx, check, is_announced)
        });
    }

    /// Replaces the announced `checks` whose first probes have priority if they are added.
    pub fn prioritize(&mut self, checks: impl IntoIterator<Item = CheckId>) {
        self.ownership.prioritize(checks);
    }

    /// Sets whether the configuration digest includes `template`, in place of its announced checks.
    pub fn set_announced_template(&mut self, now: Time, template: CheckId, is_included: bool) {
        self.ownership.set_listed(now, template, is_included);
    }

    /// Sets whether the configuration digest includes `check`, which this node has not added.
    pub fn set_listed(&mut self, now: Time, check: CheckId, is_included: bool) {
        self.ownership.set_listed(now, check, is_included);
    }

    /// Returns the number of checks that other members probe and that this node lacks.
    #[must_use]
    pub fn count_foreign_checks(&self) -> usize {
        let store = self.store();
        let actors = store.iter_log_positions().map(|(actor, _)| actor);
        let peers = actors.filter(|&actor| self.find_live_peer(actor).is_some());
        let slots = peers.flat_map(|actor| store.slots_by_actor(actor));
        slots
            .filter(|slot| {
                slot.hold == Hold::Live && self.ownership.find_check(slot.check).is_none()
            })
            .count()
    }

    /// Returns the number of this node's checks that other members can still take over, or `None`
    /// unless it is draining. While no other member is available, all of its checks count.
    #[must_use]
    pub fn count_checks_to_hand_over(&self, now: Time) -> Option<usize> {
        self.ownership
            .count_checks_to_hand_over(now, self.store(), &self.config.ownership)
    }

    /// Returns whether `check` probes an announced address.
    #[must_use]
    pub fn is_announced(&self, check: CheckId) -> bool {
        self.ownership.is_announced(check)
    }

    /// Returns the number of announced checks that this node can probe, and the number that it probes.
    #[must_use]
    pub fn count_announced_checks(&self) -> (usize, usize) {
        self.ownership.count_announced()
    }
}

/// The members whose verdicts cannot reach this node although they answer its pings.
impl Node {
    /// Returns the lasting faults of this node's gossip.
    #[must_use]
    pub fn gossip_faults(&self, now: Time) -> Vec<GossipFault> {
        let fault = |kind, addr, since| GossipFault {
            kind,
            author: None,
            peer: None,
            addr,
            since,
        };
        let mut faults = Vec::new();
        if let Some(reply) = self.swim.unfinished_join(now)
            && now.saturating_duration_since(reply.since) >= TRANSFER_TIMEOUT
        {
            let kind = match reply.is_from_seed {
                true => GossipFaultKind::JoinUnfinished,
                false => GossipFaultKind::JoinFromWrongSource,
            };
            faults.push(fault(kind, reply.from, reply.since));
        }
        for (actor, addr, since) in self.swim.wrong_sources() {
            if now.saturating_duration_since(since) >= SOURCE_GRACE {
                faults.push(GossipFault {
                    author: Some(actor.node),
                    peer: Some(actor.node),
                    ..fault(GossipFaultKind::WrongSource, addr, since)
                });
            }
        }
        // If this node ignores the replies of the last peer, that is the whole explanation.
        let explained = Vec::from_iter(faults.iter().filter_map(|fault| fault.peer));
        if let Some((since, peer)) = self.replicator.progress().ignored_since()
            && !explained.contains(&peer.actor.node)
        {
            faults.push(GossipFault {
                peer: Some(peer.actor.node),
                ..fault(GossipFaultKind::Ignored, peer.addr, since)
            });
            return faults;
        }
        for stall in self.replicator.progress().stalled_logs(now) {
            let kind = match stall.is_tcp {
                true => GossipFaultKind::TransferStalled,
                false => GossipFaultKind::RequestUnanswered,
            };
            let peer = (self.swim.member(stall.source)).or(self.swim.member(stall.author));
            if let Some(peer) = peer.filter(|_| !explained.contains(&stall.author)) {
                faults.push(GossipFault {
                    author: Some(stall.author),
                    peer: Some(peer.actor.node),
                    ..fault(kind, peer.addr, stall.since)
                });
            }
        }
        faults
    }

    /// Returns the number of checks that this node probes only for its own table, because their
    /// owners' verdicts do not reach it.
    #[must_use]
    pub fn private_probe_count(&self) -> usize {
        self.ownership.private_probe_count()
    }

    /// Returns whether this node probes `check` at its interval, for the POP or only for its own table.
    #[must_use]
    pub fn is_scheduled(&self, check: CheckId) -> bool {
        self.is_probing(check) || self.ownership.is_probed_privately(check)
    }

    /// Updates the members whose verdicts do not arrive, if a review is due.
    fn review_connectivity(&mut self, now: Time) {
        let elapsed = now.saturating_duration_since(self.reviewed_at);
        if elapsed < REVIEW_INTERVAL {
            return;
        }
        self.reviewed_at = now;
        // Overload delays every transfer, and further probes would prolong it.
        let is_impaired =
            self.load.is_behind_schedule(now) || self.swim.silence_duration(now) > REVIEW_GAP_MAX;
        let divisor = match self.ownership.is_pop_overloaded(now) {
            _ if is_impaired => TRANSFER_OVERLOAD_FACTOR,
            true => 2,
            false => 1,
        };
        let swim = &self.swim;
        let is_suspect = |node| {
            swim.member(node)
                .is_some_and(|it| it.state == State::Suspect)
        };
        self.replicator
            .review_progress(now, elapsed.min(REVIEW_GAP_MAX) / divisor, is_suspect);
        let mut stalled = BTreeMap::new();
        for fault in self.gossip_faults(now) {
            let probes = self.needs_private_probes(now, fault);
            match fault.kind {
                // This node could not repair the loss of any update.
                GossipFaultKind::Ignored => {
                    stalled.extend(
                        self.swim
                            .living_ids()
                            .iter()
                            .map(|&member| (member, probes)),
                    );
                }
                _ => stalled.extend(fault.author.map(|author| (author, probes))),
            }
        }
        if stalled != *self.ownership.stalled_members() {
            self.with_ownership(now, |ownership, ctx| {
                ownership.set_stalled_members(ctx, stalled)
            });
        }
    }

    /// Returns whether `fault` justifies private probes. If no member's requests are answered, all of them
    /// would probe every check, so silence alone counts only if the other members agree with each other.
    fn needs_private_probes(&self, now: Time, fault: GossipFault) -> bool {
        let has_agreed = |at: Time| {
            at >= fault.since + TRANSFER_TIMEOUT
                && now.saturating_duration_since(at) < AGREEMENT_MEMORY
        };
        matches!(
            fault.kind,
            GossipFaultKind::TransferStalled | GossipFaultKind::WrongSource
        ) || self.swim.living_count() == 1
            || self
                .replicator
                .progress()
                .peers_agreed_at
                .is_some_and(has_agreed)
    }
}

/// Counters for metrics.
impl Node {
    /// Returns the numbers of the first probes of checks without a slot, the first probes after a
    /// handover, the probes as a backup, those as a shadow, and those that a report brought forward.
    #[must_use]
    pub const fn unscheduled_probe_counts(&self) -> [u64; 5] {
        self.ownership.unscheduled_probe_counts()
    }

    /// Returns all counters since the start, each with its metric name and help text.
    #[must_use]
    pub fn counters_with_help(&self) -> Vec<Counter> {
        let withheld = Class::ALL.map(|class| {
            let (value, counter_name) = class.metric_names();
            Counter {
                family: Some(MetricFamily {
                    name: "datagrams_withheld",
                    label: "class",
                    value,
                }),
                ..Counter::new(
                    counter_name,
                    "Gossip datagrams that were not sent because the send rate limit was \
                     reached, by traffic class.",
                    self.transport.budget.withheld[class as usize],
                )
            }
        });
        let own = [
            Counter::new(
                "bulk_frames_deferred",
                "Replication frames over TCP that were delayed because the bandwidth \
                 limit was reached.",
                self.transport.budget.bulk_deferred,
            ),
            Counter::new(
                "late_episodes",
                "Episodes in which this agent's gossip loop ran 50 ms or more behind \
                 schedule, counted at most once per second.",
                self.load.episodes,
            ),
            Counter::new(
                "reports_in_background",
                "Failure reports that did not exceed their origin's usual errors.",
                self.reports.in_background,
            ),
        ];
        (self.transport.counters.iter_counters())
            .chain(self.counters.iter_counters())
            .chain(withheld)
            .chain(own)
            .chain(self.transport.gate.counters().iter_counters())
            .chain(self.swim.counters().iter_counters())
            .chain(self.replicator.counters.iter_counters())
            .chain(self.ownership_counters.iter_counters())
            .chain(self.ownership.holdings().counters.iter_counters())
            .chain(self.overrides.counters.iter_counters())
            .chain(self.reports.counters.iter_counters())
            .collect()
    }

    /// Returns the replication counters since the start.
    #[must_use]
    pub const fn replica_counters(&self) -> ReplicaCounters {
        self.replicator.counters
    }

    /// Returns the number of received frames that used a known key ID but failed authentication.
    #[must_use]
    pub const fn forged_frame_count(&self) -> u64 {
        self.transport.gate.counters().forged
    }

    /// Returns the name and value of each counter since the start.
    #[must_use]
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        let all = self.counters_with_help().into_iter();
        all.map(|counter| (counter.name, counter.count)).collect()
    }
}

/// Returns the profile that a node advertises before it has configured or probed any check.
fn initial_profile(config: &NodeConfig) -> Profile {
    Profile {
        name: config.name.clone(),
        addr: config.addr,
        capacity: config.capacity,
        draining: false,
        prober_healthy: true,
        braked: [false; 2],
        checks: 0,
        keys: config.keys.key_ids(),
        protocol_min: PROTOCOL_MIN,
        protocol_max: PROTOCOL_MAX,
    }
}

/// Returns the epoch for a new agent instance: the greater of `wall_ms` and `persisted + 1`.
/// Ignores `persisted` if it is implausibly far in the future, because another member must have
/// caused that value and peers would reject its successor.
fn initial_epoch(wall_ms: u64, persisted: u64) -> u64 {
    if persisted > wall_ms.saturating_add(limits::EPOCH_AHEAD_MS) {
        return wall_ms;
    }
    wall_ms.max(persisted.saturating_add(1))
}

/// Extracts the properties of `member` that determine whether it can own checks.
fn candidacy_of(member: &Member) -> Candidacy {
    Candidacy {
        actor: member.actor,
        living: member.state.is_living(),
        suspect: member.state == State::Suspect,
        capacity: member.profile.capacity,
        draining: member.profile.draining,
        healthy: member.profile.prober_healthy,
        braked: member.profile.braked,
        checks: member.profile.checks,
    }
}

/// Returns the severity with which a report competes for an early probe, or `None` if it causes none.
const fn find_urgency(severity: Severity, assessment: Assessment) -> Option<Severity> {
    match (severity, assessment) {
        (Severity::Uncounted, _) | (_, Assessment::Unusual) => Some(severity),
        (_, Assessment::Surge) => Some(Severity::Isolated),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use watchfire_wire::Time;

    use super::*;
    use crate::node::NodeConfig;

    #[test]
    fn each_counter_has_a_unique_name_and_help_text() {
        let config = NodeConfig::new("me".into(), ([127, 0, 0, 1], 7_946).into());
        let all = Node::new(config, Time::ZERO).counters_with_help();
        let names: BTreeSet<_> = all.iter().map(|counter| counter.name).collect();
        assert_eq!(names.len(), all.len());
        for Counter { name, help, .. } in all {
            let lower = |c: char| c.is_ascii_lowercase() || c == '_';
            assert!(name.chars().all(lower), "{name}");
            assert!(
                help.ends_with('.') && !help.contains(['`', '[']),
                "{name}: {help}"
            );
        }
    }
}
