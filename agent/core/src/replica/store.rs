//! The replicated store, which holds each actor's latest slot for each check.
//!
//! Only an actor writes its own slots, and each change takes one sequence number. All copies of a
//! log at the same sequence number are therefore identical: equal claims imply equal state. This
//! module implements reads and local writes. The module `arena` defines the memory layout, `merge`
//! applies other actors' writes, and `delta` computes what peers lack.

use watchfire_wire::message::replica::{Claim, Cover, Delta, Head, Hold, Slot, Value};
use watchfire_wire::{Actor, CheckId, NodeId};
use xxhash_rust::xxh3::xxh3_64;

use super::arena::Arena;
use super::cells::{AuthoredSlot, NIL, append_actor_bytes};
use super::delta::{MAX_ACTOR, PullReply, PullRequest};
use super::floors::Floors;
use super::merge::{self, Applied};
use super::quota::SlotQuota;
use crate::limits;
use crate::mutations::{Mutation, Mutations};

/// One node's copy of the replicated verdict records (slots) of all agent instances.
#[derive(Clone, Debug)]
pub struct Store {
    me: Actor,
    pub(super) arena: Arena,
    pub(crate) floors: Floors,
    pub(super) quota: SlotQuota,
    /// The highest sequence number of this node's own log that a peer has pulled or holds. The slots up
    /// to that number are propagating through the POP.
    pub(crate) own_seq_sent: u64,
    /// The greatest term that is currently accepted in a delta.
    pub(super) term_max: u64,
    pub(super) mutations: Mutations,
}

impl Store {
    /// Creates an empty store whose local writes go to the log of `me`.
    #[must_use]
    pub fn new(me: Actor, mutations: Mutations) -> Self {
        Self {
            me,
            arena: Arena::new(mutations),
            floors: Floors::default(),
            quota: SlotQuota::with_minimum(limits::FOREIGN_SLOTS_MIN),
            own_seq_sent: 0,
            term_max: u64::MAX,
            mutations,
        }
    }

    /// Sets the minimum quota of slots per node name for checks that are not configured on this
    /// node.
    pub(super) const fn with_min_foreign_quota(mut self, minimum: usize) -> Self {
        self.quota = SlotQuota::with_minimum(minimum);
        self
    }

    /// Returns the agent instance that authors this store's local writes.
    #[must_use]
    pub const fn local_actor(&self) -> Actor {
        self.me
    }

    /// Returns a 64-bit hash of all slots and sequence numbers. Stores with equal content have
    /// equal digests.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.arena.logs.digest()
    }

    /// Returns the latest sequence number and the digest of the local copy of `actor`'s log, or
    /// `None` if there is no copy.
    #[must_use]
    pub fn log_seq_and_digest(&self, actor: Actor) -> Option<(u64, u64)> {
        let log = self.arena.logs.get(actor)?;
        Some((log.seq, log.digest()))
    }

    /// Iterates over the actor and latest sequence number of each stored log, sorted by actor.
    pub fn iter_log_positions(&self) -> impl Iterator<Item = (Actor, u64)> + '_ {
        let logs = self.arena.logs.iter_range(..);
        logs.map(|log| (log.actor, log.seq))
    }

    /// Returns the minimum accepted epochs and the blocked nodes, which determine whose logs are
    /// rejected.
    #[must_use]
    pub const fn floors(&self) -> &Floors {
        &self.floors
    }

    /// Returns the total number of slots in all logs.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.arena.slots.len()
    }

    /// Returns whether the store has no slots.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.arena.slots.len() == 0
    }

    /// Returns the number of checks for which `actor` has the winning slot.
    #[must_use]
    pub(crate) fn winning_slot_count(&self, actor: Actor) -> u32 {
        self.arena.logs.get(actor).map_or(0, |log| log.wins)
    }

    /// Returns the winning slot of `check`, which is the greatest by `(term, priority, actor,
    /// seq)`.
    #[must_use]
    pub fn winning_slot(&self, check: CheckId) -> Option<AuthoredSlot> {
        let known = self.arena.find_check(check)?;
        (known.winner != NIL).then(|| self.arena.authored_slot(known.winner))
    }

    /// Returns the slot that provides the verdict of `check`. The predicate `is_live` reports
    /// whether an actor is a live member.
    ///
    /// This is the winning slot, unless its author is dead or has left. In that case, the greatest
    /// live, measured slot of a live member takes precedence despite its lower term. That member's
    /// next write supersedes the winning slot, after which the two agree again.
    #[must_use]
    pub(crate) fn effective_slot(
        &self,
        check: CheckId,
        is_live: impl Fn(Actor) -> bool,
    ) -> Option<AuthoredSlot> {
        let arena = &self.arena;
        let known = arena.find_check(check)?;
        if known.winner == NIL {
            return None;
        }
        let winner = arena.authored_slot(known.winner);
        if is_live(winner.actor) || self.mutations.is_enabled(Mutation::DeadOutrankTheLiving) {
            return Some(winner);
        }
        let measures = |&at: &u32| {
            let cell = &arena.slots[at];
            cell.hold == Hold::Live
                && cell.reason.unmeasured().is_none()
                && is_live(arena.logs[cell.log].actor)
        };
        let measured = arena.iter_check_cells(known.chain).filter(measures);
        let best = measured.max_by_key(|&at| arena.precedence_key(at));
        Some(best.map_or(winner, |best| arena.authored_slot(best)))
    }

    /// Loads the slots of `checks` into the CPU cache before they are read. See
    /// [`prefetch`](crate::prefetch).
    pub(crate) fn prefetch_slots(&self, checks: impl Iterator<Item = CheckId>) {
        self.arena.prefetch_slots(checks);
    }

    /// Iterates over all actors' slots for `check`, in unspecified order.
    pub fn slots_for_check(&self, check: CheckId) -> impl Iterator<Item = AuthoredSlot> + '_ {
        let known = self.arena.find_check(check);
        let chain = self
            .arena
            .iter_check_cells(known.map_or(NIL, |known| known.chain));
        chain.map(|cell| self.arena.authored_slot(cell))
    }

    /// Iterates over the actors that have declined to probe `check`. Reads no slots in the common
    /// case that no actor has declined.
    pub fn declining_actors(&self, check: CheckId) -> impl Iterator<Item = Actor> + '_ {
        let known = self.arena.find_check(check);
        let declined = known.filter(|known| known.declined > 0);
        let chain = self
            .arena
            .iter_check_cells(declined.map_or(NIL, |known| known.chain));
        let cells = chain.map(|cell| &self.arena.slots[cell]);
        let decline = cells.filter(|cell| cell.hold == Hold::Declined);
        decline.map(|cell| self.arena.logs[cell.log].actor)
    }

    /// Returns the slot that `actor` has written for `check`, if any.
    #[must_use]
    pub fn find_slot(&self, actor: Actor, check: CheckId) -> Option<Slot> {
        let log = self.arena.logs.index_of(actor)?;
        let cell = self.arena.find_cell(self.arena.find_check(check)?, log)?;
        Some(self.arena.slot_in_cell(cell))
    }

    /// Iterates over all slots in the log of `actor`, oldest first.
    pub fn slots_by_actor(&self, actor: Actor) -> impl Iterator<Item = Slot> + '_ {
        let head = self.arena.logs.get(actor).map_or(NIL, |log| log.head);
        let cells = self.arena.slots.iter_linked_list(head, |cell| cell.next);
        cells.map(|cell| self.arena.slot_in_cell(cell))
    }

    /// Writes this node's verdict record for `check`, and returns the new head of its log. If this
    /// node's record already wins, the term (logical timestamp) stays the same. Otherwise, it is
    /// the winning record's term plus one.
    pub fn write_slot(&mut self, check: CheckId, priority: u64, value: Value) -> Head {
        let arena = &mut self.arena;
        let me = arena.logs.get_or_insert(self.me);
        let at = arena.checks.get_or_insert(check);
        let winner = Some(arena.checks[at].winner).filter(|&cell| cell != NIL);
        let term = match winner.map(|cell| &arena.slots[cell]) {
            None => 1,
            Some(cell) if cell.log == me => cell.term,
            Some(cell) => cell.term.saturating_add(1),
        };
        let mut value = value;
        if self.mutations.is_enabled(Mutation::TalkMerge)
            && let Some(winner) = winner
        {
            // The seeded bug needs to know which write this one overwrote.
            value.confirmed_by = NodeId(arena.hash_actor_and_seq(winner));
        }
        let slot = Slot {
            check,
            seq: 0,
            term,
            priority,
            hold: Hold::Live,
            value,
        };
        arena.append_slot(me, at, slot)
    }

    /// Records that this node's own log has been sent to a peer up to the sequence number `own`.
    pub(crate) fn record_own_seq_sent(&mut self, own: u64) {
        self.own_seq_sent = self.own_seq_sent.max(own);
    }

    /// Records that this node has stopped probing `check`, by marking its slot as released, or as
    /// declined if `declined` is set.
    ///
    /// The slot keeps its term and verdict. It also records `contrary`, the number of consecutive
    /// outcomes against that verdict, and the `successor` that continues probing. Returns the log's
    /// new head, or `None` if this node has no slot for `check` or the slot already has at least
    /// that mark.
    pub(crate) fn release_check(
        &mut self,
        check: CheckId,
        contrary: u8,
        declined: bool,
        successor: Option<NodeId>,
    ) -> Option<Head> {
        let mut slot = self.find_slot(self.me, check)?;
        let hold = if declined {
            Hold::Declined
        } else {
            Hold::Released
        };
        if slot.hold >= hold {
            return None;
        }
        slot.hold = hold;
        slot.value.contrary = contrary;
        slot.value.confirmed_by = successor.unwrap_or(self.me.node);
        if self.mutations.is_enabled(Mutation::ReleaseWinsTerm) {
            slot.term = self
                .winning_slot(check)
                .map_or(0, |authored| authored.slot.term)
                + 1;
        }
        Some(self.append_own_slot(slot))
    }

    /// Records that this node declines to probe `check`, so that other members do not wait for it.
    /// Creates a slot with term 0 if this node has none. The term is never raised, so the slot
    /// cannot win unless this node's earlier slot did.
    pub(crate) fn decline_check(
        &mut self,
        check: CheckId,
        priority: u64,
        value: Value,
    ) -> Option<Head> {
        if self.find_slot(self.me, check).is_some() {
            return self.release_check(check, value.contrary, true, None);
        }
        Some(self.append_own_slot(Slot {
            check,
            seq: 0,
            term: 0,
            priority,
            hold: Hold::Declined,
            value,
        }))
    }

    /// Garbage-collects this node's released slots, oldest first, and advances the log's trim
    /// point. Returns the new head if a slot was removed.
    ///
    /// The callback `select_action` receives each slot and whether it is the winning slot, and
    /// selects an action. Collection stops at the first [`Collect::Keep`], so that the trim point
    /// alone shows peers which slots were removed. [`Collect::Renew`] gets past a winning slot by
    /// rewriting it at the end of the log.
    pub(crate) fn garbage_collect_released(
        &mut self,
        mut select_action: impl FnMut(Slot, bool) -> Collect,
    ) -> Option<Head> {
        let arena = &mut self.arena;
        let me = arena.logs.index_of(self.me)?;
        let mut trim = 0;
        let mut renew = Vec::new();
        let last = arena.logs[me].seq;
        while let Some(cell) = arena.oldest_released_cell(me, last) {
            let slot = arena.slot_in_cell(cell);
            let wins = arena.checks[arena.slots[cell].check].winner == cell;
            match select_action(slot, wins) {
                Collect::Keep => break,
                Collect::Drop => {}
                Collect::Renew => renew.push(slot),
            }
            arena.remove_slot(cell);
            trim = slot.seq;
        }
        if trim == 0 {
            return None;
        }
        if self.mutations.is_enabled(Mutation::CollectWithoutTrim) {
            arena.logs.update_log(me, |_| {});
            return None;
        }
        // Garbage collection takes a sequence number like any other change, so that equal claims
        // still imply equal state.
        arena.logs.update_log(me, |log| {
            log.trim = trim;
            log.seq += 1;
        });
        for slot in renew {
            self.append_own_slot(slot);
        }
        Some(self.arena.logs[me].head())
    }

    /// Raises the minimum accepted epoch of `node` to `epoch` and deletes the node's logs with
    /// lower epochs, which peers then cannot reintroduce. Never deletes this store's current log.
    /// Returns the number of deleted logs.
    pub(crate) fn raise_floor(&mut self, node: NodeId, epoch: u64) -> usize {
        let epoch = self.floors.raise_floor(node, epoch);
        let me = self.me;
        self.remove_logs_matching(node, |actor| actor.epoch < epoch && actor != me)
    }

    /// Deletes all logs and the floor of `node`, and rejects its deltas until it is unblocked.
    pub(super) fn block_node(&mut self, node: NodeId) {
        self.remove_logs_matching(node, |_| true);
        self.floors.block_node(node);
    }

    fn remove_logs_matching(&mut self, node: NodeId, which: impl Fn(Actor) -> bool) -> usize {
        let is_live = self.arena.logs.iter_for_node(node);
        let gone: Vec<Actor> = is_live
            .map(|log| log.actor)
            .filter(|&actor| which(actor))
            .collect();
        for &actor in &gone {
            self.arena.remove_log(actor);
        }
        gone.len()
    }

    /// Switches local writes to the log of the new actor `me`, and rewrites this node's live slots
    /// there. The previous log remains, like that of any former agent instance.
    pub(crate) fn switch_local_actor(&mut self, me: Actor) {
        let mine: Vec<Slot> = self.slots_by_actor(self.me).collect();
        self.me = me;
        self.own_seq_sent = 0;
        for slot in mine {
            // The previous actor counts as another author, so overwriting its winning slot raises
            // the term. Released and declined slots stay in the previous log.
            if slot.hold == Hold::Live {
                self.write_slot(slot.check, slot.priority, slot.value);
            }
        }
        // Peers do not store logs below a floor, so delete the previous log if it is below one.
        if let Some(floor) = self.floors.min_epoch(me.node) {
            self.raise_floor(me.node, floor);
        }
    }

    /// Returns the checks whose slots have changed since the last call, without duplicates.
    pub fn take_changed_checks(&mut self) -> Vec<CheckId> {
        self.arena.checks.take_changed_checks()
    }

    /// Sets whether `check` is configured on this node. Slots of unconfigured checks count against
    /// their author's quota.
    pub(crate) fn set_check_configured(&mut self, check: CheckId, configured: bool) {
        if self.arena.set_configured(check, configured) {
            self.quota.update_configured_count(configured);
        }
    }

    /// Validates `delta`, and merges it into the store either completely or not at all.
    pub fn apply_delta(&mut self, delta: &Delta) -> Applied {
        if let Some(refused) = self.rejection_reason(delta) {
            return refused;
        }
        merge::apply_delta(&mut self.arena, delta);
        Applied::New
    }

    /// Returns the reason why `delta` must not be applied, or `None` if it can be applied.
    fn rejection_reason(&self, delta: &Delta) -> Option<Applied> {
        let (actor, arena) = (delta.actor, &self.arena);
        if actor == self.me {
            return Some(Applied::Own(delta.hi));
        }
        if self.floors.is_below_floor(actor) || self.floors.is_blocked(actor.node) {
            return Some(Applied::BelowFloor);
        }
        if !merge::is_well_formed(delta) {
            return Some(Applied::Malformed);
        }
        if delta.slots.iter().any(|slot| slot.term > self.term_max)
            && !self.mutations.is_enabled(Mutation::AnyTerm)
        {
            return Some(Applied::Implausible);
        }
        let known = arena.logs.index_of(actor);
        let claim = known.map_or(0, |log| arena.logs[log].seq);
        if delta.hi < claim || (delta.hi == claim && !delta.snapshot && known.is_some()) {
            return Some(Applied::Known);
        }
        if !delta.snapshot && delta.lo > claim {
            return Some(Applied::Gap);
        }
        if self.quota.is_exceeded_by(arena, known, delta)
            && !self.mutations.is_enabled(Mutation::ForeignWithoutShare)
        {
            return Some(Applied::Foreign);
        }
        let is_full = arena.slots.len() + delta.slots.len() > limits::SLOTS
            || (known.is_none() && arena.logs.len() >= limits::LOGS);
        is_full.then_some(Applied::Full)
    }

    /// Implements the seeded bugs that apply each part of a reply as it arrives. If `raise` is set,
    /// also advances the log's sequence number.
    pub(super) fn apply_partial_delta(&mut self, delta: &Delta, raise: bool) {
        if delta.actor != self.me {
            merge::apply_partial_delta(&mut self.arena, delta, raise);
        }
    }

    /// Builds the reply to a pull from `requester`. The reply contains the slots that are newer
    /// than `claims`, and every log within `cover` that `claims` does not list.
    #[must_use]
    pub fn build_pull_reply(
        &self,
        requester: Actor,
        claims: &[Claim],
        cover: Option<Cover>,
    ) -> PullReply {
        self.prepare_pull_request(requester, claims, cover)
            .build_reply()
    }

    /// Returns the delta of `actor`'s log that starts after `above`, unless it has more than
    /// `slots_max` slots or would have to be a snapshot.
    pub(super) fn delta_above(&self, actor: Actor, above: u64, slots_max: usize) -> Option<Delta> {
        let claims = [Claim {
            actor,
            seq: above,
            digest: 0,
        }];
        let request = self.prepare_pull_request(self.me, &claims, None);
        let reply =
            (request.count_reply_slots(slots_max) <= slots_max).then(|| request.build_reply());
        let delta = reply?
            .deltas
            .pop()
            .filter(|delta| delta.trim <= above && above < delta.hi)?;
        Some(Delta {
            snapshot: false,
            ..delta
        })
    }

    /// Combines a pull from `requester` with this store's state, so that a reply can be sized or
    /// built.
    pub(super) const fn prepare_pull_request<'a>(
        &'a self,
        requester: Actor,
        claims: &'a [Claim],
        cover: Option<Cover>,
    ) -> PullRequest<'a> {
        PullRequest {
            arena: &self.arena,
            floors: &self.floors,
            me: self.me,
            requester,
            claims,
            cover,
        }
    }

    /// Returns up to `at_most` version vector entries (claims), starting at the actor `first`, and
    /// the range of actors that they describe completely. If no logs remain after them, the range
    /// ends at the greatest possible actor.
    #[must_use]
    pub(crate) fn claims_starting_at(&self, first: Actor, at_most: usize) -> (Vec<Claim>, Cover) {
        let mut logs = self.arena.logs.iter_range(first..);
        let claims = logs.by_ref().take(at_most).map(|log| Claim {
            actor: log.actor,
            seq: log.seq,
            digest: log.digest(),
        });
        let claims: Vec<Claim> = claims.collect();
        let last = match (logs.next(), claims.last()) {
            (Some(_), Some(claim)) => claim.actor,
            _ => MAX_ACTOR,
        };
        (claims, Cover { first, last })
    }

    /// Returns the version vector entry (claim) to send in a pull for the log of `actor`. Its
    /// sequence number is 0 if the log is not stored.
    #[must_use]
    pub(crate) fn claim_for_actor(&self, actor: Actor) -> Claim {
        let (seq, digest) = self.log_seq_and_digest(actor).unwrap_or((0, 0));
        Claim { actor, seq, digest }
    }

    /// Sets the local weight of `node`. Has no effect unless the seeded bug `ViewPriority` is
    /// enabled.
    pub(crate) fn set_view_weight(&mut self, node: NodeId, weight: u64) {
        self.arena.set_view_weight(node, weight);
    }

    /// Returns a hash of all state that affects the store's future behavior, so that a model
    /// checker can detect equal states.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut bytes = Vec::with_capacity(256);
        append_actor_bytes(&mut bytes, self.me);
        bytes.extend_from_slice(&self.digest().to_le_bytes());
        for log in self.arena.logs.iter_range(..) {
            append_actor_bytes(&mut bytes, log.actor);
            bytes.extend_from_slice(&log.digest().to_le_bytes());
            bytes.extend_from_slice(&log.seq.to_le_bytes());
        }
        for (node, epoch) in self.floors.iter() {
            bytes.extend_from_slice(&node.0.to_le_bytes());
            bytes.extend_from_slice(&epoch.to_le_bytes());
        }
        xxh3_64(&bytes)
    }

    fn append_own_slot(&mut self, slot: Slot) -> Head {
        let me = self.arena.logs.get_or_insert(self.me);
        let at = self.arena.checks.get_or_insert(slot.check);
        self.arena.append_slot(me, at, slot)
    }
}

/// The action that `Store::garbage_collect_released` takes for one released slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Collect {
    /// Keeps the slot and stops collecting, so all slots released after it are also kept.
    Keep,
    /// Deletes the slot.
    Drop,
    /// Rewrites the slot at the end of the log, so that the slots released after it can be deleted.
    Renew,
}
