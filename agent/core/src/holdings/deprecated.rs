//! Deprecated aliases that keep released names working.

use watchfire_wire::message::replica::Replica;
use watchfire_wire::{CheckId, NodeId, Time};

use super::Holdings;

impl Holdings {
    #[deprecated(note = "renamed to `advertised_hash`")]
    #[doc(hidden)]
    #[must_use]
    pub fn to_tell(&mut self, now: Time) -> u64 {
        self.advertised_hash(now)
    }

    #[deprecated(note = "renamed to `are_all_sets_identical`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn all_alike(&self) -> bool {
        self.are_all_sets_identical()
    }

    #[deprecated(note = "renamed to `may_have_check`")]
    #[doc(hidden)]
    #[must_use]
    pub fn may_hold(&self, node: NodeId, check: CheckId) -> bool {
        self.may_have_check(node, check)
    }

    #[deprecated(note = "renamed to `is_known_to_have_check`")]
    #[doc(hidden)]
    #[must_use]
    pub fn says_that_it_holds(&self, node: NodeId, check: CheckId) -> bool {
        self.is_known_to_have_check(node, check)
    }

    #[deprecated(note = "renamed to `set_more_changes_expected`")]
    #[doc(hidden)]
    pub fn expect_more(&mut self, now: Time, more: bool) {
        self.set_more_changes_expected(now, more);
    }

    #[deprecated(note = "renamed to `update_own_checks`")]
    #[doc(hidden)]
    pub fn change(&mut self, now: Time, add: &[CheckId], remove: &[CheckId]) {
        self.update_own_checks(now, add, remove);
    }

    #[deprecated(note = "renamed to `set_member_hash`")]
    #[doc(hidden)]
    pub fn set_member(&mut self, now: Time, node: NodeId, hash: Option<u64>) {
        self.set_member_hash(now, node, hash);
    }

    #[deprecated(note = "renamed to `take_checks_to_rerank`")]
    #[doc(hidden)]
    pub fn take_moved(&mut self) -> Option<Vec<CheckId>> {
        self.take_checks_to_rerank()
    }

    #[deprecated(note = "renamed to `take_became_identical`")]
    #[doc(hidden)]
    pub const fn take_alike_again(&mut self) -> bool {
        self.take_became_identical()
    }

    #[deprecated(note = "renamed to `take_outgoing_messages`")]
    #[doc(hidden)]
    pub fn take_out(&mut self) -> Vec<(NodeId, Replica)> {
        self.take_outgoing_messages()
    }

    #[deprecated(note = "renamed to `on_set_request`")]
    #[doc(hidden)]
    pub fn asked(
        &mut self,
        now: Time,
        by: NodeId,
        set: u64,
        from: u64,
        sums: &[u64],
        max_prefixes: usize,
    ) {
        self.on_set_request(now, by, set, from, sums, max_prefixes);
    }

    #[deprecated(note = "renamed to `on_set_reply`")]
    #[doc(hidden)]
    pub fn answered(
        &mut self,
        now: Time,
        set: u64,
        from: u64,
        last: u64,
        differ: u64,
        prefixes: &[u64],
    ) {
        self.on_set_reply(now, set, from, last, differ, prefixes);
    }
}
