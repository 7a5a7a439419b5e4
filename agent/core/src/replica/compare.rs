//! When all claims are compared with a member's: at the start, and when its digest stays
//! another one.

use core::time::Duration;

use watchfire_wire::Time;

use super::context::Ctx;
use super::output::Peer;
use crate::budget::Class;

/// The comparisons of this node, one at a time and range by range.
#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    /// With whom, and the pull that asks for the present range.
    running: Option<(Peer, u64)>,
    /// When the last one began.
    last: Option<Time>,
    /// One has come to its end.
    synced: bool,
    doubt: Option<Doubt>,
}

/// A peer's digest differed; if nothing moves until then, it counts.
#[derive(Clone, Copy, Debug)]
struct Doubt {
    due: Time,
    peer: Peer,
    digest: u64,
}

impl Comparison {
    /// All claims have been compared with some peer since the start.
    pub(super) const fn is_synced(&self) -> bool {
        self.synced
    }

    pub(super) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn next_timeout(&self) -> Time {
        self.doubt.map_or(Time::NEVER, |doubt| doubt.due)
    }

    /// A living member's digest. If it differs from ours for a while, all
    /// claims are compared with it.
    pub(super) fn hear(&mut self, ctx: &Ctx<'_>, peer: Peer, digest: u64) {
        let now = ctx.now;
        if digest == ctx.store.digest() {
            if self.doubt.is_some_and(|doubt| doubt.peer == peer) {
                self.doubt = None;
            }
            return;
        }
        // The less there is to send with, the rarer.
        let spacing = ctx.config.sync_spacing * (1 + 2 * ctx.missing_tenths());
        let early = self.last.is_some_and(|last| now.since(last) < spacing);
        // In a mass event all digests differ, and the news is on its way.
        let busy = ctx.is_busy() && !self.none_for(now, ctx.config.sync_overdue);
        if self.doubt.is_none() && !self.is_running() && !early && !busy {
            self.doubt = Some(Doubt {
                due: now + ctx.config.digest_patience,
                peer,
                digest: ctx.store.digest(),
            });
        }
    }

    /// With whom all claims are to be compared now, because its digest stayed another one.
    pub(super) fn take_due(&mut self, ctx: &Ctx<'_>) -> Option<Peer> {
        let doubt = self.doubt.take_if(|doubt| doubt.due <= ctx.now)?;
        let still = ctx.store.digest() == doubt.digest;
        let counts = still || self.none_for(ctx.now, ctx.config.sync_spacing * 10);
        (counts && ctx.spare.has(self.class(ctx))).then_some(doubt.peer)
    }

    /// One begins, unless one is under way: what it gives way to.
    pub(super) fn begin(&mut self, ctx: &mut Ctx<'_>) -> Option<Class> {
        if self.is_running() {
            return None;
        }
        let class = self.class(ctx);
        self.last = Some(ctx.now);
        ctx.counters.syncs += 1;
        Some(class)
    }

    /// The next range was asked for.
    pub(super) const fn asked(&mut self, peer: Peer, pull: u64) {
        self.running = Some((peer, pull));
    }

    /// A pull was answered or will not be. With whom claims were compared by it, if they
    /// were.
    pub(super) fn take(&mut self, pull: u64) -> Option<Peer> {
        let (peer, _) = self.running.take_if(|(_, other)| *other == pull)?;
        Some(peer)
    }

    /// The last range was answered.
    pub(super) const fn end(&mut self) {
        self.synced = true;
    }

    /// A round was answered, which is as good as a comparison. It is as good as the first only if
    /// it brought logs that were not named: an older agent answers for the named ones alone.
    pub(super) const fn made_by_round(&mut self, now: Time, brought_others: bool) {
        self.last = Some(now);
        self.synced |= brought_others;
    }

    /// What a comparison that begins now gives way to. One that is overdue goes
    /// before all news, for news that was missed is told by nobody again.
    fn class(&self, ctx: &Ctx<'_>) -> Class {
        if self.synced && !self.none_for(ctx.now, ctx.config.sync_overdue) {
            Class::Repair
        } else {
            Class::Pull
        }
    }

    fn none_for(&self, now: Time, long: Duration) -> bool {
        self.last.is_none_or(|last| now.since(last) >= long)
    }
}
