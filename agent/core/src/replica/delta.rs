//! Computes the deltas that answer a peer's pull.
//!
//! A log's list is sorted by sequence number, so the slots above a claim are at its tail. The cost
//! of a reply depends on the number of requested actors and changed slots, and not on the size of
//! the store.

use watchfire_wire::message::replica::{Claim, Cover, Delta, Floor, Head, Slot};
use watchfire_wire::{Actor, NodeId};

use super::arena::Arena;
use super::cells::Log;
use super::floors::Floors;

/// The result of comparing the version vector in a peer's pull (replication request) with this
/// node's store.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PullReply {
    /// The slots that the requester lacks, all taken from one snapshot of the store.
    pub deltas: Vec<Delta>,
    /// The minimum accepted epochs of those listed actors whose logs have been deleted permanently.
    pub floors: Vec<Floor>,
    /// The heads of the logs in which the requester is ahead of this node.
    pub behind: Vec<Head>,
    /// The actors whose logs have equal sequence numbers but different digests on the two nodes,
    /// and for which the requester's copy takes precedence.
    pub unequal: Vec<Actor>,
    /// Whether the requester claims a higher sequence number of this node's own log than this node
    /// has written.
    pub claims_unwritten_own_slots: bool,
}

impl PullReply {
    /// Returns the sequence number up to which this reply contains the log of `actor`, or 0 if it
    /// has no delta for `actor`.
    pub(super) fn last_seq_for(&self, actor: Actor) -> u64 {
        let mut deltas = self.deltas.iter();
        let delta = deltas.find(|delta| delta.actor == actor);
        delta.map_or(0, |delta| delta.hi)
    }
}

/// A peer's pull, together with the local state from which the reply is computed.
#[derive(Clone, Copy)]
pub(super) struct PullRequest<'a> {
    pub(super) arena: &'a Arena,
    pub(super) floors: &'a Floors,
    /// The actor of this node, which replies.
    pub(super) me: Actor,
    /// The agent instance that sent the pull. If two copies of a log differ at the same sequence
    /// number, both sides prefer the author's copy, or the copy with the greater digest if neither
    /// side is the author.
    pub(super) requester: Actor,
    pub(super) claims: &'a [Claim],
    /// The range of agent instances whose logs the requester wants even if `claims` omits them.
    pub(super) cover: Option<Cover>,
}

/// The part of one log that the requester lacks.
#[derive(Clone, Copy)]
struct MissingSlots<'a> {
    log: &'a Log,
    /// The latest sequence number that the requester has. It lacks all later records.
    above: u64,
    /// Whether the requester needs the whole log, regardless of `above`.
    snapshot: bool,
}

impl<'a> PullRequest<'a> {
    pub(super) fn build_reply(&self) -> PullReply {
        let mut answer = PullReply::default();
        for claim in self.claims {
            if let Some(missing) = self.compare_claim(claim, &mut answer) {
                answer.deltas.push(self.build_delta(missing));
            }
        }
        let unnamed = self.unclaimed_logs();
        answer
            .deltas
            .extend(unnamed.map(|missing| self.build_delta(missing)));
        answer
    }

    /// Builds the reply without its deltas, which is enough to find the logs in which the requester
    /// is ahead.
    pub(super) fn build_reply_without_deltas(&self) -> PullReply {
        let mut answer = PullReply::default();
        for claim in self.claims {
            let _ = self.compare_claim(claim, &mut answer);
        }
        answer
    }

    /// Counts the slots that the reply would contain, without building it. Stops as soon as the
    /// count exceeds `limit`.
    pub(super) fn count_reply_slots(&self, limit: usize) -> usize {
        let mut unread = PullReply::default();
        let claims = self.claims.iter();
        let named = claims.filter_map(|claim| self.compare_claim(claim, &mut unread));
        let mut count = 0;
        for missing in named.chain(self.unclaimed_logs()) {
            let room = (limit - count).saturating_add(1);
            count += self.missing_cells(missing).take(room).count();
            if count > limit {
                break;
            }
        }
        count
    }

    /// Iterates over the logs in the requested range `cover` that the request does not list.
    fn unclaimed_logs(&self) -> impl Iterator<Item = MissingSlots<'a>> + 'a {
        let &Self { arena, claims, .. } = self;
        let cover = self.cover.filter(|cover| cover.first <= cover.last);
        let logs = cover.map(|cover| arena.logs.iter_range(cover.first..=cover.last));
        let named = |actor: Actor| claims.binary_search_by_key(&actor, |claim| claim.actor);
        let unnamed = logs.into_iter().flatten();
        unnamed
            .filter(move |log| named(log.actor).is_err())
            .map(|log| MissingSlots {
                log,
                above: 0,
                snapshot: true,
            })
    }

    /// Compares `claim` with the local log and returns the part that the requester lacks, if any.
    /// Records all other findings in `answer`.
    fn compare_claim(&self, claim: &Claim, answer: &mut PullReply) -> Option<MissingSlots<'a>> {
        let actor = claim.actor;
        if let Some(epoch) = self.floors.min_epoch(actor.node)
            && actor.epoch < epoch
        {
            let node = actor.node;
            answer.floors.push(Floor { node, epoch });
            return None;
        }
        let log = self.arena.logs.get(actor);
        let Some(log) = log.filter(|log| claim.seq <= log.seq) else {
            if claim.seq == 0 {
                return None;
            }
            if actor == self.me {
                answer.claims_unwritten_own_slots = true;
            } else {
                let seq = claim.seq;
                answer.behind.push(Head { actor, seq });
            }
            return None;
        };
        let missing = |snapshot| MissingSlots {
            log,
            above: claim.seq,
            snapshot,
        };
        if claim.seq < log.seq || claim.seq == 0 {
            return Some(missing(claim.seq == 0 || claim.seq < log.trim));
        }
        let digest = log.digest();
        if claim.digest == digest {
            return None;
        }
        let theirs = actor == self.requester;
        if actor == self.me || (!theirs && digest > claim.digest) {
            return Some(missing(true));
        }
        answer.unequal.push(actor);
        None
    }

    /// Iterates over the cell indices of the slots in `missing`, newest first.
    fn missing_cells(&self, missing: MissingSlots<'a>) -> impl Iterator<Item = u32> + 'a {
        let arena = self.arena;
        let slots = arena.cells_newest_first(missing.log);
        slots.take_while(move |&cell| missing.snapshot || arena.slots[cell].seq > missing.above)
    }

    fn build_delta(&self, missing: MissingSlots<'a>) -> Delta {
        let log = missing.log;
        let lacking = self.missing_cells(missing);
        let mut slots: Vec<Slot> = lacking.map(|cell| self.arena.slot_in_cell(cell)).collect();
        slots.reverse();
        Delta {
            actor: log.actor,
            lo: missing.above,
            hi: log.seq,
            trim: log.trim,
            snapshot: missing.snapshot,
            slots,
        }
    }
}

/// The smallest possible [`Actor`] in sort order.
pub(crate) const MIN_ACTOR: Actor = Actor {
    node: NodeId(0),
    epoch: 0,
    boot: 0,
};

/// The greatest possible [`Actor`] in sort order.
pub(crate) const MAX_ACTOR: Actor = Actor {
    node: NodeId(u64::MAX),
    epoch: u64::MAX,
    boot: u64::MAX,
};

/// Returns the smallest actor that sorts after `actor`, or `None` if `actor` is the greatest
/// possible one.
#[must_use]
pub(crate) fn next_actor(actor: Actor) -> Option<Actor> {
    let mut next = actor;
    if let Some(boot) = actor.boot.checked_add(1) {
        next.boot = boot;
    } else if let Some(epoch) = actor.epoch.checked_add(1) {
        next.epoch = epoch;
        next.boot = 0;
    } else {
        next.node.0 = actor.node.0.checked_add(1)?;
        next.epoch = 0;
        next.boot = 0;
    }
    Some(next)
}
