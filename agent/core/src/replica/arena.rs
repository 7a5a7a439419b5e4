//! Where slots lie and how they are linked: the inside of the [store](super::store).
//!
//! Slots lie in one arena. A slot is a link of two chains: its log's, in order
//! of sequence numbers (every change appends, so the chain stays sorted), and
//! its check's (normally one or two long). Winners and digests are kept up with
//! every change. Nothing here scans the map: each operation costs what it touches.

use std::collections::BTreeMap;

use smallvec::SmallVec;
use watchfire_wire::message::replica::{Head, Hold, Slot};
use watchfire_wire::{Actor, CheckId, NodeId};
use xxhash_rust::xxh3::xxh3_64;

use super::cells::{AuthoredSlot, Cell, CheckCell, Log, NIL, put_actor};
use super::tables::{Cells, CheckCells, Logs};
use crate::mutations::{Mutation, Mutations};
use crate::prefetch::{BATCH, prefetch};

/// The slots of all actors on all checks.
#[derive(Clone, Debug)]
pub(super) struct Arena {
    logs: Logs,
    checks: CheckCells,
    slots: Cells,
    mutations: Mutations,
    /// Weights by this node's view; read only by the planted bug that judges by
    /// views.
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

    /// Slots held, of all actors together.
    pub(super) const fn len(&self) -> usize {
        self.slots.len()
    }

    /// Places for slots, and checks that are known.
    #[cfg(test)]
    pub(super) fn allocated(&self) -> (usize, usize) {
        (self.slots.allocated(), self.checks.len())
    }

    pub(super) const fn logs(&self) -> &Logs {
        &self.logs
    }

    /// The same, to open one and to change its numbers.
    pub(super) const fn logs_mut(&mut self) -> &mut Logs {
        &mut self.logs
    }

    pub(super) fn log(&self, log: u32) -> &Log {
        &self.logs[log]
    }

    pub(super) fn cell(&self, cell: u32) -> &Cell {
        &self.slots[cell]
    }

    /// What is held of a check, if anybody has a slot on it or it is configured here.
    pub(super) fn check(&self, id: CheckId) -> Option<&CheckCell> {
        Some(&self.checks[self.checks.get(id)?])
    }

    /// See [`prefetch`].
    pub(super) fn prefetch(&self, ids: impl Iterator<Item = CheckId>) {
        let mut all: SmallVec<[u32; BATCH]> = ids.filter_map(|id| self.checks.get(id)).collect();
        for at in &mut all {
            *at = self.checks[*at].chain;
        }
        // Link by link, all chains together.
        while !all.is_empty() {
            all.retain(|at| *at != NIL);
            prefetch(&all, |&at| self.slots[at].seq);
            for at in &mut all {
                *at = self.slots[*at].chain;
            }
        }
    }

    /// The number of this check, new if need be.
    pub(super) fn open_check(&mut self, id: CheckId) -> u32 {
        self.checks.open(id)
    }

    /// The slot that wins this check.
    pub(super) fn winner(&self, check: u32) -> Option<u32> {
        let winner = self.checks[check].winner;
        (winner != NIL).then_some(winner)
    }

    /// The slots on a check from this one on, in no order that means anything.
    pub(super) fn chain(&self, first: u32) -> impl Iterator<Item = u32> {
        self.slots.follow(first, |cell| cell.chain)
    }

    /// The slots of a log, oldest first.
    pub(super) fn oldest_first(&self, log: u32) -> impl Iterator<Item = u32> {
        self.slots.follow(self.logs[log].head, |cell| cell.next)
    }

    /// The slots of a log, latest first.
    pub(super) fn latest_first(&self, log: &Log) -> impl Iterator<Item = u32> {
        self.slots.follow(log.tail, |cell| cell.prev)
    }

    /// The slot of this log on a check.
    pub(super) fn find(&self, check: &CheckCell, log: u32) -> Option<u32> {
        let mut chain = self.chain(check.chain);
        chain.find(|&cell| self.slots[cell].log == log)
    }

    pub(super) fn slot(&self, cell: u32) -> Slot {
        let cell = &self.slots[cell];
        cell.slot(self.checks[cell.check].id)
    }

    pub(super) fn authored(&self, cell: u32) -> AuthoredSlot {
        AuthoredSlot {
            actor: self.logs[self.slots[cell].log].actor,
            slot: self.slot(cell),
        }
    }

    pub(super) fn is_winner(&self, cell: u32) -> bool {
        self.checks[self.slots[cell].check].winner == cell
    }

    /// What a slot wins by: its term, its priority, its actor and its number.
    pub(super) fn rank(&self, cell: u32) -> (u64, u64, Actor, u64) {
        let cell = &self.slots[cell];
        let actor = self.logs[cell.log].actor;
        let priority = if self.mutations.on(Mutation::ViewPriority) {
            let weight = self.view.get(&actor.node).copied().unwrap_or(0);
            weight.wrapping_mul(cell.priority | 1)
        } else {
            cell.priority
        };
        (cell.term, priority, actor, cell.seq)
    }

    /// This check is configured here from now on, or is so no more. False if nothing
    /// changes by that.
    pub(super) fn configure(&mut self, id: CheckId, configured: bool) -> bool {
        if !configured && self.checks.get(id).is_none() {
            return false;
        }
        let at = self.checks.open(id);
        let check = &mut self.checks[at];
        if check.configured == configured {
            return false;
        }
        check.configured = configured;
        let mut cell = check.chain;
        self.checks.forget_unused(at);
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

    /// Takes the checks whose slots changed since the last call, each once.
    pub(super) fn take_changed(&mut self) -> Vec<CheckId> {
        self.checks.take_changed()
    }

    /// Sets a weight for the planted bug that judges by the reader's view.
    pub(super) fn set_view(&mut self, node: NodeId, weight: u64) {
        if self.mutations.on(Mutation::ViewPriority) {
            self.view.insert(node, weight);
        }
    }

    /// Forgets all that is held of an actor.
    pub(super) fn drop_log(&mut self, actor: Actor) {
        let Some(log) = self.logs.get(actor) else {
            return;
        };
        while self.logs[log].head != NIL {
            self.remove(self.logs[log].head);
        }
        self.logs.close(log);
    }

    /// Holds this slot of this log under the number after its last.
    pub(super) fn append(&mut self, log: u32, check: u32, slot: Slot) -> Head {
        let seq = self.logs[log].seq + 1;
        self.logs.change(log, |log| log.seq = seq);
        self.put(log, check, Slot { seq, ..slot });
        self.logs[log].head()
    }

    /// Holds this slot of this log, instead of an earlier one on the same
    /// check. Its sequence number is above all others of the log.
    pub(super) fn put(&mut self, log: u32, at: u32, slot: Slot) {
        debug_assert!({
            let tail = self.logs[log].tail;
            tail == NIL || self.slots[tail].seq < slot.seq
        });
        let found = self.find(&self.checks[at], log);
        let check = &mut self.checks[at];
        let (cell, chain) = if let Some(cell) = found {
            let before = self.slots[cell];
            check.declined -= u32::from(before.hold == Hold::Declined);
            self.unlink(cell);
            (cell, before.chain)
        } else {
            let cell = self.slots.allocate();
            let chain = core::mem::replace(&mut check.chain, cell);
            self.logs[log].foreign += u32::from(!check.configured);
            (cell, chain)
        };
        self.checks[at].declined += u32::from(slot.hold == Hold::Declined);
        self.slots[cell] = Cell::new(&slot, at, log, chain);
        self.link_last(cell);
        if slot.hold.is_released() {
            let log_now = &mut self.logs[log];
            log_now.released.push_back((slot.seq, cell));
            if log_now.released.len() > 16 + 2 * log_now.len as usize {
                self.forget_stale(log);
            }
        }
        if self.mutations.on(Mutation::TalkMerge) {
            self.talk_merge(at, cell);
        }
        self.elect(at);
    }

    /// Takes a slot out of everything.
    pub(super) fn remove(&mut self, cell: u32) {
        self.unlink(cell);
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
        self.elect(at);
    }

    /// The first slot of a log that is released, if its number is no higher than this.
    pub(super) fn first_released(&mut self, log: u32, up_to: u64) -> Option<u32> {
        let released = &mut self.logs[log].released;
        while let Some(&(seq, cell)) = released.front() {
            if seq > up_to {
                break;
            }
            if self.slots.is_released_at(log, seq, cell) {
                return Some(cell);
            }
            released.pop_front();
        }
        None
    }

    /// Forgets which slots were released of those that are so no more.
    pub(super) fn forget_stale(&mut self, log: u32) {
        let slots = &self.slots;
        self.logs[log]
            .released
            .retain(|&(seq, cell)| slots.is_released_at(log, seq, cell));
    }

    /// Finds the winner of a check anew. The chain is as long as actors have a
    /// slot on the check.
    fn elect(&mut self, at: u32) {
        let check = &self.checks[at];
        let before = check.winner;
        let mut best = NIL;
        for cell in self.chain(check.chain) {
            if best == NIL || self.rank(cell) > self.rank(best) {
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
        self.checks.note_changed(at);
    }

    /// Puts a slot behind all others of its log.
    fn link_last(&mut self, cell: u32) {
        let hash = self.hash(cell);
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
        self.logs.change(at, |log| {
            log.slots_digest = log.slots_digest.wrapping_add(hash);
        });
    }

    fn unlink(&mut self, cell: u32) {
        let hash = self.hash(cell);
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
        self.logs.change(at, |log| {
            log.slots_digest = log.slots_digest.wrapping_sub(hash);
        });
    }

    fn hash(&self, cell: u32) -> u64 {
        let cell = &self.slots[cell];
        cell.hash(self.checks[cell.check].id)
    }

    /// The planted bug: one record per check. The newcomer stays if it overwrote
    /// the other or, concurrent, has the higher priority.
    fn talk_merge(&mut self, check: u32, new: u32) {
        let mut at = self.checks[check].chain;
        while at != NIL {
            let next = self.slots[at].chain;
            if at != new {
                let old = &self.slots[at];
                let newer = &self.slots[new];
                let stays = if newer.confirmed_by.0 == self.dot(at) {
                    true
                } else if old.confirmed_by.0 == self.dot(new) {
                    false
                } else {
                    newer.priority > old.priority
                };
                if stays {
                    self.remove(at);
                } else {
                    self.remove(new);
                    return;
                }
            }
            at = next;
        }
    }

    pub(super) fn dot(&self, cell: u32) -> u64 {
        let cell = &self.slots[cell];
        let mut bytes = Vec::with_capacity(32);
        put_actor(&mut bytes, self.logs[cell.log].actor);
        bytes.extend_from_slice(&cell.seq.to_le_bytes());
        xxh3_64(&bytes)
    }
}
