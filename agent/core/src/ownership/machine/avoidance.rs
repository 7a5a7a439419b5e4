//! Carries early avoidance between members: the prompt votes, and the flag in the owner's slot. The
//! driver decides when an origin is avoided.

use core::time::Duration;

use watchfire_wire::message::replica::{Hold, Opinion, ProbeRequest};
use watchfire_wire::{CheckId, Time, Verdict, Vote};

use super::Ownership;
use super::reconcile::Reconciler;
use crate::ownership::checks::{CheckIx, Stretch};
use crate::ownership::context::Ctx;
use crate::ownership::path::family_of;
use crate::ownership::placement::slot_view::SlotView;
use crate::replica::Store;

impl Ownership {
    /// See [`Node::request_prompt_vote`](crate::node::Node::request_prompt_vote).
    pub(crate) fn request_prompt_vote(
        &mut self,
        store: &Store,
        check: CheckId,
        limit: Duration,
        rank: usize,
    ) -> Option<u64> {
        let voters =
            self.roster
                .select_voters(self.find_check(check)?, store, &|_| false, rank + 1);
        let voter = *voters.get(rank)?;
        let request_id = self.opinions.rounds.queue_single_request(voter, |id| {
            ProbeRequest::new(id, check, limit).into_prompt()
        });
        self.opinions.prompt.record_request(request_id, voter);
        Some(request_id)
    }

    pub(crate) fn poll_prompt_vote(&mut self) -> Option<Opinion> {
        self.opinions.prompt.received.pop()
    }

    /// Replies to the requests for prompt votes whose probes are overdue.
    pub(super) fn expire_prompt_votes(&mut self, ctx: &mut Ctx<'_>) {
        while let Some(request_id) = self.opinions.prompt.served.pop_due(ctx.now) {
            let is_own_delay = ctx.load.late || self.checks.load.stretch != Stretch::NONE;
            self.cast_vote(
                ctx,
                request_id,
                if is_own_delay {
                    Vote::Abstain
                } else {
                    Vote::Fail
                },
            );
        }
    }

    pub(crate) fn sound_paths(&self, now: Time) -> [bool; 2] {
        [0, 1].map(|family| !self.paths.is_troubled(now, family))
    }

    /// Returns whether a slow probe of `check` from this node would be the origin's fault.
    pub(super) fn can_vote_promptly(&self, now: Time, check: CheckId) -> bool {
        self.find_check(check).is_some_and(|check| {
            !check.meta.unresolved && !self.paths.is_troubled(now, family_of(check.meta.network))
        })
    }

    /// Records whether the POP should avoid the probed `check`. Returns whether that is a change.
    pub(crate) fn set_avoided(&mut self, check: CheckId, is_avoided: bool) -> bool {
        let probing = self
            .checks
            .index_of(check)
            .and_then(|ix| self.checks[ix].probing_mut());
        probing.is_some_and(|probing| {
            core::mem::replace(&mut probing.is_avoided, is_avoided) != is_avoided
        })
    }

    pub(crate) fn reconcile_check(&mut self, ctx: &mut Ctx<'_>, check: CheckId) {
        self.reconcile_or_defer(ctx, self.checks.index_of(check));
    }
}

impl Reconciler<'_, '_> {
    /// Rewrites this node's slot of the check at `ix` if its flag is outdated. The slot may have just
    /// inherited the flag from the winner in `before`.
    pub(super) fn update_avoided_flag(&mut self, ix: CheckIx, before: &SlotView) {
        let is_wanted = self.checks[ix]
            .probing()
            .is_some_and(|probing| probing.is_avoided);
        if (is_wanted || before.winner.is_some_and(|winner| winner.slot.is_avoided()))
            && let Some(winner) = self.slot_view(ix).winner
            && winner.actor == self.ctx.store.local_actor()
            && (winner.slot.hold, winner.slot.value.verdict) == (Hold::Live, Verdict::Up)
            && winner.slot.is_avoided() != is_wanted
        {
            self.write_slot(ix, winner.slot.value.with_avoided(is_wanted));
        }
    }
}
