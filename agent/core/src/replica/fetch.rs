//! Requests the updates that this node lacks from its peers, and applies the replies.

use core::time::Duration;

use rkyv::rancor::Failure;
use smallvec::SmallVec;
use watchfire_wire::message::batch::BatchPacket;
use watchfire_wire::message::replica::{
    ArchivedReplica, Claim, Cover, Delta, Floor, Head, Replica,
};
use watchfire_wire::{Actor, NodeId, Time};

use super::compare::Comparison;
use super::context::Ctx;
use super::delta::MIN_ACTOR;
use super::output::{Peer, ReplicaOutput};
use super::progress::{LogState, Progress};
use super::pulls::{MissingUpdate, Pull, Pulls, ReplyProgress};
use super::server::PeerHeads;
use super::suspension::Suspensions;
use super::{Applied, MAX_ACTOR, next_actor};
use crate::budget::Class;
use crate::io::{ConnId, Event, Implausible};
use crate::limits;
use crate::mutations::Mutation;
use crate::rtt::RttEstimator;

/// The requesting side of replication, which tracks missing updates and the pulls that fetch them.
#[derive(Clone, Debug)]
pub(super) struct Fetcher {
    pulls: Pulls,
    pub(super) comparison: Comparison,
    pub(super) progress: Progress,
    /// The actors whose logs are not requested because they contained implausible slots.
    pub(super) suspensions: Suspensions,
    /// The greatest value that a peer may currently announce as a node's minimum accepted epoch.
    epoch_max: u64,
    /// The time at which to retry the pulls that the send budget has withheld.
    retry_at: Time,
    /// The time since which a slowdown has delayed the next pulls.
    delayed_since: Option<Time>,
    last_conn: u64,
    /// The measured time from sending a pull to receiving its complete reply.
    answer_time: RttEstimator,
}

impl Fetcher {
    pub(super) fn new() -> Self {
        Self {
            pulls: Pulls::default(),
            comparison: Comparison::default(),
            progress: Progress::default(),
            suspensions: Suspensions::default(),
            epoch_max: crate::swim::limits::EPOCH_MAX,
            retry_at: Time::NEVER,
            delayed_since: None,
            last_conn: 0,
            answer_time: RttEstimator::default(),
        }
    }

    /// Sets the greatest value that a peer may announce as a node's minimum accepted epoch, and
    /// passes `now` to the suspension timers.
    pub(super) fn set_epoch_max(&mut self, now: Time, epoch_max: u64) {
        self.suspensions.now = now;
        self.epoch_max = epoch_max.min(crate::swim::limits::EPOCH_MAX);
    }

    pub(super) fn next_timeout(&self) -> Time {
        (self.pulls.next_timeout()).min(self.comparison.next_timeout().min(self.retry_at))
    }

    /// Discards the missing updates and the suspensions of `node`, which was removed from the POP.
    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.pulls.wanted.retain(|actor, _| actor.node != node);
        self.suspensions.remove_node(node);
    }

    /// Handles timed-out pulls, and starts the retries, rounds, batches and comparisons that are
    /// due.
    pub(super) fn tick(&mut self, ctx: &mut Ctx<'_>) {
        let open = self.pulls.open.iter();
        let late = open.filter(|(_, pull)| {
            let is_orphan =
                pull.is_round && ctx.find_live_peer(pull.peer.actor.node) != Some(pull.peer);
            pull.deadline <= ctx.now || is_orphan
        });
        for id in late.map(|(&id, _)| id).collect::<Vec<u64>>() {
            self.on_pull_timeout(ctx, id);
        }
        self.pulls
            .retransmit_before_deadline(ctx, self.answer_time.smoothed_rtt());
        if ctx.rounds.next_timeout() <= ctx.now {
            self.start_pull_round(ctx);
            self.send_pending_pulls(ctx);
        }
        if self.retry_at <= ctx.now {
            self.send_pending_pulls(ctx);
        }
        if let Some(peer) = self.comparison.take_due_peer(ctx) {
            self.start_comparison(ctx, peer);
        }
    }

    /// Handles the store `digest` of a live `peer`. See [`Comparison::on_peer_digest`].
    pub(super) fn on_peer_digest(&mut self, ctx: &Ctx<'_>, peer: Peer, digest: u64) {
        if digest == ctx.store.digest() {
            self.progress.on_caught_up_with(peer.actor.node, |_| true);
            self.progress.on_reply(peer.actor.node, false);
        } else {
            (self.progress).on_other_digest(ctx.now, peer.actor.node, digest);
        }
        // A suspended peer's digest differs for as long as its log is rejected, so ignore it.
        if !self.suspensions.is_suspended(peer.actor) {
            self.comparison.on_peer_digest(ctx, peer, digest);
        }
    }

    /// Adds `elapsed` to the time for which updates have been missing. See [`Progress::review`].
    pub(super) fn review_progress(
        &mut self,
        ctx: &Ctx<'_>,
        elapsed: Duration,
        is_suspect: impl Fn(NodeId) -> bool,
    ) {
        let state_of = |actor: Actor| {
            let is_live = ctx
                .find_live_peer(actor.node)
                .is_some_and(|peer| peer.actor == actor);
            if !is_live || self.suspensions.is_suspended(actor) {
                return LogState::Unwanted;
            }
            let claim = ctx.store.claim_for_actor(actor).seq;
            let is_arriving = |pull: &Pull| pull.is_receiving(ctx) && pull.requests_log_of(actor);
            if is_suspect(actor.node) || self.pulls.open.values().any(is_arriving) {
                LogState::Excused { claim }
            } else {
                LogState::Waiting { claim }
            }
        };
        self.progress
            .review(ctx.now, elapsed, !ctx.peers.is_empty(), state_of);
    }

    /// Starts the initial comparison with `peer`, which a joining node awaits before it probes. If
    /// a pull over UDP remains unanswered, also starts rounds over TCP, because peers may have no
    /// send budget left when many nodes join at once.
    pub(super) fn start_initial_comparison(&mut self, ctx: &mut Ctx<'_>, peer: Peer) {
        let is_unanswered = |pull: &Pull| {
            pull.conn.is_none()
                && ctx.now.saturating_duration_since(pull.sent) >= limits::ROUND_TIMEOUT
        };
        if self.pulls.open.values().any(is_unanswered) {
            ctx.rounds.on_mass_event(ctx.now, ctx.peers.len());
        }
        self.start_comparison(ctx, peer);
    }

    /// Starts a comparison of version vectors with `peer`, unless one is already running.
    fn start_comparison(&mut self, ctx: &mut Ctx<'_>, peer: Peer) {
        if let Some(class) = self.comparison.try_start(ctx) {
            self.send_comparison_pull(ctx, peer, MIN_ACTOR, class);
        }
    }

    fn send_comparison_pull(&mut self, ctx: &mut Ctx<'_>, peer: Peer, first: Actor, class: Class) {
        let most = limits::claims_per_pull(ctx.config.datagram_bytes);
        let (claims, cover) = self.build_claims(ctx, first, most);
        let pull = self.send_pull(ctx, peer, claims, Some(cover), class);
        self.comparison.running = Some((peer, pull));
    }

    fn build_claims(&self, ctx: &Ctx<'_>, first: Actor, most: usize) -> (Vec<Claim>, Cover) {
        let most = most.saturating_sub(self.suspensions.reserved_claim_count());
        let (mut claims, cover) = ctx.store.claims_starting_at(first, most);
        self.suspensions
            .add_claims_for_suspended(&mut claims, cover);
        (claims, cover)
    }

    /// Applies `floors` (minimum accepted epochs) received from a peer. Requests a new epoch if
    /// this node's own epoch is below its floor.
    pub(super) fn apply_floors(&self, ctx: &mut Ctx<'_>, floors: &[Floor]) {
        for floor in floors {
            let known = &mut ctx.store.floors;
            // A floor above `epoch_max` would lock the node's name out permanently.
            if known.is_blocked(floor.node) || floor.epoch > self.epoch_max {
                continue;
            }
            if floor.epoch > known.min_epoch(floor.node).unwrap_or(0) {
                if known.len() >= limits::FLOORS {
                    known.remove_lowest_floor();
                }
                ctx.store.raise_floor(floor.node, floor.epoch);
            }
            // A known floor counts too. This node raises its own floor when it collects the log of
            // another instance with its name and epoch.
            let me = ctx.store.local_actor();
            if floor.node == me.node && floor.epoch > me.epoch {
                ctx.out.push(ReplicaOutput::EpochNeeded(floor.epoch));
            }
        }
    }

    /// Fetches the logs in which the sender of a pull is ahead of this node, or has the
    /// authoritative copy.
    pub(super) fn fetch_peer_heads(&mut self, ctx: &mut Ctx<'_>, peer_heads: PeerHeads) {
        for head in peer_heads.heads {
            self.queue_missing_update(ctx, head, peer_heads.by, false, false);
        }
        for head in peer_heads.repairs {
            self.queue_missing_update(ctx, head, peer_heads.by, false, true);
        }
        self.send_pending_pulls(ctx);
    }

    /// Records that `source` has a log up to `head`, and queues a fetch if this node lacks part of
    /// it. If `relays` is set, this node passes it on. If `repair` is set, the log is fetched even at
    /// an equal sequence number.
    pub(super) fn queue_missing_update(
        &mut self,
        ctx: &mut Ctx<'_>,
        head: Head,
        source: NodeId,
        relays: bool,
        repair: bool,
    ) {
        let Head { actor, seq } = head;
        let claim = ctx.store.log_seq_and_digest(actor);
        if actor == ctx.store.local_actor() {
            if claim.is_none_or(|(own, _)| seq > own) {
                ctx.request_higher_epoch();
            }
            return;
        }
        let floors = ctx.store.floors();
        let refused = floors.is_below_floor(actor) || floors.is_blocked(actor.node);
        let held = claim.is_some_and(|(own, _)| own >= seq);
        if refused || (held && !repair) || self.suspensions.is_suspended(actor) {
            return;
        }
        if !held {
            let (claim, _) = claim.unwrap_or_default();
            self.progress
                .on_missing_update(ctx.now, head, source, claim);
        }
        if let Some(want) = self.pulls.wanted.get_mut(&actor) {
            want.seq = want.seq.max(seq);
            want.relays |= relays;
            want.repair |= repair;
            want.add_source(source);
        } else if self.pulls.wanted.len() < limits::WANTED {
            let want = MissingUpdate {
                seq,
                relays,
                repair,
                sources: SmallVec::from([source]),
                failures: 0,
                pull_id: None,
            };
            self.pulls.wanted.insert(actor, want);
        }
    }

    /// Sends pulls for the missing updates that no pull covers yet, within the concurrency limits
    /// and the send budget. Updates that must wait are batched into a later pull. During a mass
    /// event, leaves all updates to the rounds.
    pub(super) fn send_pending_pulls(&mut self, ctx: &mut Ctx<'_>) {
        self.retry_at = Time::NEVER;
        let delayed_since = self.delayed_since.take().unwrap_or(ctx.now);
        if self.pulls.wanted.is_empty() {
            return;
        }
        let slowdown = ctx.broadcast.slowdown;
        let is_budget_low = ctx.budget_level_tenths() < limits::STREAM_TENTHS;
        if self.pulls.wanted.len() > limits::MASS_HEADS * slowdown.0 as usize
            || is_budget_low && !ctx.are_batches_flowing() && !slowdown.is_active()
        {
            ctx.rounds.on_mass_event(ctx.now, ctx.peers.len());
        }
        if ctx.is_mass_event() {
            return self.pulls.wanted.clear();
        }
        if ctx.now < delayed_since + slowdown.repair_delay() {
            self.delayed_since = Some(delayed_since);
            self.retry_at = delayed_since + slowdown.repair_delay();
            return;
        }
        if !ctx.spare.allows(Class::Pull) {
            self.retry_at = ctx.now + ctx.config.mass_spacing;
        }
        let most_open = if ctx.budget_used_tenths() > 1 {
            2
        } else {
            limits::PULLS
        };
        while self.pulls.in_flight_count() < most_open && ctx.spare.allows(Class::Pull) {
            let Some((peer, actors)) = self.pulls.select_next_pull(ctx) else {
                return;
            };
            let claims = actors.iter().map(|&actor| ctx.store.claim_for_actor(actor));
            let claims = claims.collect();
            let id = self.send_pull(ctx, peer, claims, None, Class::Pull);
            for actor in actors {
                if let Some(want) = self.pulls.wanted.get_mut(&actor) {
                    want.pull_id = Some(id);
                }
            }
        }
    }

    /// Starts a pull round: requests all missing updates from this round's peer over TCP, which
    /// uses neither side's datagram budget.
    fn start_pull_round(&mut self, ctx: &mut Ctx<'_>) {
        if self.pulls.should_delay_round(ctx.now) {
            return ctx
                .rounds
                .postpone_next_round(ctx.now + ctx.config.batch_interval);
        }
        let Some(peer) = ctx
            .rounds
            .start_round(ctx.now, ctx.store.local_actor().node, ctx.peers)
        else {
            return;
        };
        let (claims, cover) = self.build_claims(ctx, MIN_ACTOR, limits::LOGS);
        // Space the rounds so that requests use at most a sixteenth of the TCP bandwidth limit.
        let bytes = size_of_val(claims.as_slice()) as u64;
        let paid_in = Duration::from_millis(16_000 * bytes / limits::BULK_BYTES_PER_SECOND);
        let gap = paid_in.max(ctx.broadcast.slowdown.repair_delay());
        ctx.rounds.postpone_next_round(ctx.now + gap);
        let (id, cover) = (ctx.rng.next_u64(), Some(cover));
        let conn = allocate_conn_id(&mut self.last_conn);
        let deadline = ctx.now + ctx.config.bulk_timeout;
        let mut pull = Pull::new(peer, claims, cover, Class::Pull, ctx.now, deadline);
        pull.conn = Some(conn);
        pull.is_round = true;
        ctx.counters.pulls += 1;
        ctx.out.push(ReplicaOutput::BulkConnect {
            conn,
            to: peer.addr,
            hello: Replica::Pull {
                pull: id,
                claims: pull.claims.clone(),
                cover,
                floors: Vec::new(),
            },
        });
        self.pulls.open.insert(id, pull);
    }

    fn send_pull(
        &mut self,
        ctx: &mut Ctx<'_>,
        peer: Peer,
        claims: Vec<Claim>,
        cover: Option<Cover>,
        class: Class,
    ) -> u64 {
        let id = ctx.rng.next_u64();
        let deadline = ctx.now + self.pull_timeout(ctx);
        let mut pull = Pull::new(peer, claims, cover, class, ctx.now, deadline);
        pull.send_datagram(ctx, id, self.answer_time.smoothed_rtt());
        self.progress.on_pull_sent(ctx.now, peer);
        self.pulls.open.insert(id, pull);
        id
    }

    /// Returns the timeout for a pull's reply: four times the mean reply time, within the
    /// configured bounds.
    fn pull_timeout(&self, ctx: &Ctx<'_>) -> Duration {
        if ctx.mutations.is_enabled(Mutation::LateAnswersDropped) {
            return Duration::from_millis(25);
        }
        let seen = self.answer_time.smoothed_rtt() * 4;
        seen.clamp(ctx.config.pull_timeout, limits::PULL_WAIT_MAX)
    }

    /// Handles a peer's offer to send the reply to pull `id` over TCP. If the reply is still
    /// needed, connects and presents `token`.
    pub(super) fn on_bulk_offer(&mut self, ctx: &mut Ctx<'_>, from: Peer, id: u64, token: u64) {
        self.progress.on_reply(from.actor.node, false);
        let Some(open) = self.pulls.open.get_mut(&id) else {
            ctx.counters.refused += 1;
            return;
        };
        if open.peer != from || open.conn.is_some() {
            return;
        }
        // Skip a timed-out pull whose logs have since been requested from other peers.
        let wanted = &self.pulls.wanted;
        let needed = open.cover.is_some()
            || open.claims.iter().any(|claim| {
                let want = wanted.get(&claim.actor);
                want.is_some_and(|want| want.pull_id.is_none())
            });
        if open.timed_out && !needed {
            return;
        }
        let conn = allocate_conn_id(&mut self.last_conn);
        self.progress.on_connecting(ctx.now, from.actor.node);
        open.timed_out = false;
        open.conn = Some(conn);
        open.deadline = ctx.now + ctx.config.bulk_timeout;
        ctx.out.push(ReplicaOutput::BulkConnect {
            conn,
            to: from.addr,
            hello: Replica::BulkHello { pull: id, token },
        });
    }

    /// Buffers one part of a reply, and applies the reply once it is complete. `conn` is `None` if
    /// the part arrived in a datagram.
    pub(super) fn on_reply_part(
        &mut self,
        ctx: &mut Ctx<'_>,
        from: Peer,
        conn: Option<ConnId>,
        body: &ArchivedReplica,
    ) {
        let ArchivedReplica::Part {
            pull,
            answer,
            index,
            count,
            deltas,
            floors,
        } = body
        else {
            return;
        };
        let id = pull.to_native();
        self.progress.on_reply(from.actor.node, conn.is_some());
        // Accept a delta only as the reply to a pull that is still open.
        let open = self.pulls.open.get_mut(&id);
        let Some(open) = open.filter(|open| open.peer.actor == from.actor && open.conn == conn)
        else {
            ctx.counters.refused += 1;
            return;
        };
        let Ok(deltas) = rkyv::deserialize::<Vec<Delta>, Failure>(deltas) else {
            return;
        };
        let floors = rkyv::deserialize::<Vec<Floor>, Failure>(floors).unwrap_or_default();
        if !deltas.iter().all(|delta| open.requests_log_of(delta.actor)) {
            ctx.counters.refused += 1;
            return;
        }
        if open.conn.is_some() {
            open.deadline = ctx.now + ctx.config.bulk_timeout;
        }
        let raise = ctx.mutations.is_enabled(Mutation::ClaimPerChunk);
        if raise || ctx.mutations.is_enabled(Mutation::MergePerChunk) {
            for delta in &deltas {
                ctx.store.apply_partial_delta(delta, raise);
            }
        }
        let staged = open.buffer_reply_part(
            answer.to_native(),
            index.to_native(),
            count.to_native(),
            deltas,
            floors,
        );
        self.reject_oversized_logs(ctx, id);
        match staged {
            ReplyProgress::Waiting => {}
            ReplyProgress::Malformed => {
                ctx.counters.refused += 1;
                self.abort_pull(ctx, id);
            }
            ReplyProgress::Complete(deltas, floors) => {
                self.apply_complete_reply(ctx, id, &deltas, &floors)
            }
        }
    }

    /// Handles the timeout of pull `id`. Retries it under the same ID, so that a reply to either
    /// attempt is accepted. After the last attempt, requests the updates from other peers, but
    /// still accepts a late reply.
    fn on_pull_timeout(&mut self, ctx: &mut Ctx<'_>, id: u64) {
        let wait = self.pull_timeout(ctx) * 2;
        let Some(pull) = self.pulls.open.get_mut(&id) else {
            return;
        };
        if pull.conn.is_some() || ctx.mutations.is_enabled(Mutation::LateAnswersDropped) {
            return self.abort_pull(ctx, id);
        }
        let peer = pull.peer;
        let is_alive = ctx.find_live_peer(peer.actor.node) == Some(peer);
        if is_alive && pull.tries < ctx.config.pull_tries && ctx.spare.allows(Class::Pull) {
            pull.tries += 1;
            pull.deadline = ctx.now + wait;
            return pull.send_datagram(ctx, id, self.answer_time.smoothed_rtt());
        }
        self.pulls.mark_timed_out(id);
        self.retry_with_other_peers(ctx, id, peer);
    }

    /// Fails the pull that uses the closed TCP connection `conn`, if there is one.
    pub(super) fn on_connection_closed(&mut self, ctx: &mut Ctx<'_>, conn: ConnId) {
        if let Some(id) = self.pulls.find_pull_by_conn(conn) {
            self.abort_pull(ctx, id);
        }
    }

    /// Abandons pull `id` after a malformed reply or a connection failure, and retries its updates.
    fn abort_pull(&mut self, ctx: &mut Ctx<'_>, id: u64) {
        let Some(pull) = self.pulls.open.remove(&id) else {
            return;
        };
        if let Some(conn) = pull.conn {
            ctx.out.push(ReplicaOutput::BulkClose { conn });
        }
        self.retry_with_other_peers(ctx, id, pull.peer);
    }

    /// Counts pull `id` as failed and requests its updates again, preferably from a source other
    /// than `peer`.
    fn retry_with_other_peers(&mut self, ctx: &mut Ctx<'_>, id: u64, peer: Peer) {
        ctx.counters.pulls_failed += 1;
        let _ = self.comparison.on_pull_finished(id);
        self.pulls.requeue_missing_updates(id, peer.actor.node);
        self.send_pending_pulls(ctx);
    }
}

/// Advances the counter `last` and returns it as the ID of a new outgoing connection.
const fn allocate_conn_id(last: &mut u64) -> ConnId {
    *last = (*last + 1) & !ConnId::ACCEPTED;
    ConnId(*last)
}

/// Applies the deltas that arrive in batches and in complete replies.
impl Fetcher {
    /// Applies a batch or a submission, and pulls what it shows to be missing from its sender.
    pub(in crate::replica) fn on_batch(&mut self, ctx: &mut Ctx<'_>, packet: BatchPacket) {
        // A batch reaches the other members by itself, whereas a submission must be passed on.
        let (source, relays) = (packet.from.node, packet.route.is_none());
        let old_digest = ctx.store.digest();
        for delta in packet.deltas.iter().filter(|delta| !delta.snapshot) {
            let (actor, seq) = (delta.actor, delta.hi);
            let (head, is_accepted) = (Head { actor, seq }, !self.suspensions.is_suspended(actor));
            match is_accepted.then(|| self.apply_received_delta(ctx, delta, relays)) {
                Some(Applied::Gap) => self.queue_missing_update(ctx, head, source, relays, false),
                Some(Applied::Known) if relays && !ctx.broadcast.was_sent(ctx.now, head) => {
                    ctx.broadcast.queue_update(ctx.now, actor, delta.lo)
                }
                _ => {}
            }
        }
        self.comparison
            .on_batch_applied(ctx.now, old_digest, ctx.store.digest());
        for recent in &packet.heads {
            let Some(actor) = ctx.current_actor_of(recent.node) else {
                continue;
            };
            let (seq, is_own) = (recent.seq, actor == ctx.store.local_actor());
            let head = Head { actor, seq };
            ctx.confirm_sent(head);
            if !is_own && ctx.store.claim_for_actor(actor).seq < seq {
                ctx.broadcast.remember_missed_head(ctx.now, head);
                self.queue_missing_update(ctx, head, source, false, false);
            }
        }
        // A batch can overtake an earlier one, which then needs no pull.
        self.pulls.forget_held_updates(ctx.store);
        match packet.route {
            Some(route) => ctx.forward_batch(route, packet),
            None => (packet.digests.into_iter())
                .for_each(|digest| ctx.broadcast.queue_digest(ctx.now, digest)),
        }
        self.send_pending_pulls(ctx);
    }

    /// Suspends each actor for which the reply to pull `id` has more slots than a valid log can
    /// have. Discards those slots immediately, so that they use no memory until the reply is
    /// complete.
    fn reject_oversized_logs(&mut self, ctx: &mut Ctx<'_>, id: u64) {
        let Some(open) = self.pulls.open.get_mut(&id) else {
            return;
        };
        let overlong = open.logs_larger_than(ctx.store.quota.max_slots_per_log());
        if overlong.is_empty() || ctx.mutations.is_enabled(Mutation::ForeignWithoutShare) {
            return;
        }
        open.discard_deltas_of(overlong.iter().map(|&(actor, _)| actor).collect());
        for (actor, hi) in overlong {
            self.suspend_actor(ctx, actor, hi, Implausible::Foreign);
        }
    }

    /// Suspends replication from `actor`, whose delta up to sequence number `hi` was rejected for
    /// the reason `violation`.
    fn suspend_actor(&mut self, ctx: &mut Ctx<'_>, actor: Actor, hi: u64, violation: Implausible) {
        match violation {
            Implausible::Term => ctx.counters.implausible += 1,
            Implausible::Foreign => ctx.counters.foreign += 1,
        }
        if self.suspensions.suspend(ctx.now, actor, hi) {
            let event = Event::Implausible(actor, violation);
            ctx.out.push(ReplicaOutput::Event(event));
        }
    }

    /// Applies the complete reply to pull `id`, and sends any follow-up pulls and notifications.
    fn apply_complete_reply(
        &mut self,
        ctx: &mut Ctx<'_>,
        id: u64,
        deltas: &[Delta],
        floors: &[Floor],
    ) {
        let Some(pull) = self.pulls.open.remove(&id) else {
            return;
        };
        match pull.conn {
            Some(conn) => ctx.out.push(ReplicaOutput::BulkClose { conn }),
            None => self
                .answer_time
                .record_sample(pull.round_trip_sample(ctx.now)),
        }
        ctx.counters.late_answers += u64::from(pull.timed_out);
        self.apply_floors(ctx, floors);
        let slots = deltas.iter().flat_map(|delta| &delta.slots);
        ctx.store.prefetch_slots(slots.map(|slot| slot.check));
        if pull.is_round {
            ctx.rounds.on_reply_received();
            let others = deltas.iter().any(|delta| !pull.has_claim_for(delta.actor));
            self.comparison.on_round_completed(ctx.now, others);
        }
        let before = ctx.counters.slots_taken;
        // If a comparison finds a few updates in an idle POP, other members have missed them too.
        let is_announceable = deltas.len() <= limits::TREE_HEADS && !ctx.are_batches_flowing();
        for delta in deltas {
            let want = self.pulls.wanted.get(&delta.actor);
            let relays = want.map_or(is_announceable && self.comparison.synced, |want| {
                want.relays
            });
            self.apply_received_delta(ctx, delta, relays && !pull.is_round && !ctx.is_mass_event());
        }
        // Slow rounds find many changed logs even without a mass event, and would never end.
        let has_many_logs =
            deltas.len() > limits::TREE_HEADS && !ctx.broadcast.slowdown.is_active();
        if pull.is_round && has_many_logs && ctx.counters.slots_taken > before {
            ctx.rounds.on_mass_event(ctx.now, ctx.peers.len());
        }
        self.pulls.on_reply_applied(id, ctx.store);
        (self.progress)
            .on_caught_up_with(pull.peer.actor.node, |actor| pull.requests_log_of(actor));
        if let Some(peer) = self.comparison.on_pull_finished(id) {
            let next = pull.cover.and_then(|cover| next_actor(cover.last));
            match next.filter(|&next| next < MAX_ACTOR) {
                Some(next) => self.send_comparison_pull(ctx, peer, next, pull.class),
                None => self.comparison.synced = true,
            }
        }
        self.send_pending_pulls(ctx);
        ctx.send_due_updates();
    }

    /// Applies `delta`. If it is new and `relays` is set, also queues it for the peers.
    fn apply_received_delta(&mut self, ctx: &mut Ctx<'_>, delta: &Delta, relays: bool) -> Applied {
        let (actor, hi) = (delta.actor, delta.hi);
        let before = ctx.store.log_seq_and_digest(actor);
        let applied = ctx.store.apply_delta(delta);
        match applied {
            Applied::New => {
                ctx.counters.slots_taken += delta.slots.len() as u64;
                let same_claim = before.is_some_and(|(seq, _)| seq == hi);
                if same_claim && ctx.store.log_seq_and_digest(actor) != before {
                    ctx.counters.repairs += 1;
                    ctx.out.push(ReplicaOutput::Event(Event::Repaired(actor)));
                }
                if relays {
                    (ctx.broadcast).queue_update(ctx.now, actor, before.unwrap_or_default().0);
                }
            }
            Applied::Own(seq) => {
                if before.is_none_or(|(own, _)| seq > own) {
                    ctx.request_higher_epoch();
                }
            }
            Applied::Implausible => self.suspend_actor(ctx, actor, hi, Implausible::Term),
            Applied::Foreign => self.suspend_actor(ctx, actor, hi, Implausible::Foreign),
            Applied::Full => ctx.counters.full += 1,
            Applied::Malformed => ctx.counters.refused += 1,
            Applied::Known | Applied::BelowFloor | Applied::Gap => {}
        }
        applied
    }
}
