//! Deprecated aliases for released methods of `ownership` and of the single-file modules.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::keys::KeyId;
use watchfire_wire::message::ArchivedPacket;
use watchfire_wire::message::replica::{FailureShare, Opinion, Question};
use watchfire_wire::{Actor, CheckId, NodeId, Time};

use crate::budget::{Allowance, Budget, Class};
use crate::gate::{FrameRefused, Gate, GateCounters, Sealing};
use crate::io::{CheckMeta, Published, Report};
use crate::mutations::{Mutation, Mutations};
use crate::ownership::ranks::{CheckIx, Ranks};
use crate::ownership::{Brake, Checks, Ctx, Ownership};
use crate::rng::Rng;

impl Class {
    #[deprecated(note = "renamed to `withheld_counter_name`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn counter(self) -> &'static str {
        self.withheld_counter_name()
    }
}

impl Allowance {
    #[deprecated(note = "renamed to `allows`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn has(self, class: Class) -> bool {
        self.allows(class)
    }

    #[deprecated(note = "renamed to `try_spend`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn take(&mut self, class: Class) -> bool {
        self.try_spend(class)
    }

    #[deprecated(note = "renamed to `force_spend`")]
    #[doc(hidden)]
    pub const fn spend(&mut self) {
        self.force_spend();
    }

    #[deprecated(note = "renamed to `available_datagrams`")]
    #[doc(hidden)]
    #[must_use]
    pub fn count(self, class: Class) -> usize {
        self.available_datagrams(class)
    }

    #[deprecated(note = "renamed to `fill_tenths`")]
    #[doc(hidden)]
    #[must_use]
    pub fn tenths(self) -> u32 {
        self.fill_tenths()
    }
}

impl Budget {
    #[deprecated(note = "renamed to `allowance`")]
    #[doc(hidden)]
    pub fn spare(&mut self, now: Time) -> Allowance {
        self.allowance(now)
    }

    #[deprecated(note = "renamed to `charge_datagram`")]
    #[doc(hidden)]
    pub fn spend(&mut self, now: Time, bytes: usize) {
        self.charge_datagram(now, bytes);
    }

    #[deprecated(note = "renamed to `try_grant_ack`")]
    #[doc(hidden)]
    pub fn may_ack(&mut self, now: Time, to: SocketAddr) -> bool {
        self.try_grant_ack(now, to)
    }

    #[deprecated(note = "renamed to `try_grant_bulk_frame`")]
    #[doc(hidden)]
    pub fn grant_bulk(&mut self, now: Time) -> bool {
        self.try_grant_bulk_frame(now)
    }

    #[deprecated(note = "renamed to `charge_bulk_frame`")]
    #[doc(hidden)]
    pub fn spend_bulk(&mut self, now: Time, bytes: usize) {
        self.charge_bulk_frame(now, bytes);
    }

    #[deprecated(note = "renamed to `next_bulk_send_time`")]
    #[doc(hidden)]
    #[must_use]
    pub fn bulk_at(&self) -> Time {
        self.next_bulk_send_time()
    }

    #[deprecated(note = "renamed to `record_withheld`")]
    #[doc(hidden)]
    pub const fn withhold(&mut self, class: Class) {
        self.record_withheld(class);
    }

    #[deprecated(note = "renamed to `withheld_counts`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn withheld(&self) -> &[u64; Class::ALL.len()] {
        self.withheld_counts()
    }

    #[deprecated(note = "renamed to `bulk_deferred_count`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn bulk_deferred(&self) -> u64 {
        self.bulk_deferred_count()
    }
}

impl Sealing {
    #[deprecated(note = "renamed to `key_ids`")]
    #[doc(hidden)]
    #[must_use]
    pub fn ids(&self) -> Vec<u32> {
        self.key_ids()
    }
}

impl GateCounters {
    #[deprecated(note = "renamed to `refused_total`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn refused(&self) -> u64 {
        self.refused_total()
    }
}

impl Gate {
    #[deprecated(note = "renamed to `open_datagram`")]
    #[doc(hidden)]
    pub fn open_from<'a>(
        &mut self,
        from: SocketAddr,
        bytes: &'a mut [u8],
    ) -> Result<&'a ArchivedPacket, FrameRefused> {
        self.open_datagram(from, bytes)
    }

    #[deprecated(note = "renamed to `confirm_sender_addr`")]
    #[doc(hidden)]
    pub fn at_home(&mut self, from: SocketAddr) {
        self.confirm_sender_addr(from);
    }

    #[deprecated(note = "renamed to `mark_key_reported`")]
    #[doc(hidden)]
    pub fn name_key(&mut self, id: KeyId) {
        self.mark_key_reported(id);
    }
}

impl Rng {
    #[deprecated(note = "renamed to `next_u64`")]
    #[doc(hidden)]
    #[must_use]
    pub fn u64(&mut self) -> u64 {
        self.next_u64()
    }

    #[deprecated(note = "renamed to `next_u32`")]
    #[doc(hidden)]
    #[must_use]
    pub fn u32(&mut self) -> u32 {
        self.next_u32()
    }

    #[deprecated(note = "renamed to `random_bytes`")]
    #[doc(hidden)]
    #[must_use]
    pub fn bytes<const N: usize>(&mut self) -> [u8; N] {
        self.random_bytes()
    }

    #[deprecated(note = "renamed to `random_below`")]
    #[doc(hidden)]
    #[must_use]
    pub fn below(&mut self, n: usize) -> usize {
        self.random_below(n)
    }
}

impl Mutations {
    #[deprecated(note = "renamed to `is_enabled`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn on(self, mutation: Mutation) -> bool {
        self.is_enabled(mutation)
    }
}

impl Ownership {
    #[deprecated(note = "renamed to `probed_count`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn probing(&self) -> usize {
        self.probed_count()
    }

    #[deprecated(note = "renamed to `member_ids`")]
    #[doc(hidden)]
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.member_ids()
    }

    #[deprecated(note = "renamed to `held_check_count`")]
    #[doc(hidden)]
    #[must_use]
    pub fn held(&self) -> usize {
        self.held_check_count()
    }

    #[deprecated(note = "renamed to `backlog_deadline`")]
    #[doc(hidden)]
    #[must_use]
    pub fn backlog_due(&self) -> Time {
        self.backlog_deadline()
    }

    #[deprecated(note = "renamed to `process_backlog`")]
    #[doc(hidden)]
    pub fn work_off(&mut self, ctx: &mut Ctx<'_>) {
        self.process_backlog(ctx);
    }

    #[deprecated(note = "renamed to `update_checks`")]
    #[doc(hidden)]
    pub fn change(&mut self, ctx: &mut Ctx<'_>, add: &[(CheckId, CheckMeta)], remove: &[CheckId]) {
        self.update_checks(ctx, add, remove);
    }

    #[deprecated(note = "renamed to `on_slots_changed`")]
    #[doc(hidden)]
    pub fn changed(&mut self, ctx: &mut Ctx<'_>, checks: &[CheckId]) {
        self.on_slots_changed(ctx, checks);
    }

    #[deprecated(note = "renamed to `on_probe_report`")]
    #[doc(hidden)]
    pub fn report(&mut self, ctx: &mut Ctx<'_>, report: &Report) {
        self.on_probe_report(ctx, report);
    }

    #[deprecated(note = "renamed to `apply_member_changes`")]
    #[doc(hidden)]
    pub fn take_members(&mut self, ctx: &mut Ctx<'_>) {
        self.apply_member_changes(ctx);
    }

    #[deprecated(note = "renamed to `apply_holdings_changes`")]
    #[doc(hidden)]
    pub fn settle_holdings(&mut self, ctx: &mut Ctx<'_>) {
        self.apply_holdings_changes(ctx);
    }

    #[deprecated(note = "renamed to `on_vote_request`")]
    #[doc(hidden)]
    pub fn asked(&mut self, ctx: &mut Ctx<'_>, from: Actor, question: Question) {
        self.on_vote_request(ctx, from, question);
    }

    #[deprecated(note = "renamed to `on_vote_received`")]
    #[doc(hidden)]
    pub fn opinion(&mut self, ctx: &mut Ctx<'_>, from: NodeId, opinion: Opinion) {
        self.on_vote_received(ctx, from, opinion);
    }

    #[deprecated(note = "renamed to `has_vote_messages`")]
    #[doc(hidden)]
    #[must_use]
    pub fn has_questions(&self) -> bool {
        self.has_vote_messages()
    }

    #[deprecated(note = "renamed to `take_vote_requests`")]
    #[doc(hidden)]
    pub fn take_questions(&mut self) -> BTreeMap<NodeId, Vec<Question>> {
        self.take_vote_requests()
    }

    #[deprecated(note = "renamed to `take_vote_replies`")]
    #[doc(hidden)]
    pub fn take_answers(&mut self) -> BTreeMap<Actor, Vec<Opinion>> {
        self.take_vote_replies()
    }

    #[deprecated(note = "renamed to `on_failure_counts`")]
    #[doc(hidden)]
    pub fn hear_failures(
        &mut self,
        ctx: &mut Ctx<'_>,
        from: NodeId,
        failure_share: [FailureShare; 2],
    ) {
        self.on_failure_counts(ctx, from, failure_share);
    }

    #[deprecated(note = "renamed to `take_failure_counts`")]
    #[doc(hidden)]
    pub const fn take_failures(&mut self) -> Option<[FailureShare; 2]> {
        self.take_failure_counts()
    }

    #[deprecated(note = "renamed to `is_fit_to_probe`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_fit(&self, now: Time, prober_healthy: bool) -> bool {
        self.is_fit_to_probe(now, prober_healthy)
    }

    #[deprecated(note = "renamed to `can_reach_origins`")]
    #[doc(hidden)]
    #[must_use]
    pub fn reaches_origins(&self, now: Time, since: Time) -> bool {
        self.can_reach_origins(now, since)
    }
}

impl Checks {
    #[deprecated(note = "renamed to `index_of`")]
    #[doc(hidden)]
    #[must_use]
    pub fn ix(&self, id: CheckId) -> Option<CheckIx> {
        self.index_of(id)
    }

    #[deprecated(note = "renamed to `published_verdict`")]
    #[doc(hidden)]
    #[must_use]
    pub fn published(&self, id: CheckId) -> Option<Published> {
        self.published_verdict(id)
    }

    #[deprecated(note = "renamed to `can_probe`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_able(&self, id: CheckId) -> bool {
        self.can_probe(id)
    }

    #[deprecated(note = "renamed to `probed_ids`")]
    #[doc(hidden)]
    pub fn probed(&self) -> impl Iterator<Item = CheckId> + '_ {
        self.probed_ids()
    }
}

impl Brake {
    #[deprecated(note = "renamed to `engaged_families`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn is_held(&self) -> [bool; 2] {
        self.engaged_families()
    }

    #[deprecated(note = "renamed to `engaged_duration`")]
    #[doc(hidden)]
    #[must_use]
    pub fn held_for(&self, now: Time) -> Option<Duration> {
        self.engaged_duration(now)
    }
}

impl Ranks {
    #[deprecated(note = "renamed to `update_capacities`")]
    #[doc(hidden)]
    pub fn set(&mut self, changes: &[(NodeId, u16)], moved: impl FnMut(CheckIx, Option<NodeId>)) {
        self.update_capacities(changes, moved);
    }

    #[deprecated(note = "renamed to `eligible_count`")]
    #[doc(hidden)]
    #[must_use]
    pub fn eligible(&self) -> usize {
        self.eligible_count()
    }

    #[deprecated(note = "renamed to `outranks`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_above(&self, first: NodeId, second: NodeId, check: CheckId) -> bool {
        self.outranks(first, second, check)
    }

    #[deprecated(note = "renamed to `is_in_top_ranks`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_near(&self, ix: CheckIx, id: NodeId) -> bool {
        self.is_in_top_ranks(ix, id)
    }

    #[deprecated(note = "renamed to `find_first`")]
    #[doc(hidden)]
    #[must_use]
    pub fn first(&self, ix: CheckIx, passes: impl FnMut(NodeId) -> bool) -> Option<NodeId> {
        self.find_first(ix, passes)
    }

    #[deprecated(note = "renamed to `highest_ranked`")]
    #[doc(hidden)]
    #[must_use]
    pub fn best(&self, ix: CheckIx, holds: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        self.highest_ranked(ix, holds)
    }

    #[deprecated(note = "renamed to `count_ranked_above`")]
    #[doc(hidden)]
    #[must_use]
    pub fn place(
        &self,
        ix: CheckIx,
        id: NodeId,
        most: usize,
        holds: impl Fn(NodeId) -> bool,
    ) -> usize {
        self.count_ranked_above(ix, id, most, holds)
    }

    #[deprecated(note = "renamed to `ranked_nodes`")]
    #[doc(hidden)]
    #[must_use]
    pub fn order(&self, ix: CheckIx) -> Vec<NodeId> {
        self.ranked_nodes(ix)
    }
}
