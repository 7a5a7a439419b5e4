//! Deprecated aliases that keep released names working.

use std::collections::VecDeque;
use std::sync::Arc;

use watchfire_wire::message::overrides::{
    self as wire, ArchivedOverridesBody, Decision as WireDecision, OverridesBody as Body,
};
use watchfire_wire::{Actor, NodeId, Time};

use super::{
    Decided, Decision, DecisionError, DecisionRequest, MIN_CLOCKS, Map, MergeResult,
    OutgoingMessage, Overrides, PersistedOverrides, PopClock, Wall, member_name_from_key,
};
use crate::io::Output;
use crate::limits::OVERRIDE_BUCKETS;
use crate::replica::output::Peer;

#[deprecated(note = "renamed to `MergeResult`")]
#[doc(hidden)]
pub type Joined = MergeResult;

#[deprecated(note = "renamed to `OutgoingMessage`")]
#[doc(hidden)]
pub type Send = OutgoingMessage;

#[deprecated(note = "renamed to `MIN_CLOCKS`")]
#[doc(hidden)]
pub const CLOCKS: usize = MIN_CLOCKS;

#[deprecated(note = "renamed to `member_name_from_key`")]
#[doc(hidden)]
#[must_use]
pub fn member_of(key: &str) -> Option<&str> {
    member_name_from_key(key)
}

impl Overrides {
    #[deprecated(note = "renamed to `is_fully_published`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn is_settled(&self) -> bool {
        self.is_fully_published()
    }

    #[deprecated(note = "renamed to `snapshot_for_disk`")]
    #[doc(hidden)]
    #[must_use]
    pub fn kept(&self) -> PersistedOverrides {
        self.snapshot_for_disk()
    }

    #[deprecated(note = "renamed to `take_member_changes`")]
    #[doc(hidden)]
    pub fn take_members(&mut self) -> Vec<(Arc<str>, Arc<Decision>, bool)> {
        self.take_member_changes()
    }

    #[deprecated(note = "renamed to `build_member_notice`")]
    #[doc(hidden)]
    #[must_use]
    pub fn telling(&self, key: &Arc<str>, decision: &Arc<Decision>) -> Option<Body> {
        self.build_member_notice(key, decision)
    }

    #[deprecated(note = "renamed to `apply_request`")]
    #[doc(hidden)]
    pub fn decide(
        &mut self,
        now: Time,
        me: Actor,
        request: DecisionRequest,
        out: &mut VecDeque<Output>,
    ) -> Result<Decided, DecisionError> {
        self.apply_request(now, me, request, out)
    }

    #[deprecated(note = "renamed to `handle_message`")]
    #[doc(hidden)]
    pub fn handle(
        &mut self,
        now: Time,
        from: Peer,
        body: &ArchivedOverridesBody,
        out: &mut VecDeque<Output>,
    ) {
        self.handle_message(now, from, body, out);
    }

    #[deprecated(note = "renamed to `on_peer_digest`")]
    #[doc(hidden)]
    pub fn peer_digest(&mut self, now: Time, from: Peer, equal: bool) {
        self.on_peer_digest(now, from, equal);
    }

    #[deprecated(note = "renamed to `take_outgoing_messages`")]
    #[doc(hidden)]
    pub fn take_sends(&mut self) -> Vec<OutgoingMessage> {
        self.take_outgoing_messages()
    }

    #[deprecated(note = "renamed to `on_own_eviction_received`")]
    #[doc(hidden)]
    pub fn hear_own(
        &mut self,
        now: Time,
        wire_decision: &WireDecision,
        out: &mut VecDeque<Output>,
    ) {
        self.on_own_eviction_received(now, wire_decision, out);
    }

    #[deprecated(note = "renamed to `find_live_peer`")]
    #[doc(hidden)]
    #[must_use]
    pub fn peer(&self, node: NodeId) -> Option<Peer> {
        self.find_live_peer(node)
    }
}

impl PopClock {
    #[deprecated(note = "renamed to `set_own_wall_clock`")]
    #[doc(hidden)]
    pub fn set_own(&mut self, own: Wall) {
        self.set_own_wall_clock(own);
    }

    #[deprecated(note = "renamed to `record_peer_clock`")]
    #[doc(hidden)]
    pub fn hear(&mut self, now: Time, from: NodeId, wall_ms: u64, synchronised: bool) {
        self.record_peer_clock(now, from, wall_ms, synchronised);
    }

    #[deprecated(note = "renamed to `retain_live_members`")]
    #[doc(hidden)]
    pub fn set_living(&mut self, living: impl Fn(NodeId) -> bool) {
        self.retain_live_members(living)
    }

    #[deprecated(note = "renamed to `fall_back_to_available_clocks`")]
    #[doc(hidden)]
    pub fn settle(&mut self, now: Time, others: Option<usize>) {
        self.fall_back_to_available_clocks(now, others);
    }

    #[deprecated(note = "renamed to `now_or_local_ms`")]
    #[doc(hidden)]
    #[must_use]
    pub fn guess_ms(&self, now: Time) -> u64 {
        self.now_or_local_ms(now)
    }

    #[deprecated(note = "renamed to `trusted_now_ms`")]
    #[doc(hidden)]
    #[must_use]
    pub fn trusted_ms(&self, now: Time) -> Option<u64> {
        self.trusted_now_ms(now)
    }

    #[deprecated(note = "renamed to `to_monotonic_time`")]
    #[doc(hidden)]
    #[must_use]
    pub fn when(&self, pop_ms: u64) -> Time {
        self.to_monotonic_time(pop_ms)
    }

    #[deprecated(note = "renamed to `fallback_deadline`")]
    #[doc(hidden)]
    #[must_use]
    pub fn patience(&self) -> Time {
        self.fallback_deadline()
    }

    #[deprecated(note = "renamed to `source_clock_count`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn clocks(&self) -> usize {
        self.source_clock_count()
    }

    #[deprecated(note = "renamed to `own_clock_offset_ms`")]
    #[doc(hidden)]
    #[must_use]
    pub fn own_error_ms(&self) -> i64 {
        self.own_clock_offset_ms()
    }

    #[deprecated(note = "renamed to `peer_clock_offset_ms`")]
    #[doc(hidden)]
    #[must_use]
    pub fn error_ms_of(&self, node: NodeId) -> Option<(i64, Time)> {
        self.peer_clock_offset_ms(node)
    }
}

impl Decision {
    #[deprecated(note = "renamed to `from_wire`")]
    #[doc(hidden)]
    #[must_use]
    pub fn of_wire(wire_decision: &wire::Decision) -> Option<Self> {
        Self::from_wire(wire_decision)
    }

    #[deprecated(note = "renamed to `is_valid_target`")]
    #[doc(hidden)]
    #[must_use]
    pub fn suits(&self, name: &str) -> bool {
        self.is_valid_target(name)
    }

    #[deprecated(note = "renamed to `is_inactive`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_over(&self, pop_ms: Option<u64>) -> bool {
        self.is_inactive(pop_ms)
    }
}

impl Map {
    #[deprecated(note = "renamed to `merge_override`")]
    #[doc(hidden)]
    pub fn join(
        &mut self,
        name: &Arc<str>,
        decision: &Arc<Decision>,
        pop_ms: Option<u64>,
    ) -> MergeResult {
        self.merge_override(name, decision, pop_ms)
    }

    #[deprecated(note = "renamed to `has_room_for`")]
    #[doc(hidden)]
    #[must_use]
    pub fn has_room<'a>(&self, names: impl Iterator<Item = &'a Arc<str>>) -> bool {
        self.has_room_for(names)
    }

    #[deprecated(note = "renamed to `expire_overrides`")]
    #[doc(hidden)]
    pub fn end(&mut self, pop_ms: u64) -> Vec<(Arc<str>, Arc<Decision>)> {
        self.expire_overrides(pop_ms)
    }

    #[deprecated(note = "renamed to `next_expiry_ms`")]
    #[doc(hidden)]
    #[must_use]
    pub fn next_end(&self) -> Option<u64> {
        self.next_expiry_ms()
    }

    #[deprecated(note = "renamed to `active_override`")]
    #[doc(hidden)]
    #[must_use]
    pub fn in_force(&self, name: &str) -> Option<&Arc<Decision>> {
        self.active_override(name)
    }

    #[deprecated(note = "renamed to `latest_override`")]
    #[doc(hidden)]
    #[must_use]
    pub fn last(&self, name: &str) -> Option<(&Arc<Decision>, bool)> {
        self.latest_override(name)
    }

    #[deprecated(note = "renamed to `iter`")]
    #[doc(hidden)]
    pub fn all(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Decision>, bool)> {
        self.iter()
    }

    #[deprecated(note = "renamed to `bucket_hashes`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn sums(&self) -> &[u64; OVERRIDE_BUCKETS] {
        self.bucket_hashes()
    }

    #[deprecated(note = "renamed to `bucket_index`")]
    #[doc(hidden)]
    #[must_use]
    pub fn bucket(name: &str) -> usize {
        Self::bucket_index(name)
    }

    #[deprecated(note = "renamed to `max_counter`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn greatest(&self) -> u64 {
        self.max_counter()
    }

    #[deprecated(note = "renamed to `observe_counter`")]
    #[doc(hidden)]
    pub fn saw(&mut self, counter: u64) {
        self.observe_counter(counter);
    }
}
