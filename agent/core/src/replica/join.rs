//! Taking in what other actors wrote.
//!
//! A delta is applied whole or not at all, builds on a claim that is held, and
//! raises the claim to its own end. By the rule that equal claims imply equal
//! state it does not matter from whom it comes.

use watchfire_wire::Actor;
use watchfire_wire::message::replica::Delta;

use super::arena::Arena;
use super::cells::{Cell, NIL};
use super::floors::Floors;
use super::share::SlotQuota;
use crate::limits;
use crate::mutations::{Mutation, Mutations};

/// What became of a delta.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// It brought something new.
    New,
    /// All of it was known.
    Known,
    /// It is of this node's own present life: nobody else writes that. The
    /// number is the last that its sender believes in.
    Own(u64),
    /// Its author is gone for good, behind a floor, or was put out.
    BelowFloor,
    /// It builds on a claim that is not held here (any more).
    Gap,
    /// Its numbers contradict each other; nothing was changed.
    Malformed,
    /// A term in it is beyond what any honest writer can have come to; nothing
    /// was changed, the claim neither, so that equal claims stay equal state. It
    /// may be plausible later.
    Implausible,
    /// It has more slots on checks that nobody configures here than its name's
    /// share; nothing was changed, as above.
    Foreign,
    /// A limit is reached; nothing was changed.
    Full,
}

/// What a delta is judged by.
#[derive(Clone, Copy)]
pub(super) struct Terms<'a> {
    pub(super) me: Actor,
    pub(super) floors: &'a Floors,
    pub(super) share: &'a SlotQuota,
    /// Greatest term that is plausible now.
    pub(super) term_max: u64,
    pub(super) mutations: Mutations,
}

/// Applies a whole delta.
pub(super) fn apply(arena: &mut Arena, delta: &Delta, terms: &Terms<'_>) -> Applied {
    if let Some(refused) = refuse(arena, delta, terms) {
        return refused;
    }
    let log = arena.logs_mut().open(delta.actor);
    if delta.snapshot {
        replace(arena, log, delta);
    } else {
        let claim = arena.log(log).seq;
        append(arena, log, delta, claim);
    }
    arena.logs_mut().change(log, |log| {
        log.seq = delta.hi;
        log.trim = log.trim.max(delta.trim);
    });
    // Its author has collected the released slots up to there.
    let trim = arena.log(log).trim;
    while let Some(cell) = arena.first_released(log, trim) {
        arena.remove(cell);
    }
    Applied::New
}

/// Why a delta is not applied, if it is not.
fn refuse(arena: &Arena, delta: &Delta, terms: &Terms<'_>) -> Option<Applied> {
    let actor = delta.actor;
    if actor == terms.me {
        return Some(Applied::Own(delta.hi));
    }
    if terms.floors.is_below(actor) || terms.floors.is_barred(actor.node) {
        return Some(Applied::BelowFloor);
    }
    if !is_well_formed(delta) {
        return Some(Applied::Malformed);
    }
    if delta.slots.iter().any(|slot| slot.term > terms.term_max)
        && !terms.mutations.on(Mutation::AnyTerm)
    {
        return Some(Applied::Implausible);
    }
    let known = arena.logs().get(actor);
    let claim = known.map_or(0, |log| arena.log(log).seq);
    if delta.hi < claim || (delta.hi == claim && !delta.snapshot && known.is_some()) {
        return Some(Applied::Known);
    }
    if !delta.snapshot && delta.lo > claim {
        return Some(Applied::Gap);
    }
    if terms.share.exceeded_by(arena, known, delta)
        && !terms.mutations.on(Mutation::ForeignWithoutShare)
    {
        return Some(Applied::Foreign);
    }
    let is_full = arena.len() + delta.slots.len() > limits::SLOTS
        || (known.is_none() && arena.logs().len() >= limits::LOGS);
    is_full.then_some(Applied::Full)
}

/// The planted bug of applying the parts of a reply as they come.
pub(super) fn apply_part(arena: &mut Arena, delta: &Delta, raise: bool) {
    if !is_well_formed(delta) {
        return;
    }
    let log = arena.logs_mut().open(delta.actor);
    let last = arena.latest_first(arena.log(log)).next();
    let last = last.map_or(0, |cell| arena.cell(cell).seq);
    append(arena, log, delta, last);
    if raise {
        arena
            .logs_mut()
            .change(log, |log| log.seq = log.seq.max(delta.hi));
    }
}

fn append(arena: &mut Arena, log: u32, delta: &Delta, above: u64) {
    for slot in &delta.slots {
        if slot.seq > above {
            let check = arena.open_check(slot.check);
            arena.put(log, check, *slot);
        }
    }
}

/// Exchanges all slots of a log for those of the delta. Most are the same, and
/// those are left as they are: nothing about their checks has changed.
fn replace(arena: &mut Arena, log: u32, delta: &Delta) {
    let (mut kept, mut above) = (0, 0);
    // Below what is held an honest log has nothing else. From where this one has,
    // all of it is taken from the delta.
    let mut honest = true;
    let mut at = arena.log(log).head;
    while at != NIL {
        let &Cell { seq, next, .. } = arena.cell(at);
        let counterpart = delta.slots.get(kept).filter(|slot| slot.seq <= seq);
        honest &= counterpart.is_none_or(|slot| *slot == arena.slot(at));
        if honest && counterpart.is_some() {
            (kept, above) = (kept + 1, seq);
        } else {
            arena.remove(at);
        }
        at = next;
    }
    arena.forget_stale(log);
    append(arena, log, delta, above);
}

/// The slots are in order and within the delta's bounds.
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
