//! Merges deltas of other actors' logs into the store.
//!
//! A delta is applied atomically. It must start at a sequence number that this node has already
//! reached, and it raises this node's claim to its own end. Equal claims imply equal state, so any
//! peer can supply the delta.

use watchfire_wire::message::replica::Delta;

use super::arena::Arena;
use super::cells::{Cell, NIL};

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

/// Applies the validated `delta` to `arena`.
pub(super) fn apply_delta(arena: &mut Arena, delta: &Delta) {
    let log = arena.logs.get_or_insert(delta.actor);
    if delta.snapshot {
        replace_log_with_snapshot(arena, log, delta);
    } else {
        let claim = arena.logs[log].seq;
        append_slots_above(arena, log, delta, claim);
    }
    arena.logs.update_log(log, |log| {
        log.seq = delta.hi;
        log.trim = log.trim.max(delta.trim);
    });
    // The author has garbage-collected its released slots up to the trim point.
    let trim = arena.logs[log].trim;
    while let Some(cell) = arena.oldest_released_cell(log, trim) {
        arena.remove_slot(cell);
    }
}

/// Implements the seeded bugs that apply each part of a reply as it arrives. If `raise` is set,
/// also advances the log's sequence number.
pub(super) fn apply_partial_delta(arena: &mut Arena, delta: &Delta, raise: bool) {
    if !is_well_formed(delta) {
        return;
    }
    let log = arena.logs.get_or_insert(delta.actor);
    let last = arena.cells_newest_first(&arena.logs[log]).next();
    let last = last.map_or(0, |cell| arena.slots[cell].seq);
    append_slots_above(arena, log, delta, last);
    if raise {
        arena
            .logs
            .update_log(log, |log| log.seq = log.seq.max(delta.hi));
    }
}

/// Stores the slots of `delta` whose sequence numbers are greater than `above` in `log`.
fn append_slots_above(arena: &mut Arena, log: u32, delta: &Delta, above: u64) {
    for slot in &delta.slots {
        if slot.seq > above {
            let check = arena.checks.get_or_insert(slot.check);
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
    let mut at = arena.logs[log].head;
    while at != NIL {
        let Cell { seq, next, .. } = arena.slots[at];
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
pub(super) fn is_well_formed(delta: &Delta) -> bool {
    let mut above = if delta.snapshot { 0 } else { delta.lo };
    for slot in &delta.slots {
        if slot.seq <= above || slot.seq > delta.hi {
            return false;
        }
        above = slot.seq;
    }
    delta.lo <= delta.hi && delta.trim <= delta.hi
}
