//! The requester's side: what is wanted, what was asked, what has come so far.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;
use watchfire_wire::message::replica::{Claim, Cover, Delta, Floor, Replica};
use watchfire_wire::{Actor, NodeId, Time};

use super::context::Ctx;
use super::output::{Out, Peer};
use super::store::Store;
use crate::budget::Class;
use crate::io::ConnId;
use crate::limits;

/// A head that somebody spoke of and that is not held yet.
#[derive(Clone, Debug)]
pub(super) struct Want {
    pub(super) seq: u64,
    /// Rounds that its news has travelled.
    pub(super) hops: u8,
    /// The state differs although the claims are equal: ask whatever is held.
    pub(super) repair: bool,
    /// Who has it; the last one spoke last.
    pub(super) sources: SmallVec<[NodeId; limits::SOURCES]>,
    pub(super) failures: u8,
    /// The pull that asks for it now.
    pub(super) asked: Option<u64>,
}

impl Want {
    pub(super) fn add_source(&mut self, source: NodeId) {
        if self.sources.contains(&source) {
            return;
        }
        if self.sources.len() == limits::SOURCES {
            self.sources.remove(0);
        }
        self.sources.push(source);
    }

    /// Those of them who live, the last to speak first.
    fn living(&self, ctx: &Ctx<'_>) -> impl Iterator<Item = Peer> {
        let sources = self.sources.iter().rev();
        sources.filter_map(|&node| ctx.peer(node))
    }
}

/// A pull that waits for its answer.
#[derive(Clone, Debug)]
pub(super) struct Pull {
    pub(super) peer: Peer,
    pub(super) claims: Vec<Claim>,
    pub(super) cover: Option<Cover>,
    /// What gives way before it and after it.
    pub(super) class: Class,
    pub(super) sent: Time,
    /// The same, or when it was repeated.
    last_sent: Time,
    pub(super) deadline: Time,
    /// When it is repeated before its deadline, if the budget is ample then.
    early_repeat: Time,
    early_repeats: u8,
    pub(super) tries: u8,
    pub(super) conn: Option<ConnId>,
    /// It is that of a [round](super::rounds).
    pub(super) is_round: bool,
    /// Nobody waits for it any more; a late answer still counts.
    pub(super) lapsed: bool,
    /// Whose log is too much to be honest: nothing more of it is kept.
    pub(super) refused: BTreeSet<Actor>,
    stage: Stage,
}

/// The parts of an answer that have come.
#[derive(Clone, Debug, Default)]
struct Stage {
    answer: u64,
    parts: Vec<Option<Vec<Delta>>>,
    missing: usize,
    slots: usize,
    /// So far, by actor.
    by_actor: BTreeMap<Actor, Came>,
    floors: Vec<Floor>,
}

/// What has come of one actor's log.
#[derive(Clone, Copy, Debug, Default)]
struct Came {
    slots: usize,
    /// Up to this number.
    hi: u64,
}

/// What a part did to its pull.
#[derive(Debug, PartialEq)]
pub(super) enum Staged {
    /// Others are missing.
    Waiting,
    /// All are here: the whole deltas, and floors.
    Complete(Vec<Delta>, Vec<Floor>),
    /// It contradicts the pull or earlier parts.
    Malformed,
}

impl Pull {
    pub(super) fn new(
        peer: Peer,
        claims: Vec<Claim>,
        cover: Option<Cover>,
        class: Class,
        sent: Time,
        deadline: Time,
    ) -> Self {
        Self {
            peer,
            claims,
            cover,
            class,
            sent,
            last_sent: sent,
            deadline,
            early_repeat: Time::NEVER,
            early_repeats: 0,
            tries: 1,
            conn: None,
            is_round: false,
            lapsed: false,
            refused: BTreeSet::new(),
            stage: Stage::default(),
        }
    }

    /// Sends it in a datagram, for the first time or again, where answers take so long on average.
    pub(super) fn send(&mut self, ctx: &mut Ctx<'_>, id: u64, mean: Duration) {
        self.last_sent = ctx.now;
        let again = ctx.now + (mean * 4).max(limits::PULL_EARLY_REPEAT);
        let may = again < self.deadline && self.early_repeats < limits::PULL_EARLY_REPEATS;
        self.early_repeat = if may { again } else { Time::NEVER };
        ctx.counters.pulls += 1;
        ctx.spare.spend();
        let floors = ctx.store.floors();
        let floors = self.cover.map_or_else(Vec::new, |cover| {
            floors.within(cover, limits::FLOORS_PER_PULL)
        });
        ctx.out.push(Out::Send {
            class: self.class,
            to: self.peer.addr,
            body: Replica::Pull {
                pull: id,
                claims: self.claims.clone(),
                cover: self.cover,
                floors,
            },
        });
    }

    /// How long the answer took that has come now. To which attempt it belongs nobody knows (Karn
    /// and Partridge 1987), and the first is the safer guess. But one that follows right on a repeat
    /// is the repeat's, or each loss would count as slowness and lengthen the wait for the next.
    pub(super) fn answer_time(&self, now: Time) -> Duration {
        let (first, last) = (now.since(self.sent), now.since(self.last_sent));
        if last < first / 8 { last } else { first }
    }

    /// It counts among those that may be open at once. Rounds have places of their own.
    const fn takes_a_place(&self) -> bool {
        !self.lapsed && !self.is_round
    }

    pub(super) fn names(&self, actor: Actor) -> bool {
        self.claims
            .binary_search_by_key(&actor, |claim| claim.actor)
            .is_ok()
    }

    /// Was this actor asked about?
    pub(super) fn concerns(&self, actor: Actor) -> bool {
        self.names(actor)
            || self
                .cover
                .is_some_and(|cover| (cover.first..=cover.last).contains(&actor))
    }

    /// Of whom more slots have come so far, with how far their logs reach.
    pub(super) fn longer_than(&self, most: usize) -> Vec<(Actor, u64)> {
        let all = self.stage.by_actor.iter();
        all.filter(|(_, came)| came.slots > most)
            .map(|(&actor, came)| (actor, came.hi))
            .collect()
    }

    /// Nothing of these is kept of this answer, neither what came nor what comes.
    pub(super) fn refuse(&mut self, actors: BTreeSet<Actor>) {
        for part in self.stage.parts.iter_mut().flatten() {
            part.retain(|delta| !actors.contains(&delta.actor));
        }
        for actor in &actors {
            let came = self.stage.by_actor.remove(actor).unwrap_or_default();
            self.stage.slots -= came.slots;
        }
        self.refused.extend(actors);
    }

    /// Takes one part. A repeated one changes nothing.
    pub(super) fn stage(
        &mut self,
        answer: u64,
        index: u16,
        count: u16,
        mut deltas: Vec<Delta>,
        floors: Vec<Floor>,
    ) -> Staged {
        deltas.retain(|delta| !self.refused.contains(&delta.actor));
        let max = if self.conn.is_some() {
            limits::BULK_FRAMES
        } else {
            limits::PARTS
        };
        let (index, count) = (usize::from(index), usize::from(count));
        if count == 0 || count > max || index >= count {
            return Staged::Malformed;
        }
        let stage = &mut self.stage;
        if stage.parts.is_empty() || stage.answer != answer {
            // The pull was duplicated on its way and answered from two
            // snapshots: only one of them can become whole.
            *stage = Stage {
                answer,
                parts: vec![None; count],
                missing: count,
                ..Stage::default()
            };
        }
        if stage.parts.len() != count {
            return Staged::Malformed;
        }
        if stage.parts[index].is_some() {
            return Staged::Waiting;
        }
        for delta in &deltas {
            stage.slots += delta.slots.len();
            let came = stage.by_actor.entry(delta.actor).or_default();
            came.slots += delta.slots.len();
            came.hi = came.hi.max(delta.hi);
        }
        if stage.slots > limits::SLOTS {
            return Staged::Malformed;
        }
        stage.floors.extend(floors);
        stage.floors.truncate(limits::FLOORS_PER_PULL);
        stage.parts[index] = Some(deltas);
        stage.missing -= 1;
        if stage.missing > 0 {
            return Staged::Waiting;
        }
        let stage = core::mem::take(&mut self.stage);
        let mut whole: Vec<Delta> = Vec::new();
        for mut delta in stage.parts.into_iter().flatten().flatten() {
            match whole.last_mut() {
                Some(last) if last.actor == delta.actor => {
                    let same = (last.lo, last.hi, last.trim, last.snapshot)
                        == (delta.lo, delta.hi, delta.trim, delta.snapshot);
                    if !same {
                        return Staged::Malformed;
                    }
                    last.slots.append(&mut delta.slots);
                }
                _ => whole.push(delta),
            }
        }
        Staged::Complete(whole, stage.floors)
    }
}

/// All open pulls and wants.
#[derive(Clone, Debug, Default)]
pub(super) struct Pulls {
    pub(super) open: BTreeMap<u64, Pull>,
    pub(super) wanted: BTreeMap<Actor, Want>,
}

impl Pulls {
    pub(super) fn with_peer(&self, node: NodeId) -> usize {
        self.open
            .values()
            .filter(|pull| pull.peer.actor.node == node && pull.takes_a_place())
            .count()
    }

    /// Pulls whose answer is waited for.
    pub(super) fn waiting(&self) -> usize {
        self.open
            .values()
            .filter(|pull| pull.takes_a_place())
            .count()
    }

    /// Whom to ask next in a datagram, and about whose logs.
    pub(super) fn choose(&mut self, ctx: &Ctx<'_>) -> Option<(Peer, Vec<Actor>)> {
        let most = limits::claims_per_pull(ctx.config.datagram_bytes);
        let mut chosen: Option<Peer> = None;
        let mut actors = Vec::new();
        let mut orphans = Vec::new();
        for (&actor, want) in &self.wanted {
            if want.asked.is_some() || actors.len() >= most {
                continue;
            }
            if let Some(peer) = chosen {
                if want.sources.contains(&peer.actor.node) {
                    actors.push(actor);
                }
                continue;
            }
            let mut living = want.living(ctx).peekable();
            if living.peek().is_none() {
                orphans.push(actor);
                continue;
            }
            chosen = living.find(|peer| self.with_peer(peer.actor.node) < limits::PULLS_PER_PEER);
            if chosen.is_some() {
                actors.push(actor);
            }
        }
        for actor in orphans {
            self.wanted.remove(&actor);
        }
        Some((chosen?, actors))
    }

    /// Where answers have been quick and little is going on, silence is a lost datagram rather than
    /// a busy peer, and a whole subtree waits behind it: asks again before the deadline.
    pub(super) fn repeat_early(&mut self, ctx: &mut Ctx<'_>, mean: Duration) {
        let now = ctx.now;
        let open = self.open.iter_mut();
        for (&id, pull) in open.filter(|(_, pull)| pull.early_repeat <= now) {
            pull.early_repeat = Time::NEVER;
            if pull.conn.is_none() && !pull.lapsed && ctx.spare.is_ample() && !ctx.is_busy() {
                pull.early_repeats += 1;
                pull.send(ctx, id, mean);
            }
        }
    }

    /// A round has to wait for the pulls that are open.
    pub(super) fn hold_up_round(&self, now: Time) -> bool {
        let rounds = || self.open.values().filter(|pull| pull.is_round);
        // Whoever goes on answering sends what the next would send again.
        let is_coming = |pull: &Pull| {
            let slots = u32::try_from(pull.stage.slots).unwrap_or(u32::MAX);
            now.since(pull.sent) < limits::ROUND_PATIENCE + limits::ROUND_PATIENCE_PER_SLOT * slots
        };
        rounds().any(is_coming) || rounds().count() >= limits::PULLS
    }

    /// The whole answer to a pull was taken in.
    pub(super) fn answered(&mut self, id: u64, store: &Store) {
        self.wanted.retain(|&actor, want| {
            if want.asked == Some(id) {
                want.asked = None;
                // The peer's whole answer is in: a repair is done, and a head
                // that it spoke of and did not deliver is behind a floor.
                want.repair = false;
                want.failures += 1;
            }
            let held = store.claim(actor).is_some_and(|(seq, _)| seq >= want.seq);
            (!held || want.repair) && want.failures < MAX_UNDELIVERED
        });
    }

    /// Nobody waits for this one any more.
    pub(super) fn lapse(&mut self, id: u64) {
        if let Some(pull) = self.open.get_mut(&id) {
            pull.lapsed = true;
            pull.deadline = Time::NEVER;
        }
        let lapsed = self.open.iter().filter(|(_, pull)| pull.lapsed);
        let oldest = lapsed.clone().min_by_key(|(_, pull)| pull.sent);
        if lapsed.clone().count() > limits::PULLS_LAPSED
            && let Some((&oldest, _)) = oldest
        {
            self.open.remove(&oldest);
        }
    }

    pub(super) fn next_timeout(&self) -> Time {
        self.open
            .values()
            .map(|pull| pull.deadline.min(pull.early_repeat))
            .min()
            .unwrap_or(Time::NEVER)
    }

    pub(super) fn by_conn(&self, conn: ConnId) -> Option<u64> {
        self.open
            .iter()
            .find(|(_, pull)| pull.conn == Some(conn))
            .map(|(&id, _)| id)
    }

    /// The pull is over: its wants may be asked for again, from others first.
    pub(super) fn give_back(&mut self, id: u64, peer: NodeId) {
        self.wanted.retain(|_, want| {
            if want.asked == Some(id) {
                want.asked = None;
                want.failures += 1;
                if want.sources.len() > 1 {
                    want.sources.retain(|source| *source != peer);
                }
            }
            want.failures < MAX_FAILURES
        });
    }
}

/// Failed pulls after which a head is no longer wanted; digests bring it back.
const MAX_FAILURES: u8 = 5;

/// The same where the answers came without it.
const MAX_UNDELIVERED: u8 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn actor(node: u64) -> Actor {
        Actor {
            node: NodeId(node),
            epoch: 1,
            boot: 1,
        }
    }

    fn pull() -> Pull {
        let peer = Peer {
            actor: actor(1),
            addr: ([127, 0, 0, 1], 1).into(),
        };
        let claim = Claim {
            actor: actor(5),
            seq: 0,
            digest: 0,
        };
        Pull::new(
            peer,
            vec![claim],
            None,
            Class::Pull,
            Time::ZERO,
            Time::NEVER,
        )
    }

    #[test]
    fn an_answer_right_after_a_repeat_is_no_slow_one() {
        let mut pull = pull();
        let took = |pull: &Pull, ms| pull.answer_time(Time::from_millis(ms)).as_millis();
        assert_eq!(took(&pull, 90), 90);
        pull.last_sent = Time::from_millis(100);
        assert_eq!([101, 150].map(|ms| took(&pull, ms)), [1, 150]);
    }

    fn delta(node: u64, hi: u64) -> Delta {
        Delta {
            actor: actor(node),
            lo: 0,
            hi,
            trim: 0,
            snapshot: true,
            slots: Vec::new(),
        }
    }

    #[test]
    fn an_answer_is_whole_only_with_all_its_parts_in_any_order() {
        let mut pull = pull();
        let stage = |pull: &mut Pull, index| pull.stage(7, index, 3, vec![delta(5, 9)], vec![]);
        assert_eq!(stage(&mut pull, 2), Staged::Waiting);
        assert_eq!(stage(&mut pull, 0), Staged::Waiting);
        assert_eq!(stage(&mut pull, 0), Staged::Waiting, "a repeated part");
        let whole = Staged::Complete(vec![delta(5, 9)], vec![]);
        assert_eq!(stage(&mut pull, 1), whole);
    }

    #[test]
    fn parts_of_two_snapshots_never_mix() {
        let mut pull = pull();
        let first = pull.stage(7, 0, 2, vec![delta(5, 9)], vec![]);
        assert_eq!(first, Staged::Waiting);
        let other = pull.stage(8, 1, 2, vec![delta(5, 10)], vec![]);
        assert_eq!(other, Staged::Waiting);
        let rest = pull.stage(8, 0, 2, vec![delta(5, 10)], vec![]);
        assert_eq!(rest, Staged::Complete(vec![delta(5, 10)], vec![]));
    }

    #[test]
    fn contradictions_are_refused() {
        let staged = |index, count| pull().stage(7, index, count, vec![], vec![]);
        let too_many = u16::try_from(limits::PARTS + 1).expect("small");
        for (index, count) in [(0, 0), (2, 2), (0, too_many)] {
            assert_eq!(staged(index, count), Staged::Malformed);
        }
        let mut pull = pull();
        assert_eq!(pull.stage(7, 0, 2, vec![], vec![]), Staged::Waiting);
        assert_eq!(pull.stage(7, 1, 3, vec![], vec![]), Staged::Malformed);
        let mut split = super::tests::pull();
        split.stage(7, 0, 2, vec![delta(5, 9)], vec![]);
        let other_end = split.stage(7, 1, 2, vec![delta(5, 8)], vec![]);
        assert_eq!(other_end, Staged::Malformed);
    }

    #[test]
    fn a_pull_concerns_what_it_named_and_what_it_covers() {
        let mut pull = pull();
        assert!(pull.concerns(actor(5)));
        assert!(!pull.concerns(actor(6)));
        pull.cover = Some(Cover {
            first: actor(6),
            last: actor(8),
        });
        assert!(pull.concerns(actor(8)) && !pull.concerns(actor(9)));
    }
}
