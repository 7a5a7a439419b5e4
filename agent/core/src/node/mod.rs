//! The node: gate, membership, replication and ownership as one state machine.
//!
//! [`Node::handle`] takes what happened, [`Node::poll_output`] gives what to do
//! about it, [`Node::next_timeout`] says when to come back with nothing but the
//! time. The same inputs with the same seed give the same outputs. The shell
//! polls until nothing is left after every input.

mod arrival;
mod bar;
mod config;
mod counted;
mod counters;
mod courier;
mod evict;
mod joining;
mod load;
mod reports;
mod retention;
mod settle;
mod transport;

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::message::replica::ProbeSummary;
use watchfire_wire::message::reports::PROTOCOL_REPORTS;
use watchfire_wire::message::swim::Profile;
use watchfire_wire::{Actor, CheckId, NodeId, Time, Unmeasured, frame};

pub use self::bar::Bar;
pub use self::config::{NodeConfig, Retention};
pub use self::counters::{NodeCounters, TransportCounters};
pub use self::evict::Evictions;
use self::joining::Startup;
use self::load::LoadMeter;
use self::retention::Collector;
use self::transport::SealedTransport;
use crate::budget::Budget;
use crate::gate::{Gate, Sealing};
use crate::io::{CheckMeta, ConnId, Input, Output, Published, Report, ReportKind};
use crate::limits;
use crate::mutations::Mutation;
use crate::overrides::{Decided, DecisionError, DecisionRequest, KeptOverrides, Overrides, Wall};
use crate::ownership::{Ownership, OwnershipCounters, Stretch};
use crate::query::{PopQueries, TooManyQueries};
use crate::replica::{self, Replicator, Store};
use crate::reports::FailureReports;
use crate::rng::Rng;
use crate::swim::{self, Member, Membership, State};

/// One agent's part of the POP. A clone goes on from here by itself.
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
    /// This node as a member.
    own: Member,
    /// What the shell says of the probe threads.
    prober_healthy: bool,
    draining: bool,
    phase: Phase,
    collector: Collector,
    /// How far this node's own log had grown when others were last told.
    own_seq: u64,
    load: LoadMeter,
    /// Members came or went since the others were told who there is.
    peers_changed: bool,
    /// Questions and answers that come before this wait for it.
    questions_open_at: Time,
    out: VecDeque<Output>,
    swim_out: Vec<swim::Output>,
    replica_out: Vec<replica::Out>,
    counters: NodeCounters,
}

/// How far a node is on its way through life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It has not begun to take part in probing.
    Joining(Startup),
    /// It takes part.
    Ready,
    /// It hands over, until then at the latest.
    HandingOver { until: Time },
    /// It says goodbye.
    Leaving,
    /// It has said it.
    Gone,
}

/// Returns the membership state of a node that starts at `now`.
fn first_membership(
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
        swim.await_seeds();
    }
    swim
}

impl Node {
    /// A node that starts now. It says first which epoch it took.
    #[must_use]
    pub fn new(mut config: NodeConfig, now: Time) -> Self {
        let mut rng = Rng::from_seed(config.rng_seed);
        let wall_ms = config.wall_at_zero_ms.saturating_add(now.as_millis());
        let me = Actor {
            node: NodeId::of_name(&config.name),
            epoch: first_epoch(wall_ms, config.persisted_epoch),
            boot: config.boot,
        };
        let profile = first_profile(&config);
        let swim = first_membership(&config, me, profile.clone(), now, rng.split());
        let replicator = Replicator::new(config.replica.clone(), me, config.mutations, rng.split());
        config.ownership = config.ownership.with_mutations(config.mutations);
        let wall = Wall {
            at_zero_ms: config.wall_at_zero_ms,
            synchronised: config.wall_synchronised,
        };
        let mut kept = core::mem::take(&mut config.overrides);
        if config.mutations.on(Mutation::OverrideLostAtRestart) {
            kept = KeptOverrides::default();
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
            queries: PopQueries::numbered_from(me.boot >> 2),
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
            peers_changed: false,
            questions_open_at: now,
            out: VecDeque::new(),
            swim_out: Vec::new(),
            replica_out: Vec::new(),
            counters: NodeCounters::default(),
            rng,
            config,
        };
        node.out.push_back(Output::PersistEpoch(me.epoch));
        node.set_wall(wall);
        node.present(now);
        node
    }

    /// Takes what happened. Whatever came before it in time has been handled.
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        if self.phase == Phase::Gone {
            return;
        }
        self.prepare(now);
        match input {
            Input::Datagram { from, bytes, age } => {
                self.note_lateness(now, age);
                let came = bytes.len();
                if frame::peek(bytes).is_ok_and(|it| it.protocol == PROTOCOL_REPORTS)
                    && self.config.protocol.1 >= PROTOCOL_REPORTS
                {
                    self.handle_report_datagram(now, from, bytes);
                } else if let Some(packet) = self.transport.open(now, from, bytes, &mut self.out) {
                    self.datagram(now, from, packet, came);
                }
            }
            Input::Bulk { conn, event } => self.bulk(now, conn, event),
            Input::Checks { add, remove, more } => {
                self.ownership.holdings_mut().expect_more(now, more);
                self.with_ownership(now, |ownership, ctx| ownership.change(ctx, add, remove));
            }
            Input::Report(Report {
                kind: ReportKind::Summary { ask, summary },
                ..
            }) => self.queries.probed(ask, summary),
            Input::Report(report) => {
                self.note_probe_result(now, &report);
                self.with_ownership(now, |ownership, ctx| ownership.report(ctx, &report));
            }
            Input::Failures(checks) => {
                for &check in checks {
                    self.handle_local_report(now, check);
                }
            }
            Input::ProberHealthy(healthy) => {
                self.prober_healthy = healthy;
                self.present(now);
            }
            Input::Capacity(capacity) => {
                self.config.capacity = capacity;
                self.present(now);
            }
            Input::Seeds(seeds) => self.swim.set_seeds(now, seeds),
            Input::Keys(keys) => {
                self.transport.gate.set_keys(keys);
                self.present(now);
            }
            Input::Drain(drain) => {
                self.draining = drain;
                self.present(now);
            }
            Input::Leave => self.begin_to_leave(now),
            Input::Wall(wall) => self.set_wall(wall),
            Input::Late(by) => self.note_lateness(now, by),
            Input::Tick => {
                self.replicator.serve_asked(now, &mut self.replica_out);
                if self.ownership.backlog_due() <= now {
                    self.with_ownership(now, Ownership::work_off);
                }
            }
        }
        self.pass_time(now);
        self.settle(now);
    }

    /// An operator decides. What follows comes as outputs, of which
    /// [`Output::KeepOverrides`] has to be on disk before the operator is told.
    ///
    /// # Errors
    /// What cannot be decided; then nothing changed.
    pub fn decide(
        &mut self,
        now: Time,
        request: DecisionRequest,
    ) -> Result<Decided, DecisionError> {
        self.prepare(now);
        self.evictions.may_decide(&request, &self.swim)?;
        let me = self.own.actor;
        let decided = self.overrides.decide(now, me, request, &mut self.out);
        self.pass_time(now);
        self.settle(now);
        decided
    }

    /// Operators' decisions.
    #[must_use]
    pub const fn overrides(&self) -> &Overrides {
        &self.overrides
    }

    /// This node's own wall clock was set, or looked at again.
    fn set_wall(&mut self, wall: Wall) {
        self.overrides.clock_mut().set_own(wall);
        self.swim.set_wall(wall.at_zero_ms, wall.synchronised);
    }

    /// Every living member probes this check once and says what it found, because
    /// a person asks: [`Output::Queried`] brings it all, under the number that is
    /// given here. Call [`handle`](Self::handle) next.
    ///
    /// # Errors
    /// Too many are being looked at; then nothing happens.
    pub fn query(
        &mut self,
        now: Time,
        check: CheckId,
        timeout: Duration,
    ) -> Result<u64, TooManyQueries> {
        let me = self.own.actor.node;
        let others = self.swim.living_ids().iter().copied();
        let (query, ask) = self.queries.begin(now, check, timeout, me, others)?;
        if self.ownership.checks().is_able(check) {
            self.out.push_back(Output::Ask { check, ask });
        } else {
            self.queries
                .probed(ask, ProbeSummary::of(Unmeasured::NotYet.cause()));
        }
        Ok(query)
    }

    /// Whom operators have put out of the POP.
    #[must_use]
    pub const fn evictions(&self) -> &Evictions {
        &self.evictions
    }

    /// What to do next, in order; nothing if all is done.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// What [`poll_output`](Self::poll_output) will give, in order.
    pub fn outputs(&self) -> impl Iterator<Item = &Output> {
        self.out.iter()
    }

    /// When to come back with [`Input::Tick`] if nothing else happens before.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        if self.phase == Phase::Gone {
            return Time::NEVER;
        }
        self.swim
            .next_timeout()
            .min(self.replicator.next_timeout())
            .min(self.ownership.next_timeout())
            .min(self.ownership.backlog_due())
            .min(self.overrides.next_timeout())
            .min(self.queries.next_timeout())
            .min(self.reports.next_timeout())
            .min(self.evictions.next_timeout())
            .min(self.next_step())
            .min(self.replicator.next_answer())
            .min(if self.ownership.has_questions() {
                self.questions_open_at
            } else {
                Time::NEVER
            })
            .min(if self.replicator.has_frames() {
                self.transport.budget.bulk_at()
            } else {
                Time::NEVER
            })
    }

    /// The keys that this node seals and opens with.
    #[must_use]
    pub const fn keys(&self) -> &Sealing {
        self.transport.gate.keys()
    }

    /// What this node may send, and what it gave up.
    #[must_use]
    pub const fn budget(&self) -> &Budget {
        &self.transport.budget
    }

    /// An answer goes out on this stream, now or as soon as the budget allows.
    #[must_use]
    pub fn serves(&self, conn: ConnId) -> bool {
        self.replicator.serves(conn)
    }

    /// Records the load of the probe threads: their current `stretch`, and when overload last
    /// delayed probes or their reports. An overloaded node keeps its checks and their verdicts.
    pub fn set_probe_load(&mut self, stretch: Stretch, delayed_at: Option<Time>) {
        self.ownership.set_probe_load(stretch, delayed_at);
    }

    /// This node is late with its own work, or was a moment ago.
    #[must_use]
    pub fn is_late(&self, now: Time) -> bool {
        self.load.is_late(now)
    }

    /// This node in its present life.
    #[must_use]
    pub const fn actor(&self) -> Actor {
        self.own.actor
    }

    /// This node takes part in probing.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Ready | Phase::HandingOver { .. })
    }

    /// All members that are remembered, this node first.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        core::iter::once(&self.own).chain(self.swim.members())
    }

    /// One member, or this node.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        if node == self.own.actor.node {
            return Some(&self.own);
        }
        self.swim.member(node)
    }

    /// Living members, this node among them.
    #[must_use]
    pub const fn living(&self) -> usize {
        self.swim.living() + 1
    }

    /// How many checks this node probes.
    #[must_use]
    pub const fn checks_probed(&self) -> usize {
        self.ownership.probing()
    }

    /// The checks that this node probes.
    pub fn checks_owned(&self) -> impl Iterator<Item = CheckId> + '_ {
        self.ownership.checks().probed()
    }

    /// Does this node probe the check?
    #[must_use]
    pub fn is_probing(&self, check: CheckId) -> bool {
        self.ownership.checks().is_probed(check)
    }

    /// What this node knows of a configured check.
    #[must_use]
    pub fn meta(&self, check: CheckId) -> Option<CheckMeta> {
        self.ownership.checks().meta(check)
    }

    /// What the table was told of a configured check.
    #[must_use]
    pub fn winner(&self, check: CheckId) -> Option<Published> {
        self.ownership.checks().published(check)
    }

    /// The eligible members in the order of their ranks for a configured
    /// check. Costs a score each.
    #[must_use]
    pub fn ranks(&self, check: CheckId) -> Vec<NodeId> {
        (self.ownership.checks())
            .ix(check)
            .map(|ix| self.ownership.ranks().order(ix))
            .unwrap_or_default()
    }

    /// Returns how close this node is to probing `check`, or `None` if it is not configured.
    #[must_use]
    pub fn proximity(&self, now: Time, check: CheckId) -> Option<crate::io::Proximity> {
        (self.ownership).proximity(now, check, self.store(), &self.config.ownership)
    }

    /// Returns whether all living members configure the same checks.
    #[must_use]
    pub const fn is_configured_alike(&self) -> bool {
        self.ownership.holdings().all_alike()
    }

    /// Digest of the replicated state: slots on checks, and operators'
    /// decisions.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.replicator.store().digest() ^ self.overrides.digest()
    }

    /// All claims: actor, sequence number, digest of what is held of it.
    pub fn claims(&self) -> impl Iterator<Item = (Actor, u64, u64)> + '_ {
        let store = self.replicator.store();
        store.claims().map(|(actor, seq)| {
            let digest = store.claim(actor).map_or(0, |(_, digest)| digest);
            (actor, seq, digest)
        })
    }

    /// The replicated map, to look at.
    #[must_use]
    pub const fn store(&self) -> &Store {
        self.replicator.store()
    }

    /// This node thinks that its own path to the origins is dead.
    #[must_use]
    pub const fn is_blind(&self) -> bool {
        self.ownership.is_blind()
    }

    /// For how long this node has held new Downs back, and for how many checks
    /// it does.
    #[must_use]
    pub fn braked(&self, now: Time) -> Option<(Duration, usize)> {
        let lasts = self.ownership.brake().held_for(now)?;
        Some((lasts, self.ownership.held()))
    }

    /// The gate, membership: for metrics and oracles.
    #[must_use]
    pub const fn swim(&self) -> &Membership {
        &self.swim
    }

    /// The frames that came and what became of them.
    #[must_use]
    pub const fn gate(&self) -> &Gate {
        &self.transport.gate
    }
}

/// What a node says of itself before it has configured or probed anything.
fn first_profile(config: &NodeConfig) -> Profile {
    Profile {
        name: config.name.clone(),
        addr: config.addr,
        capacity: config.capacity,
        draining: false,
        prober_healthy: true,
        braked: [false; 2],
        checks: 0,
        keys: config.keys.ids(),
        protocol_min: config.protocol.0,
        protocol_max: config.protocol.1,
    }
}

/// The epoch of a start: the wall clock, or the one after the last. One that was
/// kept and is implausible is another's doing, and nobody would believe the next.
fn first_epoch(wall_ms: u64, persisted: u64) -> u64 {
    if persisted > wall_ms.saturating_add(limits::EPOCH_AHEAD_MS) {
        return wall_ms;
    }
    wall_ms.max(persisted.saturating_add(1))
}
