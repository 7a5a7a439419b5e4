//! The memory layout of the [store](super::store).
//!
//! Each slot occupies one cell of an arena and belongs to two linked lists. The list of its log is
//! sorted by sequence number, because every change appends to it. The list of its check normally
//! has one or two entries. Winning slots and digests are updated with every change, so no operation
//! scans the whole store.
//!
//! Parameters of type `u32` are indices into the tables of logs, checks and cells.

use std::collections::BTreeMap;

use smallvec::SmallVec;
use watchfire_wire::message::replica::{Head, Hold, Slot};
use watchfire_wire::{Actor, CheckId, NodeId};
use xxhash_rust::xxh3::xxh3_64;

use super::cells::{AuthoredSlot, Cell, CheckCell, Log, NIL, append_actor_bytes};
use super::tables::{Cells, CheckCells, Logs};
use crate::mutations::{Mutation, Mutations};
use crate::prefetch::{BATCH, prefetch};

/// Stores the verdict records (slots) of all agent instances, indexed by log and by check.
#[derive(Clone, Debug)]
pub(super) struct Arena {
    pub(super) logs: Logs,
    pub(super) checks: CheckCells,
    pub(super) slots: Cells,
    mutations: Mutations,
    /// This node's local weight for each node. Only the seeded bug `ViewPriority` reads it.
    view: BTreeMap<NodeId, u64>,
}

impl Arena {
    pub(super) fn new(mutations: Mutations) -> Self {
        Self {
            logs: Logs::default(),
            checks: CheckCells::default(),
            slots: Cells::new(),
            mutations,
            view: BTreeMap::new(),
        }
    }

    /// Returns the number of allocated cells and the number of tracked checks.
    #[cfg(test)]
    pub(super) fn allocation_counts(&self) -> (usize, usize) {
        (self.slots.allocated_count(), self.checks.len())
    }

    /// Returns the entry for the check `id`, if the check has a slot or is configured on this node.
    pub(super) fn find_check(&self, id: CheckId) -> Option<&CheckCell> {
        Some(&self.checks[self.checks.index_of(id)?])
    }

    /// Loads the slots of the checks `ids` into the CPU cache. See [`prefetch`].
    pub(super) fn prefetch_slots(&self, ids: impl Iterator<Item = CheckId>) {
        let mut all: SmallVec<u32, BATCH> = ids.filter_map(|id| self.checks.index_of(id)).collect();
        for at in &mut all {
            *at = self.checks[*at].chain;
        }
        // Advance all lists in lockstep, so that their cache misses overlap.
        while !all.is_empty() {
            all.retain(|at| *at != NIL);
            prefetch(&all, |&at| self.slots[at].seq);
            for at in &mut all {
                *at = self.slots[*at].chain;
            }
        }
    }

    /// Iterates over a check's list of cells, starting at `first`. The order is unspecified.
    pub(super) fn iter_check_cells(&self, first: u32) -> impl Iterator<Item = u32> {
        self.slots.iter_linked_list(first, |cell| cell.chain)
    }

    /// Iterates over the cell indices of `log` in descending order of sequence number.
    pub(super) fn cells_newest_first(&self, log: &Log) -> impl Iterator<Item = u32> {
        self.slots.iter_linked_list(log.tail, |cell| cell.prev)
    }

    /// Returns the cell index of the slot that `log` has for `check`, if any.
    pub(super) fn find_cell(&self, check: &CheckCell, log: u32) -> Option<u32> {
        let mut chain = self.iter_check_cells(check.chain);
        chain.find(|&cell| self.slots[cell].log == log)
    }

    pub(super) fn slot_in_cell(&self, cell: u32) -> Slot {
        let cell = &self.slots[cell];
        cell.wire_slot(self.checks[cell.check].id)
    }

    pub(super) fn authored_slot(&self, cell: u32) -> AuthoredSlot {
        AuthoredSlot {
            actor: self.logs[self.slots[cell].log].actor,
            slot: self.slot_in_cell(cell),
        }
    }

    /// Returns the key `(term, priority, actor, seq)` of the slot in `cell`. Among the slots of a
    /// check, the one with the greatest key wins.
    pub(super) fn precedence_key(&self, cell: u32) -> (u64, u64, Actor, u64) {
        let cell = &self.slots[cell];
        let actor = self.logs[cell.log].actor;
        let priority = if self.mutations.is_enabled(Mutation::ViewPriority) {
            let weight = self.view.get(&actor.node).copied().unwrap_or(0);
            weight.wrapping_mul(cell.priority | 1)
        } else {
            cell.priority
        };
        (cell.term, priority, actor, cell.seq)
    }

    /// Sets whether the check `id` is configured on this node. Returns `false` if it was already in
    /// that state.
    pub(super) fn set_configured(&mut self, id: CheckId, configured: bool) -> bool {
        if !configured && self.checks.index_of(id).is_none() {
            return false;
        }
        let at = self.checks.get_or_insert(id);
        let check = &mut self.checks[at];
        if check.configured == configured {
            return false;
        }
        check.configured = configured;
        let mut cell = check.chain;
        self.checks.remove_if_unused(at);
        while cell != NIL {
            let Cell { log, chain, .. } = self.slots[cell];
            let foreign = &mut self.logs[log].foreign;
            *foreign = if configured {
                *foreign - 1
            } else {
                *foreign + 1
            };
            cell = chain;
        }
        true
    }

    /// Sets the local weight of `node`. Has no effect unless the seeded bug `ViewPriority` is
    /// enabled.
    pub(super) fn set_view_weight(&mut self, node: NodeId, weight: u64) {
        if self.mutations.is_enabled(Mutation::ViewPriority) {
            self.view.insert(node, weight);
        }
    }

    /// Removes the log of `actor` and all of its slots.
    pub(super) fn remove_log(&mut self, actor: Actor) {
        let Some(log) = self.logs.index_of(actor) else {
            return;
        };
        while self.logs[log].head != NIL {
            self.remove_slot(self.logs[log].head);
        }
        self.logs.remove_empty_log(log);
    }

    /// Stores `slot` for `check` under the next sequence number of `log`, and returns the log's new
    /// head.
    pub(super) fn append_slot(&mut self, log: u32, check: u32, slot: Slot) -> Head {
        let seq = self.logs[log].seq + 1;
        self.logs.update_log(log, |log| log.seq = seq);
        self.insert_slot(log, check, Slot { seq, ..slot });
        self.logs[log].head()
    }

    /// Stores `slot` in `log`, replacing the log's earlier slot for the check with index `at`. The
    /// slot's sequence number must be greater than all others in the log.
    pub(super) fn insert_slot(&mut self, log: u32, at: u32, slot: Slot) {
        debug_assert!({
            let tail = self.logs[log].tail;
            tail == NIL || self.slots[tail].seq < slot.seq
        });
        let found = self.find_cell(&self.checks[at], log);
        let check = &mut self.checks[at];
        let cell = if let Some(cell) = found {
            let before = self.slots[cell];
            check.declined -= u32::from(before.hold == Hold::Declined);
            self.unlink_from_log(cell);
            self.slots[cell] = Cell::new(&slot, at, log, before.chain);
            cell
        } else {
            check.chain = self.slots.insert(Cell::new(&slot, at, log, check.chain));
            self.logs[log].foreign += u32::from(!check.configured);
            check.chain
        };
        self.checks[at].declined += u32::from(slot.hold == Hold::Declined);
        self.link_at_log_tail(cell);
        if slot.hold.is_released() {
            let log_now = &mut self.logs[log];
            log_now.released.push_back((slot.seq, cell));
            if log_now.released.len() > 16 + 2 * log_now.len as usize {
                self.prune_release_queue(log);
            }
        }
        if self.mutations.is_enabled(Mutation::TalkMerge) {
            self.keep_one_slot_per_check(at, cell);
        }
        self.recompute_winner(at);
    }

    /// Removes the slot in `cell` from its log and its check, and recomputes the check's winning
    /// slot.
    pub(super) fn remove_slot(&mut self, cell: u32) {
        self.unlink_from_log(cell);
        let Cell {
            check: at,
            log,
            chain,
            hold,
            ..
        } = self.slots[cell];
        let check = &mut self.checks[at];
        check.declined -= u32::from(hold == Hold::Declined);
        self.logs[log].foreign -= u32::from(!check.configured);
        if check.winner == cell {
            self.logs[log].wins -= 1;
            check.winner = NIL;
        }
        if check.chain == cell {
            check.chain = chain;
        } else {
            let mut before = check.chain;
            while self.slots[before].chain != cell {
                before = self.slots[before].chain;
            }
            self.slots[before].chain = chain;
        }
        self.slots.free(cell);
        self.recompute_winner(at);
    }

    /// Returns the cell index of the oldest released slot in `log`, if its sequence number is at
    /// most `up_to`.
    pub(super) fn oldest_released_cell(&mut self, log: u32, up_to: u64) -> Option<u32> {
        let released = &mut self.logs[log].released;
        while let Some(&(seq, cell)) = released.front() {
            if seq > up_to {
                break;
            }
            if self.slots.holds_released_slot(log, seq, cell) {
                return Some(cell);
            }
            released.pop_front();
        }
        None
    }

    /// Removes the entries of `log`'s release queue whose slots have since been overwritten or
    /// removed.
    pub(super) fn prune_release_queue(&mut self, log: u32) {
        let slots = &self.slots;
        self.logs[log]
            .released
            .retain(|&(seq, cell)| slots.holds_released_slot(log, seq, cell));
    }

    /// Recomputes the winning slot of the check with index `at`, and marks the check as changed.
    /// Takes time linear in the check's number of slots.
    fn recompute_winner(&mut self, at: u32) {
        let check = &self.checks[at];
        let before = check.winner;
        let mut best = NIL;
        for cell in self.iter_check_cells(check.chain) {
            if best == NIL || self.precedence_key(cell) > self.precedence_key(best) {
                best = cell;
            }
        }
        if best != before {
            if before != NIL {
                self.logs[self.slots[before].log].wins -= 1;
            }
            if best != NIL {
                self.logs[self.slots[best].log].wins += 1;
            }
            self.checks[at].winner = best;
        }
        self.checks.mark_changed(at);
    }

    /// Links `cell` at the tail of its log's list and adds it to the log's digest.
    fn link_at_log_tail(&mut self, cell: u32) {
        let hash = self.slot_hash(cell);
        let at = self.slots[cell].log;
        let log = &mut self.logs[at];
        let tail = core::mem::replace(&mut log.tail, cell);
        log.len += 1;
        if tail == NIL {
            log.head = cell;
        } else {
            self.slots[tail].next = cell;
        }
        self.slots[cell].prev = tail;
        self.logs.update_log(at, |log| {
            log.slots_digest = log.slots_digest.wrapping_add(hash);
        });
    }

    fn unlink_from_log(&mut self, cell: u32) {
        let hash = self.slot_hash(cell);
        let Cell {
            prev,
            next,
            log: at,
            ..
        } = self.slots[cell];
        let log = &mut self.logs[at];
        log.len -= 1;
        if prev == NIL {
            log.head = next;
        } else {
            self.slots[prev].next = next;
        }
        if next == NIL {
            log.tail = prev;
        } else {
            self.slots[next].prev = prev;
        }
        self.logs.update_log(at, |log| {
            log.slots_digest = log.slots_digest.wrapping_sub(hash);
        });
    }

    fn slot_hash(&self, cell: u32) -> u64 {
        let cell = &self.slots[cell];
        cell.hash(self.checks[cell.check].id)
    }

    /// Implements the seeded bug `TalkMerge`, which keeps only one slot per check. The slot in cell
    /// `new` survives if it overwrote the other slot, or if the two are concurrent and it has the
    /// higher priority.
    fn keep_one_slot_per_check(&mut self, check: u32, new: u32) {
        let mut at = self.checks[check].chain;
        while at != NIL {
            let next = self.slots[at].chain;
            if at != new {
                let old = &self.slots[at];
                let newer = &self.slots[new];
                let stays = if newer.confirmed_by.0 == self.hash_actor_and_seq(at) {
                    true
                } else if old.confirmed_by.0 == self.hash_actor_and_seq(new) {
                    false
                } else {
                    newer.priority > old.priority
                };
                if stays {
                    self.remove_slot(at);
                } else {
                    self.remove_slot(new);
                    return;
                }
            }
            at = next;
        }
    }

    /// Returns a hash of the actor and sequence number that identify the write stored in `cell`.
    pub(super) fn hash_actor_and_seq(&self, cell: u32) -> u64 {
        let cell = &self.slots[cell];
        let mut bytes = Vec::with_capacity(32);
        append_actor_bytes(&mut bytes, self.logs[cell.log].actor);
        bytes.extend_from_slice(&cell.seq.to_le_bytes());
        xxh3_64(&bytes)
    }
}
