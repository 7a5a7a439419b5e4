//! Combines frame authentication, membership, replication and ownership into one state machine.
//!
//! [`Node::handle`] consumes an input, [`Node::poll_output`] returns the resulting outputs, and
//! [`Node::next_timeout`] returns the time of the next timer. After every input, the caller must
//! poll until no output is left. The same inputs and the same seed always produce the same outputs.

mod announced;
mod avoidance;
mod blocked;
mod config;
mod connectivity;
mod counters;
mod dispatch;
mod evict;
mod inbound;
mod load;
mod metrics;
mod outbound;
mod path;
mod probe_rate;
mod reports;
mod retention;
mod startup;
mod transport;

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::message::replica::ProbeSummary;
use watchfire_wire::message::swim::Profile;
use watchfire_wire::message::{PROTOCOL_MAX, PROTOCOL_MIN, Packet, PacketType};
use watchfire_wire::{Actor, CheckId, NodeId, ProbePurpose, Time, Unmeasured};

pub use self::blocked::BlockedMember;
pub use self::config::{NodeConfig, Retention};
pub use self::connectivity::{GossipFault, GossipFaultKind};
pub use self::counters::{NodeCounters, TransportCounters};
pub use self::evict::Evictions;
use self::load::LoadMeter;
use self::retention::Collector;
use self::startup::Startup;
use self::transport::SealedTransport;
use crate::gate::{Gate, Sealing};
use crate::io::{Action, CheckMeta, ConnId, Input, Output, Published, Report, ReportKind};
use crate::limits;
use crate::mutations::Mutation;
use crate::overrides::{
    Decided, DecisionError, DecisionRequest, Overrides, PersistedOverrides, Wall,
};
use crate::ownership::{Ownership, OwnershipCounters, Stretch};
use crate::query::{PopQueries, TooManyQueries};
use crate::replica::{self, Replicator, Store};
use crate::reports::FailureReports;
use crate::rng::Rng;
use crate::swim::{self, Member, Membership, State};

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

impl Node {
    /// Creates a node that starts at `now`. Its first output is [`Action::PersistEpoch`] with the
    /// epoch that it selected.
    #[must_use]
    pub fn new(mut config: NodeConfig, now: Time) -> Self {
        let mut rng = Rng::from_seed(config.rng_seed);
        let wall_ms = config.wall_at_zero_ms.saturating_add(now.as_millis());
        let me = Actor {
            node: NodeId::of_name(&config.name),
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
        let mut kept = core::mem::take(&mut config.overrides);
        if config.mutations.is_enabled(Mutation::OverrideLostAtRestart) {
            kept = PersistedOverrides::default();
        }
        let overrides = Overrides::new(
            &kept,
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
            phase: Phase::Joining(Startup::new(now, config.join_patience)),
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
        request: DecisionRequest,
    ) -> Result<Decided, DecisionError> {
        self.refresh_component_inputs(now);
        self.evictions.validate_request(&request, &self.swim)?;
        let me = self.own.actor;
        let decided = self
            .overrides
            .apply_request(now, me, request, &mut self.out);
        self.run_due_timers(now);
        self.process_pending_work(now);
        decided
    }

    /// Returns this node's copy of the operators' overrides.
    #[must_use]
    pub const fn overrides(&self) -> &Overrides {
        &self.overrides
    }

    /// Passes a new reading of this node's wall clock to the POP clock and to membership.
    fn set_wall_clock(&mut self, wall: Wall) {
        self.overrides.clock_mut().set_own_wall_clock(wall);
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
            .min(self.replicator.next_reply_time())
            .min(if self.ownership.has_vote_messages() {
                self.vote_pace.open_at
            } else {
                Time::NEVER
            })
            .min(if self.replicator.has_frames() {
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
        self.replicator.is_serving_stream(conn)
    }

    /// Records the load of the probe threads: the factor `stretch` by which probe intervals are
    /// lengthened, and when overload last delayed probes or their reports. An overloaded node keeps
    /// its checks and their verdicts.
    pub fn set_probe_load(&mut self, stretch: Stretch, delayed_at: Option<Time>) {
        self.ownership.set_probe_load(stretch, delayed_at);
    }

    /// Returns whether this node has run behind schedule within the last [`limits::LATE_HOLD`].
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
        self.ownership.checks().probed_ids()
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
        self.replicator.store().digest() ^ self.overrides.digest()
    }

    /// Iterates over the actor, latest sequence number and digest of each stored replication log.
    pub fn log_claims(&self) -> impl Iterator<Item = (Actor, u64, u64)> + '_ {
        let store = self.replicator.store();
        store.iter_log_positions().map(|(actor, seq)| {
            let digest = store
                .log_seq_and_digest(actor)
                .map_or(0, |(_, digest)| digest);
            (actor, seq, digest)
        })
    }

    /// Returns this node's copy of the replicated verdict records.
    #[must_use]
    pub const fn store(&self) -> &Store {
        self.replicator.store()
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
