//! Keeps one node's map equal to the others': asks, answers, tells.
//!
//! It holds the [`Store`] and speaks [`Replica`](watchfire_wire::message::replica::Replica)
//! bodies; what to write, and when, is decided elsewhere.

use rkyv::Archived;
use rkyv::rancor::Failure;
use watchfire_wire::message::replica::{ArchivedReplica, Claim, Cover, Floor, Head};
use watchfire_wire::{Actor, NodeId, Time};

use super::config::{ReplicaConfig, ReplicaCounters};
use super::context::Ctx;
use super::fetch::Fetcher;
use super::news::Notifier;
use super::output::{Out, Peer};
use super::rounds::PullRounds;
use super::serve::{Frame, WaitingPull};
use super::server::{PullServer, refuse_stream};
use super::store::Store;
use crate::budget::Spare;
use crate::io::ConnId;
use crate::limits;
use crate::mutations::Mutations;
use crate::rng::Rng;

/// Replication of one node.
#[derive(Clone, Debug)]
pub struct Replicator {
    config: ReplicaConfig,
    mutations: Mutations,
    store: Store,
    rng: Rng,
    peers: Vec<Peer>,
    /// What may be sent at this moment.
    spare: Spare,
    news: Notifier,
    rounds: PullRounds,
    fetcher: Fetcher,
    server: PullServer,
    counters: ReplicaCounters,
}

impl Replicator {
    /// Replication of a node that holds nothing yet.
    #[must_use]
    pub fn new(config: ReplicaConfig, me: Actor, mutations: Mutations, rng: Rng) -> Self {
        Self {
            store: Store::new(me, mutations).with_foreign_least(config.foreign_least),
            config,
            mutations,
            rng,
            peers: Vec::new(),
            spare: Spare::FULL,
            news: Notifier::new(),
            rounds: PullRounds::new(),
            fetcher: Fetcher::new(),
            server: PullServer::default(),
            counters: ReplicaCounters::default(),
        }
    }

    /// Terms and epochs beyond these are implausible, until this is said again.
    pub fn set_bounds(&mut self, now: Time, term_max: u64, epoch_max: u64) {
        self.store.set_term_max(term_max);
        self.fetcher.set_epoch_max(now, epoch_max);
    }

    /// POP time, milliseconds, until this is said again.
    pub const fn set_pop_time(&mut self, pop_ms: u64) {
        self.rounds.pop_ms = pop_ms;
    }

    /// This actor was set aside at some time, and may be again.
    #[must_use]
    pub fn was_set_aside(&self, actor: Actor) -> bool {
        self.fetcher.aside().knows(actor)
    }

    /// What may be sent from now on, until this is said again.
    pub const fn set_spare(&mut self, spare: Spare) {
        self.spare = spare;
        self.news.spare = spare;
    }

    /// The map.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// The map, for this node's own writes; [`wrote`](Self::wrote) tells others.
    pub const fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// What was counted.
    #[must_use]
    pub const fn counters(&self) -> ReplicaCounters {
        self.counters
    }

    /// All claims have been compared with some peer since the start.
    #[must_use]
    pub const fn is_synced(&self) -> bool {
        self.fetcher.comparison().is_synced()
    }

    /// Nothing is being pulled, told or compared.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.fetcher.is_idle() && self.news.is_silent() && self.server.next_answer() == Time::NEVER
    }

    /// Sets the living members, this node not among them, in order of node.
    pub fn set_peers(&mut self, peers: Vec<Peer>) {
        debug_assert!(peers.is_sorted_by_key(|peer| peer.actor.node));
        self.news.peers = peers.len();
        self.peers = peers;
    }

    /// Nothing of this node is held or asked for from now on.
    pub fn bar(&mut self, node: NodeId) {
        self.store.bar(node);
        self.fetcher.bar(node);
    }

    /// It may be heard again.
    pub fn unbar(&mut self, node: NodeId) {
        self.store.floors_mut().unbar(node);
    }

    /// This node's own log has grown.
    pub fn wrote(&mut self, now: Time) {
        let me = self.store.me();
        self.news.learn(now, me, 0);
    }

    /// When [`tick`](Self::tick) is due.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        let news = self.news.next_timeout(&self.config);
        self.fetcher
            .next_timeout()
            .min(news)
            .min(self.rounds.next_timeout())
    }

    /// When [`serve_asked`](Self::serve_asked) is due: at the end of the turn in
    /// which a pull came.
    #[must_use]
    pub fn next_answer(&self) -> Time {
        self.server.next_answer()
    }

    /// The next frame that waits to go out on a stream, and whether it is its
    /// stream's last. Streams take turns.
    pub fn next_frame(&mut self) -> Option<Frame> {
        self.server.streams_mut().next_frame()
    }

    /// Frames wait to go out on this stream.
    #[must_use]
    pub fn serves(&self, conn: ConnId) -> bool {
        self.server.streams().serves(conn)
    }

    /// Frames wait to go out on streams.
    #[must_use]
    pub fn has_frames(&self) -> bool {
        self.server.streams().has_frames()
    }

    /// Time has passed.
    pub fn tick(&mut self, now: Time, out: &mut Vec<Out>) {
        let (mut ctx, fetcher, _) = self.begin(now, out);
        fetcher.tick(&mut ctx);
        ctx.flush();
    }

    /// Tells what is due; called by [`tick`](Self::tick) and after writes.
    pub fn flush(&mut self, now: Time, out: &mut Vec<Out>) {
        let (mut ctx, ..) = self.begin(now, out);
        ctx.flush();
    }

    /// A living member's digest. If it differs from ours for a while, all
    /// claims are compared with it.
    pub fn peer_digest(&mut self, now: Time, peer: Peer, digest: u64) {
        let mut out = Vec::new();
        let (ctx, fetcher, _) = self.begin(now, &mut out);
        fetcher.hear_digest(&ctx, peer, digest);
    }

    /// Compares all claims with a peer now, unless a comparison is under way.
    pub fn start_sync(&mut self, now: Time, peer: Peer, out: &mut Vec<Out>) {
        let (mut ctx, fetcher, _) = self.begin(now, out);
        fetcher.compare_first(&mut ctx, peer);
    }

    /// Answers what was asked, as far as there is room and somebody still waits.
    /// At most [`limits::ANSWERS_PER_TURN`]; more wait for the next turn.
    pub fn serve_asked(&mut self, now: Time, out: &mut Vec<Out>) {
        let (mut ctx, fetcher, server) = self.begin(now, out);
        for _ in 0..limits::ANSWERS_PER_TURN {
            let Some(asked) = server.next_asked() else {
                return;
            };
            if let Some(shown) = server.serve(&mut ctx, asked) {
                fetcher.learn(&mut ctx, shown);
                fetcher.pump(&mut ctx);
            }
        }
    }

    /// A replication body arrived from a living member.
    pub fn handle(&mut self, now: Time, from: Peer, body: &ArchivedReplica, out: &mut Vec<Out>) {
        let (mut ctx, fetcher, server) = self.begin(now, out);
        let ctx = &mut ctx;
        match body {
            ArchivedReplica::Pull {
                pull,
                claims,
                cover,
                floors,
            } => {
                let Ok(claims) = rkyv::deserialize::<Vec<Claim>, Failure>(claims) else {
                    return;
                };
                let floors = rkyv::deserialize::<Vec<Floor>, Failure>(floors).unwrap_or_default();
                if !are_in_order(&claims) {
                    ctx.counters.refused += 1;
                    return;
                }
                fetcher.apply_floors(ctx, &floors);
                let asked = WaitingPull {
                    at: now,
                    from,
                    pull: pull.to_native(),
                    claims,
                    cover: cover_of(cover),
                };
                server.note(ctx, asked);
            }
            ArchivedReplica::Part { .. } => fetcher.part(ctx, from, None, body),
            ArchivedReplica::BulkOffer { pull, token } => {
                fetcher.offered(ctx, from, pull.to_native(), token.to_native());
            }
            ArchivedReplica::Notify { heads, hops } => {
                for head in heads.iter() {
                    let head = Head {
                        actor: Actor::from(&head.actor),
                        seq: head.seq.to_native(),
                    };
                    fetcher.want(ctx, head, from.actor.node, *hops, false);
                }
                fetcher.pump(ctx);
            }
            ArchivedReplica::BulkHello { .. }
            | ArchivedReplica::SetAsk { .. }
            | ArchivedReplica::SetPart { .. }
            | ArchivedReplica::Ask { .. }
            | ArchivedReplica::Opinion { .. }
            | ArchivedReplica::Query { .. }
            | ArchivedReplica::QueryResponse { .. }
            | ArchivedReplica::Failures { .. } => ctx.counters.refused += 1,
        }
    }

    /// A body arrived on a bulk stream.
    pub fn handle_bulk(
        &mut self,
        now: Time,
        conn: ConnId,
        from: Peer,
        body: &ArchivedReplica,
        out: &mut Vec<Out>,
    ) {
        let (mut ctx, fetcher, server) = self.begin(now, out);
        let ctx = &mut ctx;
        let shown = match body {
            ArchivedReplica::Part { .. } => return fetcher.part(ctx, from, Some(conn), body),
            ArchivedReplica::BulkHello { pull, token } => {
                server.redeem(ctx, conn, from, pull.to_native(), token.to_native())
            }
            ArchivedReplica::Pull {
                pull,
                claims,
                cover,
                ..
            } => {
                let claims = rkyv::deserialize::<Vec<Claim>, Failure>(claims);
                let Some(claims) = claims.ok().filter(|claims| are_in_order(claims)) else {
                    return refuse_stream(ctx.counters, conn, ctx.out);
                };
                ctx.counters.answers += 1;
                server.serve_stream(
                    ctx,
                    conn,
                    from,
                    pull.to_native(),
                    (&claims, cover_of(cover)),
                )
            }
            _ => return refuse_stream(ctx.counters, conn, ctx.out),
        };
        if let Some(shown) = shown {
            fetcher.learn(ctx, shown);
            fetcher.pump(ctx);
        }
    }

    /// Refuses a bulk stream.
    pub fn refuse_bulk(&mut self, conn: ConnId, out: &mut Vec<Out>) {
        refuse_stream(&mut self.counters, conn, out);
    }

    /// A bulk stream ended.
    pub fn bulk_closed(&mut self, now: Time, conn: ConnId, out: &mut Vec<Out>) {
        let (mut ctx, fetcher, server) = self.begin(now, out);
        server.streams_mut().remove(conn);
        fetcher.closed(&mut ctx, conn);
    }

    /// What a step works with, and the two sides that take it.
    const fn begin<'a>(
        &'a mut self,
        now: Time,
        out: &'a mut Vec<Out>,
    ) -> (Ctx<'a>, &'a mut Fetcher, &'a mut PullServer) {
        let ctx = Ctx {
            now,
            config: &self.config,
            mutations: self.mutations,
            peers: self.peers.as_slice(),
            store: &mut self.store,
            news: &mut self.news,
            rounds: &mut self.rounds,
            rng: &mut self.rng,
            spare: &mut self.spare,
            counters: &mut self.counters,
            out,
        };
        (ctx, &mut self.fetcher, &mut self.server)
    }
}

fn cover_of(cover: &Archived<Option<Cover>>) -> Option<Cover> {
    rkyv::deserialize::<Option<Cover>, Failure>(cover).ok()?
}

fn are_in_order(claims: &[Claim]) -> bool {
    claims.is_sorted_by_key(|claim| claim.actor) && claims.len() <= limits::LOGS
}
