//! The node: gate, membership, replication and ownership as one state machine.
//!
//! [`Node::handle`] takes what happened, [`Node::poll_output`] gives what to do
//! about it, [`Node::next_timeout`] says when to come back with nothing but the
//! time. The same inputs with the same seed give the same outputs. The shell
//! polls until nothing is left after every input.

mod bar;
mod config;
mod counted;
mod counters;
mod decide;
mod evict;
mod joining;
mod load;
mod looking;
mod retention;
mod settle;
mod transport;

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rkyv::rancor::Failure;
use watchfire_wire::message::replica::{ArchivedReplica, Opinion, Question, Sight, Weather};
use watchfire_wire::message::swim::Profile;
use watchfire_wire::message::{ArchivedBody, ArchivedPacket};
use watchfire_wire::{Actor, CheckId, NodeId, Time};

pub use self::bar::Bar;
pub use self::config::{NodeConfig, Retention};
pub use self::counters::{NodeCounters, TransportCounters};
use self::joining::Joining;
use self::load::Load;
use self::retention::Collector;
use self::transport::Transport;
use crate::budget::Budget;
use crate::gate::{Gate, Keys};
use crate::io::{BulkEvent, CheckMeta, ConnId, Input, Output, Published, Report, ReportKind};
use crate::limits;
use crate::look::Looks;
use crate::mutations::Mutation;
use crate::overrides::{Decision, Kept, Overrides, Wall};
use crate::ownership::{Duties, OwnershipCounters, View};
use crate::replica::{self, Peer, Replicator, Store};
use crate::rng::Rng;
use crate::swim::{self, Member, State, Swim};

/// One agent's part of the POP. A clone goes on from here by itself.
#[derive(Clone, Debug)]
pub struct Node {
    config: NodeConfig,
    transport: Transport,
    swim: Swim,
    replicator: Replicator,
    duties: Duties,
    duties_counters: OwnershipCounters,
    looks: Looks,
    overrides: Overrides,
    /// Who was put out of the POP.
    bars: BTreeMap<NodeId, Bar>,
    /// The decision by which this node itself was.
    evicted: Option<Arc<Decision>>,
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
    load: Load,
    /// Members came or went since the others were told who there is.
    peers_changed: bool,
    /// Questions and answers that come before this wait for it.
    next_questions: Time,
    out: VecDeque<Output>,
    swim_out: Vec<swim::Output>,
    replica_out: Vec<replica::Out>,
    counters: NodeCounters,
}

/// How far a node is on its way through life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It has not begun to take part in probing.
    Joining(Joining),
    /// It takes part.
    Ready,
    /// It hands over, until then at the latest.
    HandingOver { until: Time },
    /// It says goodbye.
    Leaving,
    /// It has said it.
    Gone,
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
        let profile = Profile {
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
        };
        let mut swim_config = config.swim.clone();
        swim_config.datagram_bytes = config.datagram_bytes;
        swim_config.mutations = config.mutations;
        let swim = Swim::new(
            swim_config,
            me,
            profile.clone(),
            config.seeds.clone(),
            now,
            rng.split(),
        );
        let replicator = Replicator::new(config.replica.clone(), me, config.mutations, rng.split());
        config.ownership = config.ownership.with_mutations(config.mutations);
        let wall = Wall {
            at_zero_ms: config.wall_at_zero_ms,
            synchronised: config.wall_synchronised,
        };
        let lost = Kept::default();
        let kept = if config.mutations.on(Mutation::OverrideLostAtRestart) {
            &lost
        } else {
            &config.overrides
        };
        let overrides = Overrides::new(
            kept,
            wall,
            config.datagram_bytes,
            config.mutations,
            now,
            Rng::from_seed(config.rng_seed.map(|byte| !byte)),
        );
        let mut node = Self {
            transport: Transport::new(
                Gate::new(config.keys.clone(), rng.split()),
                config.datagram_bytes,
                config.mutations,
                now,
            ),
            swim,
            replicator,
            duties: Duties::new(me),
            duties_counters: OwnershipCounters::default(),
            overrides,
            looks: Looks::numbered_from(me.boot >> 2),
            bars: BTreeMap::new(),
            evicted: None,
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
            phase: Phase::Joining(Joining::new(now, config.join_patience)),
            collector: Collector::new(config.retention.clone(), now),
            own_seq: 0,
            load: Load::default(),
            peers_changed: false,
            next_questions: now,
            out: VecDeque::new(),
            swim_out: Vec::new(),
            replica_out: Vec::new(),
            counters: NodeCounters::default(),
            rng,
            config,
        };
        node.out.push_back(Output::PersistEpoch(me.epoch));
        node.set_wall(wall);
        node.config.overrides = Kept::default();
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
                if let Some(packet) = self.transport.open(now, from, bytes, &mut self.out) {
                    self.datagram(now, from, packet, came);
                }
            }
            Input::Bulk { conn, event } => self.bulk(now, conn, event),
            Input::Checks { add, remove, more } => {
                self.duties.holdings_mut().expect_more(now, more);
                self.with_duties(now, |duties, ctx| duties.change(ctx, add, remove));
            }
            Input::Report(Report {
                kind: ReportKind::Sight { ask, sight },
                ..
            }) => self.looks.probed(ask, sight),
            Input::Report(report) => {
                self.with_duties(now, |duties, ctx| duties.report(ctx, &report));
            }
            Input::ProberHealthy(healthy) => {
                self.prober_healthy = healthy;
                self.present(now);
            }
            Input::Capacity(capacity) => {
                self.config.capacity = capacity;
                self.present(now);
            }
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
            Input::Tick => self.replicator.serve_asked(now, &mut self.replica_out),
        }
        self.pass_time(now);
        self.settle(now);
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
            .min(self.duties.next_timeout())
            .min(self.overrides.next_timeout())
            .min(self.looks.next_timeout())
            .min(self.next_unbar())
            .min(self.collector.next())
            .min(self.next_step())
            .min(self.replicator.next_answer())
            .min(if self.duties.has_questions() {
                self.next_questions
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
    pub const fn keys(&self) -> &Keys {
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
        self.duties.probing()
    }

    /// The checks that this node probes.
    pub fn checks_owned(&self) -> impl Iterator<Item = CheckId> + '_ {
        self.duties.checks().probed()
    }

    /// Does this node probe the check?
    #[must_use]
    pub fn is_probing(&self, check: CheckId) -> bool {
        self.duties.checks().is_probed(check)
    }

    /// What this node knows of a configured check.
    #[must_use]
    pub fn meta(&self, check: CheckId) -> Option<CheckMeta> {
        self.duties.checks().meta(check)
    }

    /// What the table was told of a configured check.
    #[must_use]
    pub fn winner(&self, check: CheckId) -> Option<Published> {
        self.duties.checks().published(check)
    }

    /// The eligible members in the order of their ranks for a configured
    /// check. Costs a score each.
    #[must_use]
    pub fn ranks(&self, check: CheckId) -> Vec<NodeId> {
        (self.duties.checks())
            .ix(check)
            .map(|ix| self.duties.ranks().order(ix))
            .unwrap_or_default()
    }

    /// Digest of the replicated state: words on checks, and operators'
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

    /// What replication has counted.
    #[must_use]
    pub const fn replica_counters(&self) -> replica::ReplicaCounters {
        self.replicator.counters()
    }

    /// The replicated map, to look at.
    #[must_use]
    pub const fn store(&self) -> &Store {
        self.replicator.store()
    }

    /// This node thinks that its own path to the origins is dead.
    #[must_use]
    pub const fn is_blind(&self) -> bool {
        self.duties.is_blind()
    }

    /// For how long this node has held new Downs back, and for how many checks
    /// it does.
    #[must_use]
    pub fn braked(&self, now: Time) -> Option<(Duration, usize)> {
        let lasts = self.duties.brake().held_for(now)?;
        Some((lasts, self.duties.held()))
    }

    /// The gate, membership: for metrics and oracles.
    #[must_use]
    pub const fn swim(&self) -> &Swim {
        &self.swim
    }

    /// The frames that came and what became of them.
    #[must_use]
    pub const fn gate(&self) -> &Gate {
        &self.transport.gate
    }

    /// An authentic datagram of so many bytes came.
    fn datagram(&mut self, now: Time, from: SocketAddr, packet: &ArchivedPacket, came: usize) {
        let sender = Actor::from(&packet.from);
        if self.is_barred(sender.node, from) {
            return self.drop_barred(now, sender.node, from, came);
        }
        let home = self.living_peer(sender);
        if home.is_some_and(|peer| peer.addr == from) {
            self.transport.gate.at_home(from);
        }
        if sender != self.own.actor {
            self.packet(now, from, packet);
        }
    }

    fn packet(&mut self, now: Time, from: SocketAddr, packet: &ArchivedPacket) {
        let sender = Actor::from(&packet.from);
        let rumors = packet.rumors.as_slice();
        match &packet.body {
            ArchivedBody::Swim(body) => {
                self.swim
                    .handle(now, from, sender, body, rumors, &mut self.swim_out);
            }
            ArchivedBody::Overrides(body) => {
                self.hear_overrides(now, from, sender, body.get());
                if self
                    .living_peer(sender)
                    .is_some_and(|peer| peer.addr == from)
                {
                    self.swim
                        .hear(now, from, sender, rumors, &mut self.swim_out);
                }
            }
            ArchivedBody::Replica(body) => {
                // A captured datagram that somebody sends again from elsewhere
                // is none of the member's.
                let known = self.living_peer(sender);
                let Some(peer) = known.filter(|peer| peer.addr == from) else {
                    self.counters.strangers += 1;
                    return;
                };
                self.swim
                    .hear(now, from, sender, rumors, &mut self.swim_out);
                self.take_in(now, peer, body.get());
            }
        }
    }

    /// A living member says something of checks.
    fn take_in(&mut self, now: Time, peer: Peer, body: &ArchivedReplica) {
        let node = peer.actor.node;
        match body {
            ArchivedReplica::Ask { questions } => {
                let questions = rkyv::deserialize::<Vec<Question>, Failure>(questions);
                self.with_duties(now, |duties, ctx| {
                    for question in questions.unwrap_or_default() {
                        duties.asked(ctx, peer.actor, question);
                    }
                });
            }
            ArchivedReplica::Opinion { opinions } => {
                let opinions = rkyv::deserialize::<Vec<Opinion>, Failure>(opinions);
                self.with_duties(now, |duties, ctx| {
                    for opinion in opinions.unwrap_or_default() {
                        duties.opinion(ctx, node, opinion);
                    }
                });
            }
            ArchivedReplica::Look { question } => {
                if let Ok(question) = rkyv::deserialize::<Question, Failure>(question) {
                    self.asked_to_look(now, peer.actor, question);
                }
            }
            ArchivedReplica::Seen { look, check, sight } => {
                let check = rkyv::deserialize::<CheckId, Failure>(check);
                let sight = rkyv::deserialize::<Sight, Failure>(sight);
                if let (Ok(check), Ok(sight)) = (check, sight) {
                    self.looks.seen(node, look.to_native(), check, sight);
                }
            }
            ArchivedReplica::Weather { weather } => {
                let weather = rkyv::deserialize::<[Weather; 2], Failure>(weather);
                if let Ok(weather) = weather {
                    self.with_duties(now, |duties, ctx| {
                        duties.hear_weather(ctx, node, weather);
                    });
                }
            }
            ArchivedReplica::SetAsk { set, from, sums } => {
                let most = limits::prefixes_per_part(self.config.datagram_bytes);
                let sums: Vec<u64> = sums.iter().map(|sum| sum.to_native()).collect();
                let (set, from) = (set.to_native(), from.to_native());
                let holdings = self.duties.holdings_mut();
                holdings.asked(now, node, set, from, &sums, most);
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
                let holdings = self.duties.holdings_mut();
                holdings.answered(now, set, from, last, differ, &prefixes);
                self.with_duties(now, Duties::settle_holdings);
            }
            body => self
                .replicator
                .handle(now, peer, body, &mut self.replica_out),
        }
    }

    fn bulk(&mut self, now: Time, conn: ConnId, event: BulkEvent<'_>) {
        let bytes = match event {
            BulkEvent::Frame(bytes) => bytes,
            BulkEvent::Closed => {
                self.replicator
                    .bulk_closed(now, conn, &mut self.replica_out);
                return;
            }
        };
        let Some(packet) = self.transport.open_bulk(now, bytes, &mut self.out) else {
            self.replicator.refuse_bulk(conn, &mut self.replica_out);
            return;
        };
        let sender = Actor::from(&packet.from);
        match (&packet.body, self.living_peer(sender)) {
            (ArchivedBody::Replica(body), Some(peer)) => {
                self.replicator
                    .handle_bulk(now, conn, peer, body.get(), &mut self.replica_out);
            }
            _ => {
                self.counters.strangers += 1;
                self.replicator.refuse_bulk(conn, &mut self.replica_out);
            }
        }
    }

    /// A living member in its present life, and where it listens. Answers go
    /// there and nowhere else.
    fn living_peer(&self, actor: Actor) -> Option<Peer> {
        let member = self.swim.member(actor.node)?;
        (member.actor == actor && member.state.is_living()).then_some(Peer {
            actor,
            addr: member.addr,
        })
    }

    fn view_of(member: &Member) -> View {
        View {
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
}

/// The epoch of a start: the wall clock, or the one after the last. One that was
/// kept and is implausible is another's doing, and nobody would believe the next.
fn first_epoch(wall_ms: u64, persisted: u64) -> u64 {
    if persisted > wall_ms.saturating_add(limits::EPOCH_AHEAD_MS) {
        return wall_ms;
    }
    wall_ms.max(persisted.saturating_add(1))
}
