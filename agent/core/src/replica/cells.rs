//! The in-memory records of a [store](super::store): logs, slots and checks.

use std::collections::VecDeque;

use watchfire_wire::message::replica::{Head, Hold, Slot, Value};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Verdict};
use xxhash_rust::xxh3::xxh3_64;

/// The null index, which terminates a linked list of cells.
pub(super) const NIL: u32 = u32::MAX;

/// This node's copy of one actor's replication log.
#[derive(Clone, Debug)]
pub(super) struct Log {
    pub(super) actor: Actor,
    /// The latest sequence number in this copy. The author's next write uses `seq + 1`.
    pub(super) seq: u64,
    /// The sequence number up to which the log's author has garbage-collected its released records.
    pub(super) trim: u64,
    pub(super) head: u32,
    pub(super) tail: u32,
    pub(super) len: u32,
    /// The number of slots in this log that are the winning slot of their check.
    pub(super) wins: u32,
    /// The number of slots in this log whose checks are not configured on this node.
    pub(super) foreign: u32,
    /// The wrapping sum of the hashes of all slots in this log.
    pub(super) slots_digest: u64,
    /// The hash of `actor`, `seq`, `trim` and `slots_digest`.
    digest: u64,
    /// The sequence number and cell index of each released slot, oldest first. An entry whose cell
    /// has since been overwritten or freed is stale and is skipped.
    pub(super) released: VecDeque<(u64, u32)>,
}

/// One stored verdict record (slot), with its links in the per-log and per-check lists.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cell {
    pub(super) seq: u64,
    pub(super) term: u64,
    pub(super) priority: u64,
    pub(super) since_ms: u64,
    pub(super) confirmed_by: NodeId,
    pub(super) latency_us: u32,
    /// The previous cell of the same log. The field `next` is its counterpart, and also links the
    /// free list.
    pub(super) prev: u32,
    pub(super) next: u32,
    /// The index of the next cell of the same check, or [`NIL`].
    pub(super) chain: u32,
    pub(super) check: u32,
    pub(super) log: u32,
    pub(super) hold: Hold,
    pub(super) verdict: Verdict,
    pub(super) reason: Cause,
    pub(super) contrary: u8,
    pub(super) agreed: u8,
    pub(super) dissented: u8,
}

impl Cell {
    /// Creates a cell for `slot` that is not yet linked into the list of `log`. `chain` is the next
    /// cell of `check`.
    pub(super) const fn new(slot: &Slot, check: u32, log: u32, chain: u32) -> Self {
        Self {
            seq: slot.seq,
            term: slot.term,
            priority: slot.priority,
            since_ms: slot.value.since_ms,
            confirmed_by: slot.value.confirmed_by,
            latency_us: slot.value.latency_us,
            prev: NIL,
            next: NIL,
            chain,
            check,
            log,
            hold: slot.hold,
            verdict: slot.value.verdict,
            reason: slot.value.reason,
            contrary: slot.value.contrary,
            agreed: slot.value.agreed,
            dissented: slot.value.dissented,
        }
    }

    /// Converts this cell to the wire format, as a slot for `check`.
    pub(super) const fn wire_slot(&self, check: CheckId) -> Slot {
        Slot {
            check,
            seq: self.seq,
            term: self.term,
            priority: self.priority,
            hold: self.hold,
            value: Value {
                verdict: self.verdict,
                reason: self.reason,
                contrary: self.contrary,
                agreed: self.agreed,
                dissented: self.dissented,
                latency_us: self.latency_us,
                since_ms: self.since_ms,
                confirmed_by: self.confirmed_by,
            },
        }
    }

    pub(super) fn hash(&self, check: CheckId) -> u64 {
        let mut bytes = [0; 72];
        bytes[..16].copy_from_slice(&check.0);
        let words = [
            self.seq,
            self.term,
            self.priority,
            self.since_ms,
            self.confirmed_by.0,
            u64::from(self.latency_us),
            u64::from_le_bytes([
                self.hold as u8,
                self.verdict.code(),
                self.reason.code(),
                self.contrary,
                self.agreed,
                self.dissented,
                0,
                0,
            ]),
        ];
        for (to, word) in bytes[16..].as_chunks_mut().0.iter_mut().zip(words) {
            *to = word.to_le_bytes();
        }
        xxh3_64(&bytes)
    }
}

/// The store's entry for one check: its list of slots and its winning slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct CheckCell {
    pub(super) id: CheckId,
    pub(super) chain: u32,
    pub(super) winner: u32,
    /// The number of this check's slots that are marked as declined.
    pub(super) declined: u32,
    pub(super) changed: bool,
    /// Whether the check is configured on this node. A configured check keeps its entry even if it
    /// has no slots.
    pub(super) configured: bool,
}

impl CheckCell {
    pub(super) const fn new(id: CheckId) -> Self {
        Self {
            id,
            chain: NIL,
            winner: NIL,
            declined: 0,
            changed: false,
            configured: false,
        }
    }
}

impl Log {
    /// Creates an empty log for `actor`.
    pub(super) fn new(actor: Actor) -> Self {
        let mut log = Self {
            actor,
            seq: 0,
            trim: 0,
            head: NIL,
            tail: NIL,
            len: 0,
            wins: 0,
            foreign: 0,
            slots_digest: 0,
            digest: 0,
            released: VecDeque::new(),
        };
        log.recompute_digest();
        log
    }

    /// Returns the log's actor and latest sequence number.
    pub(super) const fn head(&self) -> Head {
        Head {
            actor: self.actor,
            seq: self.seq,
        }
    }

    /// Returns the hash of the log's actor, sequence number, trim point and slots.
    pub(super) const fn digest(&self) -> u64 {
        self.digest
    }

    /// Recomputes the log's digest. Call it after changing `seq`, `trim` or `slots_digest`.
    pub(super) fn recompute_digest(&mut self) {
        let mut fixed = [0; 48];
        let words = [
            self.actor.node.0,
            self.actor.epoch,
            self.actor.boot,
            self.seq,
            self.trim,
            self.slots_digest,
        ];
        for (to, word) in fixed.as_chunks_mut().0.iter_mut().zip(words) {
            *to = word.to_le_bytes();
        }
        self.digest = xxh3_64(&fixed);
    }
}

/// A slot (replicated verdict record) together with the agent instance that wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthoredSlot {
    /// The agent instance that wrote the slot.
    pub actor: Actor,
    /// The verdict record that `actor` wrote.
    pub slot: Slot,
}

pub(super) fn append_actor_bytes(bytes: &mut Vec<u8>, actor: Actor) {
    bytes.extend_from_slice(&actor.node.0.to_le_bytes());
    bytes.extend_from_slice(&actor.epoch.to_le_bytes());
    bytes.extend_from_slice(&actor.boot.to_le_bytes());
}
