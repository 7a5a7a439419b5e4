//! Serves peers' pulls at the end of each gossip loop iteration, either in datagrams or over TCP.

use std::collections::VecDeque;

use watchfire_wire::message::replica::{Claim, Cover, Head, Replica};
use watchfire_wire::{NodeId, Time};

use super::config::ReplicaCounters;
use super::context::Ctx;
use super::delta::PullReply;
use super::output::{Peer, ReplicaOutput};
use super::reply::{self, Offer, Offers, ServedStreams, WaitingPull};
use crate::budget::Class;
use crate::io::ConnId;
use crate::limits;

/// The serving side of replication, which queues peers' pulls and replies to them.
#[derive(Clone, Debug, Default)]
pub(crate) struct PullServer {
    /// The received pulls, which are answered at the end of a gossip loop iteration.
    pub(super) queued: VecDeque<WaitingPull>,
    offers: Offers,
    /// The replies that are being sent over TCP, one frame at a time.
    pub(crate) streams: ServedStreams,
}

/// The logs that this node should fetch from the sender of a pull, according to its version vector.
#[derive(Debug)]
pub(super) struct PeerHeads {
    pub(super) by: NodeId,
    /// The logs in which the peer is ahead of this node.
    pub(super) heads: Vec<Head>,
    /// The logs that differ at equal sequence numbers, and for which the peer's copy takes
    /// precedence.
    pub(super) repairs: Vec<Head>,
}

impl PeerHeads {
    /// Moves the logs to fetch from the peer `by` out of `answer`. Requests a new epoch if the peer
    /// claims more of this node's log than this node has written.
    fn take_from_reply(ctx: &mut Ctx<'_>, by: Peer, answer: &mut PullReply) -> Self {
        if answer.claims_unwritten_own_slots {
            ctx.request_higher_epoch();
        }
        let repairs = answer.unequal.drain(..).map(|actor| {
            let (seq, _) = ctx.store.log_seq_and_digest(actor).unwrap_or_default();
            Head { actor, seq }
        });
        Self {
            by: by.actor.node,
            repairs: repairs.collect(),
            heads: core::mem::take(&mut answer.behind),
        }
    }
}

impl PullServer {
    /// Returns the arrival time of the oldest queued pull, which is when a reply became due, or
    /// [`Time::NEVER`] if there is none.
    pub(crate) fn next_reply_time(&self) -> Time {
        self.queued.front().map_or(Time::NEVER, |queued| queued.at)
    }

    /// Queues a received pull, unless it is a duplicate. The reply waits until the end of the loop
    /// iteration, because failure detection has priority.
    pub(super) fn enqueue_pull(&mut self, ctx: &mut Ctx<'_>, queued: WaitingPull) {
        let known = |other: &WaitingPull| other.from == queued.from && other.pull == queued.pull;
        if self.queued.iter().any(known) {
            return;
        }
        if self.queued.len() >= limits::PULLS_WAITING {
            self.queued.pop_front();
            ctx.counters.pulls_dropped += 1;
        }
        self.queued.push_back(queued);
    }

    /// Replies to a queued pull, and returns the logs in which its sender is ahead. Drops the pull
    /// and returns `None` if it has expired or the send budget is exhausted.
    pub(super) fn serve_pull(
        &mut self,
        ctx: &mut Ctx<'_>,
        queued: WaitingPull,
    ) -> Option<PeerHeads> {
        let stale = ctx.now.saturating_duration_since(queued.at) >= limits::PULL_STALE;
        if stale || !ctx.spare.allows(Class::Pull) {
            ctx.counters.pulls_dropped += 1;
            return None;
        }
        // Count the slots first, to avoid building a reply that is too large for datagrams.
        let most = max_reply_datagrams(ctx) * limits::slots_per_part(ctx.config.datagram_bytes);
        let store = &ctx.store;
        let request = store.prepare_pull_request(queued.from.actor, &queued.claims, queued.cover);
        let fits = request.count_reply_slots(most) <= most;
        let mut answer = if fits {
            request.build_reply()
        } else {
            request.build_reply_without_deltas()
        };
        let peer_heads = PeerHeads::take_from_reply(ctx, queued.from, &mut answer);
        ctx.counters.answers += 1;
        if !fits || !send_reply_datagrams(ctx, &queued, answer) {
            self.send_bulk_offer(ctx, queued);
        }
        Some(peer_heads)
    }

    /// Sends the requester a token with which it can fetch a large reply over TCP.
    fn send_bulk_offer(&mut self, ctx: &mut Ctx<'_>, queued: WaitingPull) {
        let (pull, token) = (queued.pull, ctx.rng.next_u64());
        ctx.counters.offers += 1;
        let offer = Offer {
            to: queued.from.actor,
            pull,
            token,
            claims: queued.claims,
            cover: queued.cover,
            expires: ctx.now + limits::OFFER_LIFETIME,
        };
        self.offers.insert(ctx.now, offer);
        ctx.spare.force_spend();
        ctx.out.push(ReplicaOutput::Send {
            class: Class::Pull,
            to: queued.from.addr,
            body: Replica::BulkOffer { pull, token },
        });
    }

    /// Serves the offered reply for `token` on the TCP connection `conn`. Closes the connection if
    /// the token is invalid.
    pub(super) fn redeem_bulk_offer(
        &mut self,
        ctx: &mut Ctx<'_>,
        conn: ConnId,
        from: Peer,
        pull: u64,
        token: u64,
    ) -> Option<PeerHeads> {
        let Some(offer) = self.offers.redeem_token(ctx.now, from.actor, pull, token) else {
            reject_stream(ctx.counters, conn, ctx.out);
            return None;
        };
        self.serve_pull_on_stream(ctx, conn, from, pull, (&offer.claims, offer.cover))
    }

    /// Queues the reply to `pull` on the TCP connection `conn`. Closes the connection instead if
    /// [`limits::BULK_SERVED`] replies are already being sent.
    pub(super) fn serve_pull_on_stream(
        &mut self,
        ctx: &mut Ctx<'_>,
        conn: ConnId,
        to: Peer,
        pull: u64,
        (claims, cover): (&[Claim], Option<Cover>),
    ) -> Option<PeerHeads> {
        if self.streams.len() >= limits::BULK_SERVED {
            reject_stream(ctx.counters, conn, ctx.out);
            return None;
        }
        let mut answer = ctx.store.build_pull_reply(to.actor, claims, cover);
        let peer_heads = PeerHeads::take_from_reply(ctx, to, &mut answer);
        ctx.store
            .record_own_seq_sent(answer.last_seq_for(ctx.store.local_actor()));
        let parts = reply::split_reply_into_parts(
            pull,
            ctx.rng.next_u64(),
            answer,
            limits::SLOTS_PER_BULK_FRAME,
            limits::BULK_FRAMES,
        );
        ctx.counters.bulk_served += 1;
        self.streams.queue_reply(conn, parts.unwrap_or_default());
        Some(peer_heads)
    }
}

pub(super) fn reject_stream(
    counters: &mut ReplicaCounters,
    conn: ConnId,
    out: &mut Vec<ReplicaOutput>,
) {
    counters.bulk_refused += 1;
    out.push(ReplicaOutput::BulkClose { conn });
}

/// Sends `answer` in datagrams. Returns `false` and sends nothing if it needs too many.
fn send_reply_datagrams(ctx: &mut Ctx<'_>, queued: &WaitingPull, answer: PullReply) -> bool {
    let own = answer.last_seq_for(ctx.store.local_actor());
    let parts = reply::split_reply_into_parts(
        queued.pull,
        ctx.rng.next_u64(),
        answer,
        limits::slots_per_part(ctx.config.datagram_bytes),
        max_reply_datagrams(ctx),
    );
    let Some(parts) = parts else {
        return false;
    };
    ctx.store.record_own_seq_sent(own);
    for body in parts {
        ctx.spare.force_spend();
        ctx.out.push(ReplicaOutput::Send {
            class: Class::Pull,
            to: queued.from.addr,
            body,
        });
    }
    true
}

/// Returns the maximum number of datagrams for one reply. It never exceeds the send budget, because
/// a reply with a missing part is useless. When the budget is low, the limit drops, because a TCP
/// transfer costs only two datagrams (the pull and the offer).
fn max_reply_datagrams(ctx: &Ctx<'_>) -> usize {
    let most = if ctx.budget_level_tenths() < limits::STREAM_TENTHS {
        limits::PARTS_LOW
    } else {
        ctx.config.max_parts
    };
    most.min(ctx.spare.available_datagrams(Class::Pull))
}
