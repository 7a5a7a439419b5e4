//! What lies in a [store](super::store): logs, slots and checks, and how they are
//! linked.

use std::collections::VecDeque;

use watchfire_wire::message::replica::{Head, Hold, Slot, Value};
use watchfire_wire::{Actor, Cause, CheckId, NodeId, Verdict};
use xxhash_rust::xxh3::xxh3_64;

/// Ends a chain.
pub(super) const NIL: u32 = u32::MAX;

/// All that is held of one actor.
#[derive(Clone, Debug)]
pub(super) struct Log {
    pub(super) actor: Actor,
    /// Last sequence number held; its author's next write takes the following.
    pub(super) seq: u64,
    /// Released slots up to here have been collected by their author.
    pub(super) trim: u64,
    pub(super) head: u32,
    pub(super) tail: u32,
    pub(super) len: u32,
    /// How many of its slots win their check.
    pub(super) wins: u32,
    /// How many of its slots are on checks that are not configured here.
    pub(super) foreign: u32,
    /// Of its slots; the sum over slots of a hash of each.
    pub(super) slots_digest: u64,
    /// Of that and its numbers.
    digest: u64,
    /// Its released slots in order: (sequence number, cell). Entries whose cell
    /// moved on are stale and skipped.
    pub(super) released: VecDeque<(u64, u32)>,
}

/// One slot in the arena.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cell {
    pub(super) seq: u64,
    pub(super) term: u64,
    pub(super) priority: u64,
    pub(super) since_ms: u64,
    pub(super) confirmed_by: NodeId,
    pub(super) latency_us: u32,
    /// In the log's chain; `next` links the free list too.
    pub(super) prev: u32,
    pub(super) next: u32,
    /// The next cell of the same check.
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
    pub(super) const EMPTY: Self = Self {
        seq: 0,
        term: 0,
        priority: 0,
        since_ms: 0,
        confirmed_by: NodeId(0),
        latency_us: 0,
        prev: NIL,
        next: NIL,
        chain: NIL,
        check: NIL,
        log: NIL,
        hold: Hold::Live,
        verdict: Verdict::Unknown,
        reason: Cause::PASSED,
        contrary: 0,
        agreed: 0,
        dissented: 0,
    };

    /// A slot of this log on this check, in no log's chain yet.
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

    /// As others are told it.
    pub(super) const fn slot(&self, check: CheckId) -> Slot {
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
        for (to, word) in bytes[16..].chunks_exact_mut(8).zip(words) {
            to.copy_from_slice(&word.to_le_bytes());
        }
        xxh3_64(&bytes)
    }

    /// It says that its author could not measure.
    pub(super) fn is_weak(&self) -> bool {
        self.reason.unmeasured().is_some()
    }
}

/// What is held of one check.
#[derive(Clone, Copy, Debug)]
pub(super) struct CheckCell {
    pub(super) id: CheckId,
    pub(super) chain: u32,
    pub(super) winner: u32,
    /// How many of the slots on it decline it.
    pub(super) declined: u32,
    pub(super) changed: bool,
    /// It is configured here, and stays known without a slot on it.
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
    /// Nothing is held of this actor yet.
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
        log.hash_anew();
        log
    }

    /// How far it has grown.
    pub(super) const fn head(&self) -> Head {
        Head {
            actor: self.actor,
            seq: self.seq,
        }
    }

    /// Of what is held of this actor, its slots and its numbers.
    pub(super) const fn digest(&self) -> u64 {
        self.digest
    }

    /// What its digest covers has changed.
    pub(super) fn hash_anew(&mut self) {
        let mut fixed = [0; 48];
        let words = [
            self.actor.node.0,
            self.actor.epoch,
            self.actor.boot,
            self.seq,
            self.trim,
            self.slots_digest,
        ];
        for (to, word) in fixed.chunks_exact_mut(8).zip(words) {
            to.copy_from_slice(&word.to_le_bytes());
        }
        self.digest = xxh3_64(&fixed);
    }
}

/// A slot together with its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthoredSlot {
    /// Whose slot.
    pub actor: Actor,
    /// The slot.
    pub slot: Slot,
}

pub(super) fn put_actor(bytes: &mut Vec<u8>, actor: Actor) {
    bytes.extend_from_slice(&actor.node.0.to_le_bytes());
    bytes.extend_from_slice(&actor.epoch.to_le_bytes());
    bytes.extend_from_slice(&actor.boot.to_le_bytes());
}
