//! Applies the deltas that arrive in batches and in complete replies.

use watchfire_wire::Actor;
use watchfire_wire::message::batch::BatchPacket;
use watchfire_wire::message::replica::{Delta, Floor, Head};

use super::Fetcher;
use crate::io::Implausible;
use crate::limits;
use crate::mutations::Mutation;
use crate::replica::context::Ctx;
use crate::replica::{Applied, MAX_ACTOR, ReplicaOutput, next_actor};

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
    pub(super) fn reject_oversized_logs(&mut self, ctx: &mut Ctx<'_>, id: u64) {
        let Some(open) = self.pulls.open.get_mut(&id) else {
            return;
        };
        let overlong = open.logs_larger_than(ctx.store.slot_quota().max_slots_per_log());
        if overlong.is_empty() || ctx.mutations.is_enabled(Mutation::ForeignWithoutShare) {
            return;
        }
        open.discard_deltas_of(overlong.iter().map(|&(actor, _)| actor).collect());
        for (actor, hi) in overlong {
            self.suspend_actor(ctx, actor, hi, Implausible::Foreign);
        }
    }

    /// Suspends replication from `actor`, whose delta up to sequence number `hi` was rejected for
    /// the reason `what`.
    fn suspend_actor(&mut self, ctx: &mut Ctx<'_>, actor: Actor, hi: u64, what: Implausible) {
        match what {
            Implausible::Term => ctx.counters.implausible += 1,
            Implausible::Foreign => ctx.counters.foreign += 1,
        }
        if self.suspensions.suspend(ctx.now, actor, hi) {
            ctx.out.push(ReplicaOutput::Implausible(actor, what));
        }
    }

    /// Applies the complete reply to pull `id`, and sends any follow-up pulls and notifications.
    pub(super) fn apply_complete_reply(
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
        let is_news = deltas.len() <= limits::TREE_HEADS && !ctx.are_batches_flowing();
        for delta in deltas {
            let want = self.pulls.wanted.get(&delta.actor);
            let relays = want.map_or(is_news && self.comparison.is_synced(), |want| want.relays);
            self.apply_received_delta(ctx, delta, relays && !pull.is_round && !ctx.is_mass_event());
        }
        // Slow rounds find many changed logs even without a mass event, and would never end.
        let has_many_logs =
            deltas.len() > limits::TREE_HEADS && !ctx.broadcast.slowdown.is_active();
        if pull.is_round && has_many_logs && ctx.counters.slots_taken > before {
            ctx.rounds.on_mass_event(ctx.now, ctx.peers.len());
        }
        self.pulls.on_reply_applied(id, ctx.store);
        (self.progress).on_level_with(pull.peer.actor.node, |actor| pull.requests_log_of(actor));
        if let Some(peer) = self.comparison.on_pull_finished(id) {
            let next = pull.cover.and_then(|cover| next_actor(cover.last));
            match next.filter(|&next| next < MAX_ACTOR) {
                Some(next) => self.send_comparison_pull(ctx, peer, next, pull.class),
                None => self.comparison.mark_synced(),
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
                    ctx.out.push(ReplicaOutput::Repaired(actor));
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
