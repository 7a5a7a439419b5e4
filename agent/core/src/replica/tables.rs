//! The tables of logs, checks and cells behind the [arena](super::arena). Each table is addressed
//! by a `u32` index, and reuses freed indices.

use core::ops::{Index, IndexMut, RangeBounds};
use std::collections::{BTreeMap, VecDeque};

use watchfire_wire::{Actor, CheckId, NodeId};

use super::cells::{Cell, CheckCell, Log, NIL};
use crate::compact::{self, CheckIndex};
use crate::node_map::NodeMap;

/// The table of all stored logs, addressed by index or by actor.
#[derive(Clone, Debug, Default)]
pub(super) struct Logs {
    all: Vec<Log>,
    by_actor: BTreeMap<Actor, u32>,
    /// The index of each node's most recently created log. Nearly all lookups are for that log.
    latest: NodeMap<u32>,
    free: Vec<u32>,
    /// The wrapping sum of the digests of all logs.
    digest: u64,
}

impl Logs {
    pub(super) const fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn len(&self) -> usize {
        self.by_actor.len()
    }

    pub(super) fn index_of(&self, actor: Actor) -> Option<u32> {
        let latest = self.latest.get(actor.node);
        let latest = latest.filter(|&&log| self[log].actor == actor);
        latest.or_else(|| self.by_actor.get(&actor)).copied()
    }

    pub(super) fn get(&self, actor: Actor) -> Option<&Log> {
        Some(&self[self.index_of(actor)?])
    }

    /// Iterates over the logs of the actors in the range `actors`, sorted by actor.
    pub(super) fn iter_range(&self, actors: impl RangeBounds<Actor>) -> impl Iterator<Item = &Log> {
        let logs = self.by_actor.range(actors);
        logs.map(|(_, &log)| &self[log])
    }

    /// Iterates over the logs of all agent instances of `node`.
    pub(super) fn iter_for_node(&self, node: NodeId) -> impl Iterator<Item = &Log> {
        let actor = |epoch, boot| Actor { node, epoch, boot };
        self.iter_range(actor(0, 0)..=actor(u64::MAX, u64::MAX))
    }

    /// Returns the index of the log of `actor`, and creates the log if necessary.
    pub(super) fn get_or_insert(&mut self, actor: Actor) -> u32 {
        if let Some(log) = self.index_of(actor) {
            return log;
        }
        let log = Log::new(actor);
        self.digest = self.digest.wrapping_add(log.digest());
        let at = insert_reusing_free_index(&mut self.all, &mut self.free, log);
        self.by_actor.insert(actor, at);
        self.latest.insert(actor.node, at);
        at
    }

    /// Applies `change` to the log with index `log`, and updates both its digest and the table's
    /// digest.
    pub(super) fn update_log(&mut self, log: u32, change: impl FnOnce(&mut Log)) {
        let log = &mut self.all[log as usize];
        let before = log.digest();
        change(log);
        log.recompute_digest();
        self.digest = self.digest.wrapping_sub(before).wrapping_add(log.digest());
    }

    /// Removes the log with index `at`, which must have no slots.
    pub(super) fn remove_empty_log(&mut self, at: u32) {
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

/// The table of all checks that have a slot or are configured on this node.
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

    pub(super) fn index_of(&self, id: CheckId) -> Option<u32> {
        self.by_id.get(id, |at| self[at].id)
    }

    /// Returns the index of the check `id`, and creates its entry if necessary.
    pub(super) fn get_or_insert(&mut self, id: CheckId) -> u32 {
        if let Some(at) = self.index_of(id) {
            return at;
        }
        let at = insert_reusing_free_index(&mut self.all, &mut self.free, CheckCell::new(id));
        self.by_id.insert(at, |at| self.all[at as usize].id);
        at
    }

    /// Records that the slots of the check with index `at` have changed.
    pub(super) fn mark_changed(&mut self, at: u32) {
        let check = &mut self.all[at as usize];
        if !check.changed {
            check.changed = true;
            self.changed.push(at);
        }
    }

    /// Returns the checks whose slots have changed since the last call, without duplicates. Removes
    /// the entries that are no longer used.
    pub(super) fn take_changed_checks(&mut self) -> Vec<CheckId> {
        let changed = core::mem::take(&mut self.changed);
        let mut ids = Vec::with_capacity(changed.len());
        for at in changed {
            self[at].changed = false;
            ids.push(self[at].id);
            self.remove_if_unused(at);
        }
        ids
    }

    /// Removes the check with index `at` if it has no slots, is not configured and has no
    /// unreported change.
    pub(super) fn remove_if_unused(&mut self, at: u32) {
        let check = &self.all[at as usize];
        if check.chain == NIL && !check.configured && !check.changed {
            self.by_id.remove(check.id, at);
            self.free.push(at);
        }
    }
}

/// The table of cells that store the slots of all logs.
#[derive(Clone, Debug)]
pub(super) struct Cells {
    all: Vec<Cell>,
    /// The head of the free list, which is linked through [`Cell::next`].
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

    /// Returns the number of cells in use.
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of allocated cells, including free ones.
    #[cfg(test)]
    pub(super) const fn allocated_count(&self) -> usize {
        self.all.len()
    }

    /// Stores `cell` and returns its index.
    pub(super) fn insert(&mut self, cell: Cell) -> u32 {
        self.len += 1;
        if self.free != NIL {
            let at = self.free;
            self.free = core::mem::replace(&mut self[at], cell).next;
            return at;
        }
        compact::push_with_small_growth(&mut self.all, cell);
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

    /// Iterates over the indices of a linked list of cells, which starts at `first` and is linked
    /// by `next`.
    pub(super) fn iter_linked_list(
        &self,
        first: u32,
        next: fn(&Cell) -> u32,
    ) -> impl Iterator<Item = u32> {
        let mut at = first;
        core::iter::from_fn(move || {
            let cell = (at != NIL).then_some(at)?;
            at = next(&self[cell]);
            Some(cell)
        })
    }

    /// Returns whether `cell` still holds the released slot of `log` with sequence number `seq`.
    pub(super) fn holds_released_slot(&self, log: u32, seq: u64, cell: u32) -> bool {
        let cell = &self[cell];
        cell.log == log && cell.seq == seq && cell.hold.is_released()
    }
}

macro_rules! impl_index {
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

impl_index!(Logs, Log);
impl_index!(CheckCells, CheckCell);
impl_index!(Cells, Cell);

fn insert_reusing_free_index<T>(all: &mut Vec<T>, free: &mut Vec<u32>, row: T) -> u32 {
    if let Some(at) = free.pop() {
        all[at as usize] = row;
        return at;
    }
    compact::push_with_small_growth(all, row);
    to_u32(all.len() - 1)
}

fn to_u32(n: usize) -> u32 {
    u32::try_from(n).expect("the limit on slots is below 2^32")
}
