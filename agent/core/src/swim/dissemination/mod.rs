//! Spreads rumors by pushing them immediately and by piggybacking them on other packets. A node
//! that misses both learns the change by comparing views.

pub(crate) mod pack;
mod piggyback;
mod push;

use watchfire_wire::message::swim::Rumor;
use watchfire_wire::{NodeId, Time};

use self::piggyback::Piggyback;
use self::push::Push;
use super::config::SwimConfig;
use super::context::Ctx;
use super::limits::{VIEW_DEFERRAL_MAX, VIEW_GAP};
use super::members::Members;

/// The queues of rumors that this node still has to spread.
#[derive(Clone, Debug)]
pub(crate) struct Dissemination {
    piggyback: Piggyback,
    push: Push,
    /// The earliest time at which this node may send its view summary in response to a differing digest.
    pub(crate) next_view_at: Time,
    /// The last time at which this node's view equalled a peer's or was compared with it.
    pub(crate) view_checked_at: Time,
}

impl Dissemination {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            piggyback: Piggyback::default(),
            push: Push::new(now),
            next_view_at: Time::ZERO,
            view_checked_at: now,
        }
    }

    /// Postpones comparisons of views while batches carry rumors, for up to [`VIEW_DEFERRAL_MAX`].
    pub(crate) fn expect_differing_views(&mut self, now: Time, slowdown: u32) {
        if now.saturating_duration_since(self.view_checked_at) < VIEW_DEFERRAL_MAX * slowdown {
            self.next_view_at = now + VIEW_GAP * slowdown;
        }
    }

    /// Returns whether a rumor about `node` waits to be piggybacked.
    pub(crate) fn is_queued(&self, node: NodeId) -> bool {
        self.piggyback.get(node).is_some()
    }

    /// Stops piggybacking the rumor about `node`.
    pub(crate) fn withdraw(&mut self, node: NodeId) {
        self.piggyback.remove(node);
    }

    /// Queues `rumor` to be piggybacked on outgoing packets.
    pub(crate) fn queue_piggyback(&mut self, rumor: Rumor) {
        self.piggyback.enqueue(rumor);
    }

    /// Queues `rumor` for the next push, and also for piggybacking.
    pub(crate) fn queue_push(&mut self, rumor: Rumor) {
        self.push.enqueue(rumor.about.node);
        self.piggyback.enqueue(rumor);
    }

    /// Queues `rumor` at the front of the next push, and also for piggybacking. Refutations use
    /// this method, because they revoke a false suspicion.
    pub(crate) fn queue_priority_push(&mut self, rumor: Rumor) {
        self.push.enqueue_front(rumor.about.node);
        self.piggyback.enqueue(rumor);
    }

    /// Appends queued rumors of up to `budget_bytes` to `rumors`, and counts each as transmitted.
    /// `living` is the number of other living members.
    pub(crate) fn append_rumors(
        &mut self,
        budget_bytes: usize,
        config: &SwimConfig,
        living: usize,
        rumors: &mut Vec<Rumor>,
    ) {
        self.piggyback
            .append_rumors(budget_bytes, transmit_limit(config, living), rumors);
    }

    /// Returns the time of the next push, or [`Time::NEVER`] if no urgent rumor is queued.
    pub(crate) fn next_push_deadline(&self) -> Time {
        self.push.next_deadline()
    }

    /// Broadcasts the urgent rumors, unless the last push was too recent or the send budget is too
    /// low. Rumors that have to wait are still piggybacked on pings and acks.
    pub(crate) fn push_urgent_rumors(&mut self, ctx: &mut Ctx<'_>, me: NodeId, members: &Members) {
        if self.push.next_deadline() <= ctx.now {
            let transmit_limit = transmit_limit(&ctx.shared.config, members.living_count());
            self.push
                .send_pending(ctx, me, members, &mut self.piggyback, transmit_limit);
        }
    }
}

/// Returns how many times a rumor is sent in a POP with `living` other members.
fn transmit_limit(config: &SwimConfig, living: usize) -> u32 {
    config.retransmit_mult * ((living + 1).ilog10() + 1)
}
