//! The tables behind the [arena](super::arena): logs, checks and slots by their numbers. A
//! number that is free is used again.

use core::ops::{Index, IndexMut, RangeBounds};
use std::collections::{BTreeMap, VecDeque};

use watchfire_wire::{Actor, CheckId, NodeId};

use super::cells::{Cell, CheckCell, Log, NIL};
use crate::compact::{self, CheckIndex};
use crate::node_map::NodeMap;

/// The logs of all actors.
#[derive(Clone, Debug, Default)]
pub(super) struct Logs {
    all: Vec<Log>,
    by_actor: BTreeMap<Actor, u32>,
    /// Of each node the log that was opened last: nearly always the one that is asked for.
    latest: NodeMap<u32>,
    free: Vec<u32>,
    /// The sum of the digests of all.
    digest: u64,
}

impl Logs {
    pub(super) const fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn len(&self) -> usize {
        self.by_actor.len()
    }

    pub(super) fn get(&self, actor: Actor) -> Option<u32> {
        let latest = self.latest.get(actor.node);
        let latest = latest.filter(|&&log| self[log].actor == actor);
        latest.or_else(|| self.by_actor.get(&actor)).copied()
    }

    /// Those of the actors in a range, in order.
    pub(super) fn within(&self, actors: impl RangeBounds<Actor>) -> impl Iterator<Item = &Log> {
        let logs = self.by_actor.range(actors);
        logs.map(|(_, &log)| &self[log])
    }

    /// Those of all lives of a node.
    pub(super) fn of_node(&self, node: NodeId) -> impl Iterator<Item = &Log> {
        let actor = |epoch, boot| Actor { node, epoch, boot };
        self.within(actor(0, 0)..=actor(u64::MAX, u64::MAX))
    }

    /// The log of this actor, new if need be.
    pub(super) fn open(&mut self, actor: Actor) -> u32 {
        if let Some(log) = self.get(actor) {
            return log;
        }
        let log = Log::new(actor);
        self.digest = self.digest.wrapping_add(log.digest());
        let at = put(&mut self.all, &mut self.free, log);
        self.by_actor.insert(actor, at);
        self.latest.insert(actor.node, at);
        at
    }

    /// Changes what a log's own digest covers (its numbers), keeping the sum right.
    pub(super) fn change(&mut self, log: u32, change: impl FnOnce(&mut Log)) {
        let log = &mut self.all[log as usize];
        let before = log.digest();
        change(log);
        log.hash_anew();
        self.digest = self.digest.wrapping_sub(before).wrapping_add(log.digest());
    }

    /// Forgets a log without slots.
    pub(super) fn close(&mut self, at: u32) {
        let log = &mut self.all[at as usize];
        debug_assert!(log.head == NIL);
        self.digest = self.digest.wrapping_sub(log.digest());
        log.released = VecDeque::new();
        self.by_actor.remove(&log.actor);
        if self.latest.get(log.actor.node) == Some(&at) {
            self.latest.remove(log.actor.node);
        }
        self.free.push(at);
    }
}

/// The checks that somebody has a slot on, and those that are configured here.
#[derive(Clone, Debug, Default)]
pub(super) struct CheckCells {
    all: Vec<CheckCell>,
    by_id: CheckIndex,
    free: Vec<u32>,
    changed: Vec<u32>,
}

impl CheckCells {
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn get(&self, id: CheckId) -> Option<u32> {
        self.by_id.get(id, |at| self[at].id)
    }

    /// The number of this check, new if need be.
    pub(super) fn open(&mut self, id: CheckId) -> u32 {
        if let Some(at) = self.get(id) {
            return at;
        }
        let at = put(&mut self.all, &mut self.free, CheckCell::new(id));
        self.by_id.insert(at, |at| self.all[at as usize].id);
        at
    }

    /// The slots on it changed.
    pub(super) fn note_changed(&mut self, at: u32) {
        let check = &mut self.all[at as usize];
        if !check.changed {
            check.changed = true;
            self.changed.push(at);
        }
    }

    /// Those whose slots changed since the last call, each once.
    pub(super) fn take_changed(&mut self) -> Vec<CheckId> {
        let changed = core::mem::take(&mut self.changed);
        let mut ids = Vec::with_capacity(changed.len());
        for at in changed {
            self[at].changed = false;
            ids.push(self[at].id);
            self.forget_unused(at);
        }
        ids
    }

    /// Forgets a check that nobody has a slot on, and that is not configured here.
    pub(super) fn forget_unused(&mut self, at: u32) {
        let check = &self.all[at as usize];
        if check.chain == NIL && !check.configured && !check.changed {
            self.by_id.remove(check.id, at);
            self.free.push(at);
        }
    }
}

/// The slots of all logs on all checks.
#[derive(Clone, Debug)]
pub(super) struct Cells {
    all: Vec<Cell>,
    /// The first free one; each names the next.
    free: u32,
    len: usize,
}

impl Cells {
    pub(super) const fn new() -> Self {
        Self {
            all: Vec::new(),
            free: NIL,
            len: 0,
        }
    }

    /// How many are in use.
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// How many there is room for.
    #[cfg(test)]
    pub(super) const fn allocated(&self) -> usize {
        self.all.len()
    }

    pub(super) fn allocate(&mut self) -> u32 {
        self.len += 1;
        if self.free != NIL {
            let cell = self.free;
            self.free = self[cell].next;
            return cell;
        }
        compact::push(&mut self.all, Cell::EMPTY);
        to_u32(self.all.len() - 1)
    }

    pub(super) fn free(&mut self, at: u32) {
        let next = self.free;
        let cell = &mut self[at];
        cell.seq = 0;
        cell.log = NIL;
        cell.next = next;
        self.free = at;
        self.len -= 1;
    }

    /// The slots from this one on, each of which names the next.
    pub(super) fn follow(&self, first: u32, next: fn(&Cell) -> u32) -> impl Iterator<Item = u32> {
        let mut at = first;
        core::iter::from_fn(move || {
            let cell = (at != NIL).then_some(at)?;
            at = next(&self[cell]);
            Some(cell)
        })
    }

    /// This slot of this log is released, and still the one that had this number.
    pub(super) fn is_released_at(&self, log: u32, seq: u64, cell: u32) -> bool {
        let cell = &self[cell];
        cell.log == log && cell.seq == seq && cell.hold.is_released()
    }
}

macro_rules! by_number {
    ($table:ty, $row:ty) => {
        impl Index<u32> for $table {
            type Output = $row;

            fn index(&self, at: u32) -> &$row {
                &self.all[at as usize]
            }
        }

        impl IndexMut<u32> for $table {
            fn index_mut(&mut self, at: u32) -> &mut $row {
                &mut self.all[at as usize]
            }
        }
    };
}

by_number!(Logs, Log);
by_number!(CheckCells, CheckCell);
by_number!(Cells, Cell);

fn put<T>(all: &mut Vec<T>, free: &mut Vec<u32>, row: T) -> u32 {
    if let Some(at) = free.pop() {
        all[at as usize] = row;
        return at;
    }
    compact::push(all, row);
    to_u32(all.len() - 1)
}

fn to_u32(n: usize) -> u32 {
    u32::try_from(n).expect("the limit on slots is below 2^32")
}
