//! Reading what another node lacks.
//!
//! The chain of a log is sorted by sequence number, so the slots above a claim
//! are its tail: a reply costs the actors asked about plus the slots that
//! changed, however large the map is.

use watchfire_wire::message::replica::{Claim, Cover, Delta, Floor, Head, Slot};
use watchfire_wire::{Actor, NodeId};

use super::arena::Arena;
use super::cells::Log;
use super::floors::Floors;

/// What a pull finds here.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PullReply {
    /// What the requester lacks, from one snapshot of the map.
    pub deltas: Vec<Delta>,
    /// Actors that it names and that are gone for good.
    pub floors: Vec<Floor>,
    /// What this node lacks of the requester's.
    pub behind: Vec<Head>,
    /// Actors whose claims are equal and whose state is not, where the
    /// requester's side is to be believed.
    pub unequal: Vec<Actor>,
    /// Somebody claims more of this node's own log than it has written.
    pub beyond_own: bool,
}

impl PullReply {
    /// Up to which number this actor's log is in it; 0 if it is not.
    pub(super) fn reaches(&self, actor: Actor) -> u64 {
        let mut deltas = self.deltas.iter();
        let delta = deltas.find(|delta| delta.actor == actor);
        delta.map_or(0, |delta| delta.hi)
    }
}

/// A pull, and what it is answered from.
#[derive(Clone, Copy)]
pub(super) struct PullRequest<'a> {
    pub(super) arena: &'a Arena,
    pub(super) floors: &'a Floors,
    /// Who answers.
    pub(super) me: Actor,
    /// Who asks. Of a log whose state differs at equal claims, its author's is believed,
    /// otherwise the one with the greater digest, by both sides alike.
    pub(super) requester: Actor,
    pub(super) claims: &'a [Claim],
    /// Within this the requester wants to hear of actors that it does not name, too.
    pub(super) cover: Option<Cover>,
}

/// What the requester lacks of one log.
#[derive(Clone, Copy)]
struct Lack<'a> {
    log: &'a Log,
    /// All above this.
    above: u64,
    /// All of it, rather.
    snapshot: bool,
}

impl<'a> PullRequest<'a> {
    pub(super) fn answer(&self) -> PullReply {
        let mut answer = PullReply::default();
        for claim in self.claims {
            if let Some(lack) = self.compare(claim, &mut answer) {
                answer.deltas.push(self.delta(lack));
            }
        }
        let unnamed = self.unnamed();
        answer.deltas.extend(unnamed.map(|lack| self.delta(lack)));
        answer
    }

    /// What the pull finds here, but for what the requester lacks.
    pub(super) fn heads(&self) -> PullReply {
        let mut answer = PullReply::default();
        for claim in self.claims {
            let _ = self.compare(claim, &mut answer);
        }
        answer
    }

    /// How many slots an answer would hold; more than `most` are not counted.
    /// Nothing is built.
    pub(super) fn slots(&self, most: usize) -> usize {
        let mut unread = PullReply::default();
        let claims = self.claims.iter();
        let named = claims.filter_map(|claim| self.compare(claim, &mut unread));
        let mut count = 0;
        for lack in named.chain(self.unnamed()) {
            let room = (most - count).saturating_add(1);
            count += self.lacking(lack).take(room).count();
            if count > most {
                break;
            }
        }
        count
    }

    /// The logs within the cover that the requester does not name.
    fn unnamed(&self) -> impl Iterator<Item = Lack<'a>> + 'a {
        let &Self { arena, claims, .. } = self;
        let cover = self.cover.filter(|cover| cover.first <= cover.last);
        let logs = cover.map(|cover| arena.logs().within(cover.first..=cover.last));
        let named = |actor: Actor| claims.binary_search_by_key(&actor, |claim| claim.actor);
        let unnamed = logs.into_iter().flatten();
        unnamed
            .filter(move |log| named(log.actor).is_err())
            .map(|log| Lack {
                log,
                above: 0,
                snapshot: true,
            })
    }

    /// Compares one claim. What the requester lacks of that log, if it lacks something; the
    /// rest goes into the answer.
    fn compare(&self, claim: &Claim, answer: &mut PullReply) -> Option<Lack<'a>> {
        let actor = claim.actor;
        if let Some(epoch) = self.floors.of(actor.node)
            && actor.epoch < epoch
        {
            let node = actor.node;
            answer.floors.push(Floor { node, epoch });
            return None;
        }
        let log = self.arena.logs().get(actor);
        let log = log.map(|log| self.arena.log(log));
        let Some(log) = log.filter(|log| claim.seq <= log.seq) else {
            if claim.seq == 0 {
                return None;
            }
            if actor == self.me {
                answer.beyond_own = true;
            } else {
                let seq = claim.seq;
                answer.behind.push(Head { actor, seq });
            }
            return None;
        };
        let lack = |snapshot| Lack {
            log,
            above: claim.seq,
            snapshot,
        };
        if claim.seq < log.seq || claim.seq == 0 {
            return Some(lack(claim.seq == 0 || claim.seq < log.trim));
        }
        let digest = log.digest();
        if claim.digest == digest {
            return None;
        }
        let theirs = actor == self.requester;
        if actor == self.me || (!theirs && digest > claim.digest) {
            return Some(lack(true));
        }
        answer.unequal.push(actor);
        None
    }

    /// The slots that the requester lacks, latest first.
    fn lacking(&self, lack: Lack<'a>) -> impl Iterator<Item = u32> + 'a {
        let arena = self.arena;
        let slots = arena.latest_first(lack.log);
        slots.take_while(move |&cell| lack.snapshot || arena.cell(cell).seq > lack.above)
    }

    fn delta(&self, lack: Lack<'a>) -> Delta {
        let log = lack.log;
        let lacking = self.lacking(lack);
        let mut slots: Vec<Slot> = lacking.map(|cell| self.arena.slot(cell)).collect();
        slots.reverse();
        Delta {
            actor: log.actor,
            lo: lack.above,
            hi: log.seq,
            trim: log.trim,
            snapshot: lack.snapshot,
            slots,
        }
    }
}

/// Before all actors.
pub const FIRST: Actor = Actor {
    node: NodeId(0),
    epoch: 0,
    boot: 0,
};

/// After all actors.
pub const LAST: Actor = Actor {
    node: NodeId(u64::MAX),
    epoch: u64::MAX,
    boot: u64::MAX,
};

/// A range of actors, both ends within.
#[must_use]
#[cfg(any(test, feature = "exhaustive"))]
pub(super) const fn cover(first: Actor, last: Actor) -> Cover {
    Cover { first, last }
}

/// The next actor that could be, or none after the last.
#[must_use]
pub fn after(actor: Actor) -> Option<Actor> {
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
