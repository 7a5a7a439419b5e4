//! The replication state machine, which sends batches, notifications, pulls and replies.
//!
//! The replicator owns the [`Store`] and exchanges
//! [`Replica`](watchfire_wire::message::replica::Replica) messages. The ownership module decides
//! what to write and when.

use rkyv::Archived;
use rkyv::rancor::Failure;
use watchfire_wire::message::batch::BatchPacket;
use watchfire_wire::message::replica::{ArchivedReplica, Claim, Cover, Floor, Head};
use watchfire_wire::{Actor, NodeId, Time};

use super::batch::Broadcast;
use super::config::{ReplicaConfig, ReplicaCounters};
use super::context::Ctx;
use super::fetch::Fetcher;
use super::output::{Peer, ReplicaOutput};
use super::progress::Progress;
use super::reply::WaitingPull;
use super::rounds::PullRounds;
use super::server::{PullServer, reject_stream};
use super::store::Store;
use crate::budget::Allowance;
use crate::io::ConnId;
use crate::limits;
use crate::mutations::Mutations;
use crate::rng::Rng;

/// Keeps one node's [`Store`] synchronized with the stores of its peers.
#[derive(Clone, Debug)]
pub struct Replicator {
    config: ReplicaConfig,
    mutations: Mutations,
    /// After a local write, call [`on_local_write`](Self::on_local_write) to notify the peers.
    pub(crate) store: Store,
    rng: Rng,
    peers: Vec<Peer>,
    /// The remaining send budget.
    pub(crate) spare: Allowance,
    pub(crate) broadcast: Broadcast,
    /// The head of this node's log when it was last queued for the peers.
    own_head: Head,
    rounds: PullRounds,
    fetcher: Fetcher,
    pub(crate) server: PullServer,
    pub(crate) counters: ReplicaCounters,
}

impl Replicator {
    /// Creates a replicator for the actor `me`, with an empty store and no peers.
    #[must_use]
    pub(crate) fn new(config: ReplicaConfig, me: Actor, mutations: Mutations, rng: Rng) -> Self {
        Self {
            store: Store::new(me, mutations).with_min_foreign_quota(config.min_foreign_quota),
            config,
            mutations,
            rng,
            peers: Vec::new(),
            spare: Allowance::FULL,
            broadcast: Broadcast::default(),
            own_head: Head { actor: me, seq: 0 },
            rounds: PullRounds::new(),
            fetcher: Fetcher::new(),
            server: PullServer::default(),
            counters: ReplicaCounters::default(),
        }
    }

    /// Sets POP time, which numbers the pull rounds, and the greatest term and epoch that are plausible
    /// at that time. Greater values from peers are rejected.
    pub(crate) fn set_pop_time(&mut self, now: Time, pop_ms: u64, term_max: u64, epoch_max: u64) {
        self.rounds.pop_ms = pop_ms;
        self.store.term_max = term_max;
        self.fetcher.set_epoch_max(now, epoch_max);
    }

    /// Returns whether replication from `actor` has been suspended for implausible data, even if
    /// the suspension has ended.
    #[must_use]
    pub(crate) fn was_suspended(&self, actor: Actor) -> bool {
        self.fetcher.suspensions.was_suspended(actor)
    }

    /// Returns whether this node has compared all of its logs with a peer at least once since it
    /// started.
    #[must_use]
    pub(crate) const fn is_synced(&self) -> bool {
        self.fetcher.comparison.synced
    }

    /// Adds `elapsed` to the time for which each known update has been missing.
    pub(crate) fn review_progress(
        &mut self,
        now: Time,
        elapsed: core::time::Duration,
        is_suspect: impl Fn(NodeId) -> bool,
    ) {
        let mut out = Vec::new();
        let (ctx, fetcher, _) = self.split_borrow(now, &mut out);
        fetcher.review_progress(&ctx, elapsed, is_suspect);
    }

    pub(crate) const fn progress(&self) -> &Progress {
        &self.fetcher.progress
    }

    /// Sets the other live members. `peers` must be sorted by node ID and must not include this
    /// node.
    pub(crate) fn set_peers(&mut self, peers: Vec<Peer>) {
        debug_assert!(peers.is_sorted_by_key(|peer| peer.actor.node));
        self.peers = peers;
    }

    /// Returns the number of live members, including this node.
    pub(crate) const fn member_count(&self) -> usize {
        self.peers.len() + 1
    }

    /// Returns whether this node's updates travel in batches.
    pub(crate) fn uses_batches(&mut self, now: Time) -> bool {
        self.split_borrow(now, &mut Vec::new()).0.uses_batches()
    }

    /// Handles a batch or a submission from a live member.
    pub(crate) fn handle_batch(
        &mut self,
        now: Time,
        packet: BatchPacket,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let (mut ctx, fetcher, _) = self.split_borrow(now, out);
        fetcher.on_batch(&mut ctx, packet);
    }

    /// Deletes all logs of `node`, and neither requests nor accepts them until the node is
    /// unblocked.
    pub(crate) fn block_node(&mut self, node: NodeId) {
        self.store.block_node(node);
        self.fetcher.forget_node(node);
    }

    /// Accepts the logs of a previously blocked `node` again.
    pub(crate) fn unblock_node(&mut self, node: NodeId) {
        self.store.floors.unblock_node(node);
    }

    /// Queues the new slots of this node's own log for the peers.
    pub(crate) fn on_local_write(&mut self, now: Time) {
        let Claim { actor, seq, .. } = self.store.claim_for_actor(self.store.local_actor());
        let old = core::mem::replace(&mut self.own_head, Head { actor, seq });
        let above = if old.actor == actor { old.seq } else { 0 };
        self.broadcast.queue_update(now, actor, above);
    }

    /// Returns the time at which `tick` must be called next.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        self.fetcher
            .next_timeout()
            .min(self.broadcast.next_timeout())
            .min(self.rounds.next_timeout())
    }

    /// Runs the timers that are due at `now`, and appends the resulting actions to `out`.
    pub(crate) fn tick(&mut self, now: Time, out: &mut Vec<ReplicaOutput>) {
        let (mut ctx, fetcher, _) = self.split_borrow(now, out);
        fetcher.tick(&mut ctx);
        ctx.send_due_updates();
    }

    /// Appends the update notifications that are due to `out`. Call it after local writes;
    /// [`tick`](Self::tick) also sends them.
    pub(crate) fn send_due_notifications(&mut self, now: Time, out: &mut Vec<ReplicaOutput>) {
        let (mut ctx, ..) = self.split_borrow(now, out);
        ctx.send_due_updates();
    }

    /// Handles the store `digest` of a live `peer`. If it keeps differing from this node's digest,
    /// the two nodes compare their version vectors.
    pub(crate) fn on_peer_digest(&mut self, now: Time, peer: Peer, digest: u64) {
        if digest == self.store.digest() {
            // Batches are not acknowledged, so only this shows that a peer has this node's slots.
            let own = self.store.claim_for_actor(self.store.local_actor());
            self.store.record_own_seq_sent(own.seq);
        }
        let mut out = Vec::new();
        let (ctx, fetcher, _) = self.split_borrow(now, &mut out);
        fetcher.on_peer_digest(&ctx, peer, digest);
    }

    /// Starts a comparison of version vectors with `peer`, unless one is already running.
    pub(crate) fn start_sync(&mut self, now: Time, peer: Peer, out: &mut Vec<ReplicaOutput>) {
        let (mut ctx, fetcher, _) = self.split_borrow(now, out);
        fetcher.start_initial_comparison(&mut ctx, peer);
    }

    /// Replies to up to [`limits::ANSWERS_PER_TURN`] queued pulls; the rest wait for the next call.
    /// Drops a pull if it has expired or the send budget is exhausted.
    pub(crate) fn serve_queued_pulls(&mut self, now: Time, out: &mut Vec<ReplicaOutput>) {
        let (mut ctx, fetcher, server) = self.split_borrow(now, out);
        for _ in 0..limits::ANSWERS_PER_TURN {
            let Some(queued) = server.queued.pop_front() else {
                return;
            };
            if let Some(peer_heads) = server.serve_pull(&mut ctx, queued) {
                fetcher.fetch_peer_heads(&mut ctx, peer_heads);
            }
        }
    }

    /// Handles a replication message that arrived in a datagram from the live member `from`.
    pub(crate) fn handle_datagram(
        &mut self,
        now: Time,
        from: Peer,
        body: &ArchivedReplica,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let (mut ctx, fetcher, server) = self.split_borrow(now, out);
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
                if !are_claims_valid(&claims) {
                    ctx.counters.refused += 1;
                    return;
                }
                fetcher.apply_floors(ctx, &floors);
                let queued = WaitingPull {
                    at: now,
                    from,
                    pull: pull.to_native(),
                    claims,
                    cover: deserialize_cover(cover),
                };
                server.enqueue_pull(ctx, queued);
            }
            ArchivedReplica::Part { .. } => fetcher.on_reply_part(ctx, from, None, body),
            ArchivedReplica::BulkOffer { pull, token } => {
                fetcher.on_bulk_offer(ctx, from, pull.to_native(), token.to_native());
            }
            ArchivedReplica::Notify { heads, .. } => {
                for head in heads.iter() {
                    let head = Head {
                        actor: Actor::from(&head.actor),
                        seq: head.seq.to_native(),
                    };
                    fetcher.queue_missing_update(ctx, head, from.actor.node, true, false);
                }
                fetcher.send_pending_pulls(ctx);
            }
            ArchivedReplica::BulkHello { .. }
            | ArchivedReplica::SetRequest { .. }
            | ArchivedReplica::SetPart { .. }
            | ArchivedReplica::SecondOpinionRequest { .. }
            | ArchivedReplica::Opinion { .. }
            | ArchivedReplica::Query { .. }
            | ArchivedReplica::QueryResponse { .. }
            | ArchivedReplica::Reserved(_) => ctx.counters.refused += 1,
        }
    }

    /// Handles a replication message that arrived on the TCP connection `conn` from the live member
    /// `from`.
    pub(crate) fn handle_bulk_message(
        &mut self,
        now: Time,
        conn: ConnId,
        from: Peer,
        body: &ArchivedReplica,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let (mut ctx, fetcher, server) = self.split_borrow(now, out);
        let ctx = &mut ctx;
        let peer_heads = match body {
            ArchivedReplica::Part { .. } => {
                return fetcher.on_reply_part(ctx, from, Some(conn), body);
            }
            ArchivedReplica::BulkHello { pull, token } => {
                server.redeem_bulk_offer(ctx, conn, from, pull.to_native(), token.to_native())
            }
            ArchivedReplica::Pull {
                pull,
                claims,
                cover,
                ..
            } => {
                let claims = rkyv::deserialize::<Vec<Claim>, Failure>(claims);
                let Some(claims) = claims.ok().filter(|claims| are_claims_valid(claims)) else {
                    return reject_stream(ctx.counters, conn, ctx.out);
                };
                ctx.counters.answers += 1;
                server.serve_pull_on_stream(
                    ctx,
                    conn,
                    from,
                    pull.to_native(),
                    (&claims, deserialize_cover(cover)),
                )
            }
            _ => return reject_stream(ctx.counters, conn, ctx.out),
        };
        if let Some(peer_heads) = peer_heads {
            fetcher.fetch_peer_heads(ctx, peer_heads);
        }
    }

    /// Closes the TCP connection `conn` and counts it as rejected.
    pub(crate) fn reject_bulk_stream(&mut self, conn: ConnId, out: &mut Vec<ReplicaOutput>) {
        reject_stream(&mut self.counters, conn, out);
    }

    /// Handles the closing of the TCP connection `conn`: drops its queued frames and fails the pull
    /// that used it.
    pub(crate) fn on_bulk_stream_closed(
        &mut self,
        now: Time,
        conn: ConnId,
        out: &mut Vec<ReplicaOutput>,
    ) {
        let (mut ctx, fetcher, server) = self.split_borrow(now, out);
        server.streams.remove(conn);
        fetcher.on_connection_closed(&mut ctx, conn);
    }

    /// Borrows the shared context, the requesting side and the serving side of replication
    /// separately.
    const fn split_borrow<'a>(
        &'a mut self,
        now: Time,
        out: &'a mut Vec<ReplicaOutput>,
    ) -> (Ctx<'a>, &'a mut Fetcher, &'a mut PullServer) {
        let ctx = Ctx {
            now,
            config: &self.config,
            mutations: self.mutations,
            peers: self.peers.as_slice(),
            store: &mut self.store,
            broadcast: &mut self.broadcast,
            rounds: &mut self.rounds,
            rng: &mut self.rng,
            spare: &mut self.spare,
            counters: &mut self.counters,
            out,
        };
        (ctx, &mut self.fetcher, &mut self.server)
    }
}

fn deserialize_cover(cover: &Archived<Option<Cover>>) -> Option<Cover> {
    rkyv::deserialize::<Option<Cover>, Failure>(cover).ok()?
}

/// Returns whether `claims` is sorted by actor and has at most [`limits::LOGS`] entries.
fn are_claims_valid(claims: &[Claim]) -> bool {
    claims.is_sorted_by_key(|claim| claim.actor) && claims.len() <= limits::LOGS
}
