//! Merges deltas of other actors' logs into the store.
//!
//! A delta is applied atomically. It must start at a sequence number that this node has already
//! reached, and it raises this node's claim to its own end. Equal claims imply equal state, so any
//! peer can supply the delta.

use watchfire_wire::Actor;
use watchfire_wire::message::replica::Delta;

use super::arena::Arena;
use super::cells::{Cell, NIL};
use super::floors::Floors;
use super::quota::SlotQuota;
use crate::limits;
use crate::mutations::{Mutation, Mutations};

/// The result of applying a delta to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The delta was applied.
    New,
    /// The store already contained the whole delta.
    Known,
    /// The delta belongs to this node's own log, which only this node may write. The value is the
    /// delta's last sequence number.
    Own(u64),
    /// The delta was rejected because its author's epoch is below the accepted minimum, or because
    /// its author was evicted.
    BelowFloor,
    /// The delta was rejected because it starts after the last sequence number in this node's copy
    /// of the log.
    Gap,
    /// The delta was rejected because its sequence numbers are inconsistent.
    Malformed,
    /// The delta was rejected because a record's logical timestamp (term) is higher than a correct
    /// writer can have reached. The log's sequence number does not advance, so the same delta may
    /// be accepted later.
    Implausible,
    /// The delta was rejected because its author's node would exceed its quota of slots for checks
    /// that are not configured on this node.
    Foreign,
    /// The delta was rejected because the limit on stored logs or slots is reached.
    Full,
}

/// The limits and local state against which a delta is validated.
#[derive(Clone, Copy)]
pub(super) struct MergeLimits<'a> {
    pub(super) me: Actor,
    pub(super) floors: &'a Floors,
    pub(super) quota: &'a SlotQuota,
    /// The greatest term that is currently accepted.
    pub(super) term_max: u64,
    pub(super) mutations: Mutations,
}

/// Validates `delta` against `merge_limits`, and applies it to `arena` either completely or not at
/// all.
pub(super) fn apply_delta(
    arena: &mut Arena,
    delta: &Delta,
    merge_limits: &MergeLimits<'_>,
) -> Applied {
    if let Some(refused) = rejection_reason(arena, delta, merge_limits) {
        return refused;
    }
    let log = arena.logs_mut().get_or_insert(delta.actor);
    if delta.snapshot {
        replace_log_with_snapshot(arena, log, delta);
    } else {
        let claim = arena.log_at(log).seq;
        append_slots_above(arena, log, delta, claim);
    }
    arena.logs_mut().update_log(log, |log| {
        log.seq = delta.hi;
        log.trim = log.trim.max(delta.trim);
    });
    // The author has garbage-collected its released slots up to the trim point.
    let trim = arena.log_at(log).trim;
    while let Some(cell) = arena.oldest_released_cell(log, trim) {
        arena.remove_slot(cell);
    }
    Applied::New
}

/// Returns the reason why `delta` must not be applied, or `None` if it can be applied.
fn rejection_reason(
    arena: &Arena,
    delta: &Delta,
    merge_limits: &MergeLimits<'_>,
) -> Option<Applied> {
    let actor = delta.actor;
    if actor == merge_limits.me {
        return Some(Applied::Own(delta.hi));
    }
    if merge_limits.floors.is_below_floor(actor) || merge_limits.floors.is_blocked(actor.node) {
        return Some(Applied::BelowFloor);
    }
    if !is_well_formed(delta) {
        return Some(Applied::Malformed);
    }
    if delta
        .slots
        .iter()
        .any(|slot| slot.term > merge_limits.term_max)
        && !merge_limits.mutations.is_enabled(Mutation::AnyTerm)
    {
        return Some(Applied::Implausible);
    }
    let known = arena.logs().index_of(actor);
    let claim = known.map_or(0, |log| arena.log_at(log).seq);
    if delta.hi < claim || (delta.hi == claim && !delta.snapshot && known.is_some()) {
        return Some(Applied::Known);
    }
    if !delta.snapshot && delta.lo > claim {
        return Some(Applied::Gap);
    }
    if merge_limits.quota.is_exceeded_by(arena, known, delta)
        && !merge_limits
            .mutations
            .is_enabled(Mutation::ForeignWithoutShare)
    {
        return Some(Applied::Foreign);
    }
    let is_full = arena.len() + delta.slots.len() > limits::SLOTS
        || (known.is_none() && arena.logs().len() >= limits::LOGS);
    is_full.then_some(Applied::Full)
}

/// Implements the seeded bugs that apply each part of a reply as it arrives. If `raise` is set,
/// also advances the log's sequence number.
pub(super) fn apply_partial_delta(arena: &mut Arena, delta: &Delta, raise: bool) {
    if !is_well_formed(delta) {
        return;
    }
    let log = arena.logs_mut().get_or_insert(delta.actor);
    let last = arena.cells_newest_first(arena.log_at(log)).next();
    let last = last.map_or(0, |cell| arena.cell_at(cell).seq);
    append_slots_above(arena, log, delta, last);
    if raise {
        arena
            .logs_mut()
            .update_log(log, |log| log.seq = log.seq.max(delta.hi));
    }
}

/// Stores the slots of `delta` whose sequence numbers are greater than `above` in `log`.
fn append_slots_above(arena: &mut Arena, log: u32, delta: &Delta, above: u64) {
    for slot in &delta.slots {
        if slot.seq > above {
            let check = arena.get_or_insert_check(slot.check);
            arena.insert_slot(log, check, *slot);
        }
    }
}

/// Replaces all slots of `log` with those of the snapshot `delta`. Identical slots stay in place,
/// so that their checks are not reported as changed.
fn replace_log_with_snapshot(arena: &mut Arena, log: u32, delta: &Delta) {
    let (mut retained, mut above) = (0, 0);
    // In a consistent copy, every slot of the snapshot below the local claim is already stored.
    // From the first slot that contradicts this, all slots are taken from the delta.
    let mut is_consistent = true;
    let mut at = arena.log_at(log).head;
    while at != NIL {
        let &Cell { seq, next, .. } = arena.cell_at(at);
        let counterpart = delta.slots.get(retained).filter(|slot| slot.seq <= seq);
        is_consistent &= counterpart.is_none_or(|slot| *slot == arena.slot_in_cell(at));
        if is_consistent && counterpart.is_some() {
            (retained, above) = (retained + 1, seq);
        } else {
            arena.remove_slot(at);
        }
        at = next;
    }
    arena.prune_release_queue(log);
    append_slots_above(arena, log, delta, above);
}

/// Returns whether the slots of `delta` have ascending sequence numbers within its bounds, and the
/// bounds are consistent.
fn is_well_formed(delta: &Delta) -> bool {
    let mut above = if delta.snapshot { 0 } else { delta.lo };
    for slot in &delta.slots {
        if slot.seq <= above || slot.seq > delta.hi {
            return false;
        }
        above = slot.seq;
    }
    delta.lo <= delta.hi && delta.trim <= delta.hi
}
