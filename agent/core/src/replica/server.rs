//! Answering others' pulls: at the end of a turn, in a few datagrams or on a stream.

use std::collections::VecDeque;

use watchfire_wire::message::replica::{Claim, Cover, Head, Replica};
use watchfire_wire::{NodeId, Time};

use super::config::ReplicaCounters;
use super::context::Ctx;
use super::delta::PullReply;
use super::output::{Out, Peer};
use super::serve::{self, Offer, Offers, ServedStreams, WaitingPull};
use crate::budget::Class;
use crate::io::ConnId;
use crate::limits;

/// What others have asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct PullServer {
    /// Pulls that have come and are answered at the end of a turn.
    asked: VecDeque<WaitingPull>,
    offers: Offers,
    /// Answers that go out on streams, frame by frame.
    streams: ServedStreams,
}

/// What a pull shows of the one who asks.
#[derive(Debug)]
pub(super) struct PeerHeads {
    pub(super) by: NodeId,
    /// It has these, and this node does not.
    pub(super) heads: Vec<Head>,
    /// Its state of these is to be believed, at equal claims.
    pub(super) repairs: Vec<Head>,
}

impl PeerHeads {
    fn of(ctx: &mut Ctx<'_>, by: Peer, answer: &mut PullReply) -> Self {
        if answer.beyond_own {
            ctx.need_epoch();
        }
        let repairs = answer.unequal.drain(..).map(|actor| {
            let (seq, _) = ctx.store.claim(actor).unwrap_or_default();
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
    /// When the next pull is to be answered: at the end of the turn in which it came.
    pub(super) fn next_answer(&self) -> Time {
        self.asked.front().map_or(Time::NEVER, |asked| asked.at)
    }

    pub(super) const fn streams(&self) -> &ServedStreams {
        &self.streams
    }

    pub(super) const fn streams_mut(&mut self) -> &mut ServedStreams {
        &mut self.streams
    }

    /// A pull came. It is answered at the end of the turn, for what keeps
    /// members alive goes first.
    pub(super) fn note(&mut self, ctx: &mut Ctx<'_>, asked: WaitingPull) {
        let known = |other: &WaitingPull| other.from == asked.from && other.pull == asked.pull;
        if self.asked.iter().any(known) {
            return;
        }
        if self.asked.len() >= limits::PULLS_WAITING {
            self.asked.pop_front();
            ctx.counters.pulls_dropped += 1;
        }
        self.asked.push_back(asked);
    }

    /// The pull that has waited for longest.
    pub(super) fn next_asked(&mut self) -> Option<WaitingPull> {
        self.asked.pop_front()
    }

    /// Answers a pull, if there is room and somebody still waits.
    pub(super) fn serve(&mut self, ctx: &mut Ctx<'_>, asked: WaitingPull) -> Option<PeerHeads> {
        let stale = ctx.now.since(asked.at) >= limits::PULL_STALE;
        if stale || !ctx.spare.has(Class::Pull) {
            ctx.counters.pulls_dropped += 1;
            return None;
        }
        // What would take too many datagrams is not built for them.
        let most = most_parts(ctx) * limits::slots_per_part(ctx.config.datagram_bytes);
        let store = &ctx.store;
        let request = store.request(asked.from.actor, &asked.claims, asked.cover);
        let fits = request.slots(most) <= most;
        let mut answer = if fits {
            request.answer()
        } else {
            request.heads()
        };
        let shown = PeerHeads::of(ctx, asked.from, &mut answer);
        ctx.counters.answers += 1;
        if !fits || !send_parts(ctx, &asked, answer) {
            self.offer(ctx, asked);
        }
        Some(shown)
    }

    /// Offers an answer that is too long for datagrams.
    fn offer(&mut self, ctx: &mut Ctx<'_>, asked: WaitingPull) {
        let (pull, token) = (asked.pull, ctx.rng.u64());
        ctx.counters.offers += 1;
        let offer = Offer {
            to: asked.from.actor,
            pull,
            token,
            claims: asked.claims,
            cover: asked.cover,
            expires: ctx.now + limits::OFFER_LIFETIME,
        };
        self.offers.keep(ctx.now, offer);
        ctx.spare.spend();
        ctx.out.push(Out::Send {
            class: Class::Pull,
            to: asked.from.addr,
            body: Replica::BulkOffer { pull, token },
        });
    }

    /// Somebody comes on a stream for what it was offered.
    pub(super) fn redeem(
        &mut self,
        ctx: &mut Ctx<'_>,
        conn: ConnId,
        from: Peer,
        pull: u64,
        token: u64,
    ) -> Option<PeerHeads> {
        let Some(offer) = self.offers.redeem(ctx.now, from.actor, pull, token) else {
            refuse_stream(ctx.counters, conn, ctx.out);
            return None;
        };
        self.serve_stream(ctx, conn, from, pull, (&offer.claims, offer.cover))
    }

    /// Serves an answer on a stream, unless there are too many.
    pub(super) fn serve_stream(
        &mut self,
        ctx: &mut Ctx<'_>,
        conn: ConnId,
        to: Peer,
        pull: u64,
        (claims, cover): (&[Claim], Option<Cover>),
    ) -> Option<PeerHeads> {
        if self.streams.len() >= limits::BULK_SERVED {
            refuse_stream(ctx.counters, conn, ctx.out);
            return None;
        }
        let mut answer = ctx.store.answer(to.actor, claims, cover);
        let shown = PeerHeads::of(ctx, to, &mut answer);
        ctx.store.note_fetched(answer.reaches(ctx.store.me()));
        let parts = serve::parts(
            pull,
            ctx.rng.u64(),
            answer,
            limits::SLOTS_PER_BULK_FRAME,
            limits::BULK_FRAMES,
        );
        ctx.counters.bulk_served += 1;
        self.streams.add(conn, parts.unwrap_or_default());
        Some(shown)
    }
}

pub(super) fn refuse_stream(counters: &mut ReplicaCounters, conn: ConnId, out: &mut Vec<Out>) {
    counters.bulk_refused += 1;
    out.push(Out::BulkClose { conn });
}

/// Sends an answer in datagrams. False if it takes too many.
fn send_parts(ctx: &mut Ctx<'_>, asked: &WaitingPull, answer: PullReply) -> bool {
    let own = answer.reaches(ctx.store.me());
    let parts = serve::parts(
        asked.pull,
        ctx.rng.u64(),
        answer,
        limits::slots_per_part(ctx.config.datagram_bytes),
        most_parts(ctx),
    );
    let Some(parts) = parts else {
        return false;
    };
    ctx.store.note_fetched(own);
    for body in parts {
        ctx.spare.spend();
        ctx.out.push(Out::Send {
            class: Class::Pull,
            to: asked.from.addr,
            body,
        });
    }
    true
}

/// Datagrams that one answer may take. An answer of which one part is
/// withheld is no answer, and where datagrams run low a stream carries more
/// for the two that lead to it.
fn most_parts(ctx: &Ctx<'_>) -> usize {
    let most = if ctx.spare.tenths() < limits::STREAM_TENTHS {
        limits::PARTS_LOW
    } else {
        ctx.config.max_parts
    };
    most.min(ctx.spare.count(Class::Pull))
}
