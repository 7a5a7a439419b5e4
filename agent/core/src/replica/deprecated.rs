//! Deprecated aliases that keep released names working.

use watchfire_wire::message::replica::{
    ArchivedReplica, Claim, Cover, Delta, Floor, Head, Slot, Value,
};
use watchfire_wire::{Actor, CheckId, NodeId, Time};

use super::{
    Applied, AuthoredSlot, Collect, Floors, MAX_ACTOR, MIN_ACTOR, Peer, PullReply, ReplicaOutput,
    Replicator, Store, next_actor,
};
use crate::budget::Allowance;
use crate::io::ConnId;

#[deprecated(note = "renamed to `ReplicaOutput`")]
#[doc(hidden)]
pub type Out = ReplicaOutput;

#[deprecated(note = "renamed to `MIN_ACTOR`")]
#[doc(hidden)]
pub const FIRST: Actor = MIN_ACTOR;

#[deprecated(note = "renamed to `MAX_ACTOR`")]
#[doc(hidden)]
pub const LAST: Actor = MAX_ACTOR;

#[deprecated(note = "renamed to `next_actor`")]
#[doc(hidden)]
#[must_use]
pub fn after(actor: Actor) -> Option<Actor> {
    next_actor(actor)
}

#[cfg(any(test, feature = "exhaustive"))]
#[deprecated(note = "renamed to `explore_states`")]
#[doc(hidden)]
#[must_use]
pub fn walk(
    depth: u32,
    max_states: u64,
    mutations: crate::mutations::Mutations,
) -> super::exhaustive::Walk {
    super::exhaustive::explore_states(depth, max_states, mutations)
}

impl Store {
    #[deprecated(note = "renamed to `take_changed_checks`")]
    #[doc(hidden)]
    pub fn take_changed(&mut self) -> Vec<CheckId> {
        self.take_changed_checks()
    }

    #[deprecated(note = "renamed to `set_view_weight`")]
    #[doc(hidden)]
    pub fn set_view(&mut self, node: NodeId, weight: u64) {
        self.set_view_weight(node, weight);
    }

    #[deprecated(note = "renamed to `local_actor`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn me(&self) -> Actor {
        self.local_actor()
    }

    #[deprecated(note = "renamed to `log_seq_and_digest`")]
    #[doc(hidden)]
    #[must_use]
    pub fn claim(&self, actor: Actor) -> Option<(u64, u64)> {
        self.log_seq_and_digest(actor)
    }

    #[deprecated(note = "renamed to `winning_slot_count`")]
    #[doc(hidden)]
    #[must_use]
    pub fn wins(&self, actor: Actor) -> u32 {
        self.winning_slot_count(actor)
    }

    #[deprecated(note = "renamed to `winning_slot`")]
    #[doc(hidden)]
    #[must_use]
    pub fn winner(&self, check: CheckId) -> Option<AuthoredSlot> {
        self.winning_slot(check)
    }

    #[deprecated(note = "renamed to `effective_slot`")]
    #[doc(hidden)]
    #[must_use]
    pub fn reading(&self, check: CheckId, is_live: impl Fn(Actor) -> bool) -> Option<AuthoredSlot> {
        self.effective_slot(check, is_live)
    }

    #[deprecated(note = "renamed to `slots_for_check`")]
    #[doc(hidden)]
    pub fn slots_on(&self, check: CheckId) -> impl Iterator<Item = AuthoredSlot> + '_ {
        self.slots_for_check(check)
    }

    #[deprecated(note = "renamed to `declining_actors`")]
    #[doc(hidden)]
    pub fn decliners(&self, check: CheckId) -> impl Iterator<Item = Actor> + '_ {
        self.declining_actors(check)
    }

    #[deprecated(note = "renamed to `find_slot`")]
    #[doc(hidden)]
    #[must_use]
    pub fn slot_of(&self, actor: Actor, check: CheckId) -> Option<Slot> {
        self.find_slot(actor, check)
    }

    #[deprecated(note = "renamed to `slots_by_actor`")]
    #[doc(hidden)]
    pub fn slots_by(&self, actor: Actor) -> impl Iterator<Item = Slot> + '_ {
        self.slots_by_actor(actor)
    }

    #[deprecated(note = "renamed to `write_slot`")]
    #[doc(hidden)]
    pub fn write(&mut self, check: CheckId, priority: u64, value: Value) -> Head {
        self.write_slot(check, priority, value)
    }

    #[deprecated(note = "renamed to `own_seq_sent`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn fetched(&self) -> u64 {
        self.own_seq_sent()
    }

    #[deprecated(note = "renamed to `release_check`")]
    #[doc(hidden)]
    pub fn release(
        &mut self,
        check: CheckId,
        contrary: u8,
        declined: bool,
        successor: Option<NodeId>,
    ) -> Option<Head> {
        self.release_check(check, contrary, declined, successor)
    }

    #[deprecated(note = "renamed to `decline_check`")]
    #[doc(hidden)]
    pub fn decline(&mut self, check: CheckId, priority: u64, value: Value) -> Option<Head> {
        self.decline_check(check, priority, value)
    }

    #[deprecated(note = "renamed to `garbage_collect_released`")]
    #[doc(hidden)]
    pub fn collect(&mut self, select_action: impl FnMut(Slot, bool) -> Collect) -> Option<Head> {
        self.garbage_collect_released(select_action)
    }

    #[deprecated(note = "renamed to `switch_local_actor`")]
    #[doc(hidden)]
    pub fn become_actor(&mut self, me: Actor) {
        self.switch_local_actor(me);
    }

    #[deprecated(note = "renamed to `set_check_configured`")]
    #[doc(hidden)]
    pub fn configure(&mut self, check: CheckId, configured: bool) {
        self.set_check_configured(check, configured);
    }

    #[deprecated(note = "renamed to `foreign_slot_count`")]
    #[doc(hidden)]
    #[must_use]
    pub fn foreign(&self, node: NodeId) -> usize {
        self.foreign_slot_count(node)
    }

    #[deprecated(note = "renamed to `apply_delta`")]
    #[doc(hidden)]
    pub fn apply(&mut self, delta: &Delta) -> Applied {
        self.apply_delta(delta)
    }

    #[deprecated(note = "renamed to `build_pull_reply`")]
    #[doc(hidden)]
    #[must_use]
    pub fn answer(&self, requester: Actor, claims: &[Claim], cover: Option<Cover>) -> PullReply {
        self.build_pull_reply(requester, claims, cover)
    }

    #[deprecated(note = "renamed to `claims_starting_at`")]
    #[doc(hidden)]
    #[must_use]
    pub fn claims_from(&self, first: Actor, at_most: usize) -> (Vec<Claim>, Cover) {
        self.claims_starting_at(first, at_most)
    }

    #[deprecated(note = "renamed to `claim_for_actor`")]
    #[doc(hidden)]
    #[must_use]
    pub fn claim_on(&self, actor: Actor) -> Claim {
        self.claim_for_actor(actor)
    }

    #[deprecated(note = "renamed to `iter_log_positions`")]
    #[doc(hidden)]
    pub fn claims(&self) -> impl Iterator<Item = (Actor, u64)> + '_ {
        self.iter_log_positions()
    }
}

impl Floors {
    #[deprecated(note = "renamed to `min_epoch`")]
    #[doc(hidden)]
    #[must_use]
    pub fn of(&self, node: NodeId) -> Option<u64> {
        self.min_epoch(node)
    }

    #[deprecated(note = "renamed to `is_below_floor`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_below(&self, actor: Actor) -> bool {
        self.is_below_floor(actor)
    }

    #[deprecated(note = "renamed to `is_blocked`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_barred(&self, node: NodeId) -> bool {
        self.is_blocked(node)
    }

    #[deprecated(note = "renamed to `floors_in_range`")]
    #[doc(hidden)]
    #[must_use]
    pub fn within(&self, cover: Cover, at_most: usize) -> Vec<Floor> {
        self.floors_in_range(cover, at_most)
    }
}

impl Replicator {
    #[deprecated(note = "renamed to `set_max_term_and_epoch`")]
    #[doc(hidden)]
    pub fn set_bounds(&mut self, now: Time, term_max: u64, epoch_max: u64) {
        self.set_max_term_and_epoch(now, term_max, epoch_max);
    }

    #[deprecated(note = "renamed to `was_suspended`")]
    #[doc(hidden)]
    #[must_use]
    pub fn was_set_aside(&self, actor: Actor) -> bool {
        self.was_suspended(actor)
    }

    #[deprecated(note = "renamed to `set_send_budget`")]
    #[doc(hidden)]
    pub const fn set_spare(&mut self, spare: Allowance) {
        self.set_send_budget(spare);
    }

    #[deprecated(note = "renamed to `block_node`")]
    #[doc(hidden)]
    pub fn bar(&mut self, node: NodeId) {
        self.block_node(node);
    }

    #[deprecated(note = "renamed to `unblock_node`")]
    #[doc(hidden)]
    pub fn unbar(&mut self, node: NodeId) {
        self.unblock_node(node);
    }

    #[deprecated(note = "renamed to `on_local_write`")]
    #[doc(hidden)]
    pub fn wrote(&mut self, now: Time) {
        self.on_local_write(now);
    }

    #[deprecated(note = "renamed to `next_reply_time`")]
    #[doc(hidden)]
    #[must_use]
    pub fn next_answer(&self) -> Time {
        self.next_reply_time()
    }

    #[deprecated(note = "renamed to `is_serving_stream`")]
    #[doc(hidden)]
    #[must_use]
    pub fn serves(&self, conn: ConnId) -> bool {
        self.is_serving_stream(conn)
    }

    #[deprecated(note = "renamed to `send_due_notifications`")]
    #[doc(hidden)]
    pub fn flush(&mut self, now: Time, out: &mut Vec<ReplicaOutput>) {
        self.send_due_notifications(now, out);
    }

    #[deprecated(note = "renamed to `on_peer_digest`")]
    #[doc(hidden)]
    pub fn peer_digest(&mut self, now: Time, peer: Peer, digest: u64) {
        self.on_peer_digest(now, peer, digest);
    }

    #[deprecated(note = "renamed to `serve_queued_pulls`")]
    #[doc(hidden)]
    pub fn serve_asked(&mut self, now: Time, out: &mut Vec<ReplicaOutput>) {
        self.serve_queued_pulls(now, out);
    }

    #[deprecated(note = "renamed to `handle_datagram`")]
    #[doc(hidden)]
    pub fn handle(
        &mut self,
        now: Time,
        from: Peer,
        body: &ArchivedReplica,
        out: &mut Vec<ReplicaOutput>,
    ) {
        self.handle_datagram(now, from, body, out);
    }

    #[deprecated(note = "renamed to `handle_bulk_message`")]
    #[doc(hidden)]
    pub fn handle_bulk(
        &mut self,
        now: Time,
        conn: ConnId,
        from: Peer,
        body: &ArchivedReplica,
        out: &mut Vec<ReplicaOutput>,
    ) {
        self.handle_bulk_message(now, conn, from, body, out);
    }

    #[deprecated(note = "renamed to `reject_bulk_stream`")]
    #[doc(hidden)]
    pub fn refuse_bulk(&mut self, conn: ConnId, out: &mut Vec<ReplicaOutput>) {
        self.reject_bulk_stream(conn, out);
    }

    #[deprecated(note = "renamed to `on_bulk_stream_closed`")]
    #[doc(hidden)]
    pub fn bulk_closed(&mut self, now: Time, conn: ConnId, out: &mut Vec<ReplicaOutput>) {
        self.on_bulk_stream_closed(now, conn, out);
    }
}
