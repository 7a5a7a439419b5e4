//! Schedules anti-entropy: the comparison of all claims (the version vector) with a peer. A
//! comparison runs at startup, and whenever a peer's digest keeps differing from this node's.

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::Time;

use super::context::Ctx;
use super::output::Peer;
use crate::budget::Class;
use crate::limits::RECENT_DIGESTS;

/// The state of this node's anti-entropy comparisons. Only one comparison runs at a time, and it
/// covers one range of actors per pull.
#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    /// The peer of the running comparison, and the ID of the pull for the current range of actors.
    pub(super) running: Option<(Peer, u64)>,
    /// The time at which the last comparison started.
    last: Option<Time>,
    /// The last time at which a peer's digest equalled this node's.
    matched_at: Time,
    /// The latest digests of this node and of its peers. Members apply a batch at different times, so
    /// their digests often match only with a delay.
    own_digests: RecentDigests,
    peer_digests: RecentDigests,
    /// Whether at least one comparison has completed.
    pub(super) synced: bool,
    mismatch: Option<DigestMismatch>,
}

/// Digests with the times at which they were seen, newest first.
#[derive(Clone, Debug, Default)]
struct RecentDigests(VecDeque<(Time, u64)>);

impl RecentDigests {
    fn record(&mut self, now: Time, digest: u64) {
        self.0.truncate(RECENT_DIGESTS - 1);
        self.0.push_front((now, digest));
    }

    /// Returns the last time at which `digest` was seen, or [`Time::ZERO`].
    fn last_seen(&self, digest: u64) -> Time {
        self.0
            .iter()
            .find(|(_, seen)| *seen == digest)
            .map_or(Time::ZERO, |&(at, _)| at)
    }
}

/// Records that `peer` sent a different digest. The mismatch triggers a comparison at `due` if this
/// node's digest still equals `digest` then.
#[derive(Clone, Copy, Debug)]
struct DigestMismatch {
    due: Time,
    peer: Peer,
    digest: u64,
}

impl Comparison {
    pub(super) fn next_timeout(&self) -> Time {
        self.mismatch.map_or(Time::NEVER, |mismatch| mismatch.due)
    }

    /// Records that a batch has changed this node's digest from `before` to `after`.
    pub(super) fn on_batch_applied(&mut self, now: Time, before: u64, after: u64) {
        self.own_digests.record(now, before);
        self.matched_at = self.matched_at.max(self.peer_digests.last_seen(after));
    }

    /// Handles the store `digest` of a live `peer`. If it differs from this node's digest,
    /// schedules a comparison, unless one is pending or a rate limit applies.
    pub(super) fn on_peer_digest(&mut self, ctx: &Ctx<'_>, peer: Peer, digest: u64) {
        let now = ctx.now;
        if digest == ctx.store.digest() {
            self.matched_at = now;
            if self.mismatch.is_some_and(|mismatch| mismatch.peer == peer) {
                self.mismatch = None;
            }
            return;
        }
        self.peer_digests.record(now, digest);
        self.matched_at = self.matched_at.max(self.own_digests.last_seen(digest));
        // Compare less often as the send budget is depleted.
        let spacing = ctx.config.sync_spacing * (1 + 2 * ctx.budget_used_tenths());
        let early = self
            .last
            .is_some_and(|last| now.saturating_duration_since(last) < spacing);
        // During a mass event all digests differ, and the updates are already propagating.
        let busy =
            ctx.is_mass_event() && !self.has_not_started_within(now, ctx.config.sync_overdue);
        let is_expected = ctx.are_batches_flowing() && !self.is_lasting(ctx);
        if self.mismatch.is_none() && self.running.is_none() && !early && !busy && !is_expected {
            self.mismatch = Some(DigestMismatch {
                due: now
                    + ctx
                        .config
                        .mismatch_grace_period
                        .max(ctx.batch_interval() / 2),
                peer,
                digest: ctx.store.digest(),
            });
        }
    }

    /// Removes a digest mismatch that is due. Returns its peer if the mismatch has persisted and
    /// the send budget allows a comparison.
    pub(super) fn take_due_peer(&mut self, ctx: &Ctx<'_>) -> Option<Peer> {
        let mismatch = self.mismatch.take_if(|mismatch| mismatch.due <= ctx.now)?;
        let still = ctx.store.digest() == mismatch.digest && !ctx.are_batches_flowing();
        let counts = still || self.is_lasting(ctx);
        (counts && ctx.spare.allows(self.traffic_class(ctx))).then_some(mismatch.peer)
    }

    /// Returns whether no digest has matched for too long to blame updates that are in flight.
    fn is_lasting(&self, ctx: &Ctx<'_>) -> bool {
        let period = ctx.config.sync_spacing * 5 * (1 + ctx.broadcast.extra_waits);
        ctx.now.saturating_duration_since(self.matched_at) >= period
            && self.has_not_started_within(ctx.now, period)
    }

    /// Records the start of a comparison and returns the traffic class for its pulls. Returns
    /// `None` if a comparison is already running.
    pub(super) fn try_start(&mut self, ctx: &mut Ctx<'_>) -> Option<Class> {
        if self.running.is_some() {
            return None;
        }
        let class = self.traffic_class(ctx);
        self.last = Some(ctx.now);
        ctx.counters.syncs += 1;
        Some(class)
    }

    /// Handles the completion or failure of the pull with ID `pull`. Returns the peer if the pull
    /// belongs to the running comparison.
    pub(super) fn on_pull_finished(&mut self, pull: u64) -> Option<Peer> {
        let (peer, _) = self.running.take_if(|(_, other)| *other == pull)?;
        Some(peer)
    }

    /// Records a completed anti-entropy round over TCP, which counts as a comparison. It counts as
    /// the initial synchronization only if the reply had logs that the request did not list
    /// (`has_unlisted_logs`), because only those show that the reply covers more than the listed logs.
    pub(super) const fn on_round_completed(&mut self, now: Time, has_unlisted_logs: bool) {
        self.last = Some(now);
        self.synced |= has_unlisted_logs;
    }

    /// Returns the traffic class for a comparison that starts now. An initial or overdue comparison
    /// has a higher priority than notifications, because nothing else recovers a missed
    /// notification.
    fn traffic_class(&self, ctx: &Ctx<'_>) -> Class {
        if self.synced && !self.has_not_started_within(ctx.now, ctx.config.sync_overdue) {
            Class::Repair
        } else {
            Class::Pull
        }
    }

    /// Returns whether no comparison has started within `duration` before `now`.
    fn has_not_started_within(&self, now: Time, duration: Duration) -> bool {
        self.last
            .is_none_or(|last| now.saturating_duration_since(last) >= duration)
    }
}
