//! The node's interface for early avoidance.

use core::time::Duration;
use std::collections::BTreeSet;

use watchfire_wire::message::replica::Opinion;
use watchfire_wire::{CheckId, Time};

use super::{Node, Phase};

impl Node {
    /// Requests one probe of `check` from the other member with the given `rank`, which votes Fail if
    /// the probe fails or exceeds `limit`. Returns the request's number, unless there is no such member.
    pub fn request_prompt_vote(
        &mut self,
        check: CheckId,
        limit: Duration,
        rank: usize,
    ) -> Option<u64> {
        self.ownership
            .request_prompt_vote(self.replicator.store(), check, limit, rank)
    }

    /// Removes and returns a reply to [`request_prompt_vote`](Self::request_prompt_vote).
    pub fn poll_prompt_vote(&mut self) -> Option<Opinion> {
        self.ownership.poll_prompt_vote()
    }

    /// Sets whether all members should avoid the origin of `check`, until this node stops probing it.
    /// Returns whether that is a change, after which the caller must poll the outputs.
    pub fn set_avoided(&mut self, now: Time, check: CheckId, is_avoided: bool) -> bool {
        let has_changed =
            self.phase != Phase::Gone && self.ownership.set_avoided(check, is_avoided);
        if has_changed {
            self.refresh_component_inputs(now);
            self.with_ownership(now, |ownership, ctx| ownership.reconcile_check(ctx, check));
            self.process_pending_work(now);
        }
        has_changed
    }

    /// Returns the checks that their owners have flagged as avoided.
    #[must_use]
    pub const fn avoided_checks(&self) -> &BTreeSet<CheckId> {
        &self.ownership.avoided.all
    }

    /// Returns whether no recent test has found a fault in the path, for IPv4 and for IPv6.
    #[must_use]
    pub fn sound_paths(&self, now: Time) -> [bool; 2] {
        self.ownership.sound_paths(now)
    }
}
