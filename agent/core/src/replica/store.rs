//! The replicated map: every actor's latest record on every check.
//!
//! Only an actor writes its own slots, one sequence number per change, so what
//! an actor's log looks like at a sequence number is the same wherever it is
//! held: equal claims imply equal state. This is what can be read
//! and what this node writes; `arena` is how it is laid out, `join` adds what
//! others wrote, `delta` reads what others lack.

use std::collections::BTreeSet;

use watchfire_wire::message::replica::{Claim, Cover, Delta, Head, Hold, Slot, Value};
use watchfire_wire::{Actor, CheckId, NodeId};
use xxhash_rust::xxh3::xxh3_64;

use super::arena::Arena;
use super::cells::{AuthoredSlot, NIL, put_actor};
use super::delta::{LAST, PullReply, PullRequest};
use super::floors::Floors;
use super::join::{self, Applied, Terms};
use super::share::{SlotQuota, foreign};
use crate::limits;
use crate::mutations::{Mutation, Mutations};

/// The replicated map of one node.
#[derive(Clone, Debug)]
pub struct Store {
    me: Actor,
    arena: Arena,
    floors: Floors,
    share: SlotQuota,
    /// Up to this number somebody has fetched this node's own log.
    fetched: u64,
    /// Whose slots this node's own overtook since they were last taken.
    overtaken: BTreeSet<NodeId>,
    /// Greatest term that is plausible now.
    term_max: u64,
    mutations: Mutations,
}

impl Store {
    /// An empty map that belongs to this actor.
    #[must_use]
    pub fn new(me: Actor, mutations: Mutations) -> Self {
        Self {
            me,
            arena: Arena::new(mutations),
            floors: Floors::default(),
            share: SlotQuota::at_least(limits::FOREIGN_LEAST),
            fetched: 0,
            overtaken: BTreeSet::new(),
            term_max: u64::MAX,
            mutations,
        }
    }

    /// The same, where a name may have so many slots in any case on checks that nobody
    /// configures here.
    pub(super) const fn with_foreign_least(mut self, least: usize) -> Self {
        self.share = SlotQuota::at_least(least);
        self
    }

    /// Terms beyond this are implausible, until this is said again.
    pub(super) const fn set_term_max(&mut self, term_max: u64) {
        self.term_max = term_max;
    }

    /// Who writes here.
    #[must_use]
    pub const fn me(&self) -> Actor {
        self.me
    }

    /// 64 bits over all slots and claims: equal maps have equal digests.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.arena.logs().digest()
    }

    /// The last sequence number held of this actor, and the digest of what is
    /// held.
    #[must_use]
    pub fn claim(&self, actor: Actor) -> Option<(u64, u64)> {
        let log = self.arena.log(self.arena.logs().get(actor)?);
        Some((log.seq, log.digest()))
    }

    /// All actors of whom something is held, in order, with the last sequence
    /// number held.
    pub fn claims(&self) -> impl Iterator<Item = (Actor, u64)> + '_ {
        let logs = self.arena.logs().within(..);
        logs.map(|log| (log.actor, log.seq))
    }

    /// Of whom nothing is taken any more.
    #[must_use]
    pub const fn floors(&self) -> &Floors {
        &self.floors
    }

    /// The same, to lower them.
    pub(crate) const fn floors_mut(&mut self) -> &mut Floors {
        &mut self.floors
    }

    /// Slots held, of all actors together.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.arena.len()
    }

    /// Nothing is held.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.arena.len() == 0
    }

    /// How many checks this actor has the winning slot on.
    #[must_use]
    pub fn wins(&self, actor: Actor) -> u32 {
        let log = self.arena.logs().get(actor);
        log.map_or(0, |log| self.arena.log(log).wins)
    }

    /// The winning slot on a check: the greatest by term, priority, actor and
    /// sequence number.
    #[must_use]
    pub fn winner(&self, check: CheckId) -> Option<AuthoredSlot> {
        let known = self.arena.check(check)?;
        (known.winner != NIL).then(|| self.arena.authored(known.winner))
    }

    /// The slot on a check that counts where these actors live. Nobody dead or
    /// departed has the last word: a living one's live measurement counts before
    /// it, though at a lower term. Whoever measures overtakes the winner with its
    /// next outcome, and then this is the winner as well.
    #[must_use]
    pub fn reading(&self, check: CheckId, lives: impl Fn(Actor) -> bool) -> Option<AuthoredSlot> {
        let arena = &self.arena;
        let known = arena.check(check)?;
        if known.winner == NIL {
            return None;
        }
        let winner = arena.authored(known.winner);
        if lives(winner.actor) || self.mutations.on(Mutation::DeadOutrankTheLiving) {
            return Some(winner);
        }
        let measures = |&at: &u32| {
            let cell = arena.cell(at);
            cell.hold == Hold::Live && !cell.is_weak() && lives(arena.log(cell.log).actor)
        };
        let measured = arena.chain(known.chain).filter(measures);
        let best = measured.max_by_key(|&at| arena.rank(at));
        Some(best.map_or(winner, |best| arena.authored(best)))
    }

    /// These checks will be looked at, see [`prefetch`](crate::prefetch).
    pub(crate) fn prefetch(&self, checks: impl Iterator<Item = CheckId>) {
        self.arena.prefetch(checks);
    }

    /// All slots on a check, in no order that means anything.
    pub fn slots_on(&self, check: CheckId) -> impl Iterator<Item = AuthoredSlot> + '_ {
        let known = self.arena.check(check);
        let chain = self.arena.chain(known.map_or(NIL, |known| known.chain));
        chain.map(|cell| self.arena.authored(cell))
    }

    /// Who has said of a check that it cannot or will not probe it. Most checks
    /// nobody has said that of, and those cost nothing to ask about.
    pub fn decliners(&self, check: CheckId) -> impl Iterator<Item = Actor> + '_ {
        let known = self.arena.check(check);
        let declined = known.filter(|known| known.declined > 0);
        let chain = self.arena.chain(declined.map_or(NIL, |known| known.chain));
        let cells = chain.map(|cell| self.arena.cell(cell));
        let decline = cells.filter(|cell| cell.hold == Hold::Declined);
        decline.map(|cell| self.arena.log(cell.log).actor)
    }

    /// This actor's slot on a check.
    #[must_use]
    pub fn slot_of(&self, actor: Actor, check: CheckId) -> Option<Slot> {
        let log = self.arena.logs().get(actor)?;
        let cell = self.arena.find(self.arena.check(check)?, log)?;
        Some(self.arena.slot(cell))
    }

    /// All slots of an actor, oldest first.
    pub fn slots_by(&self, actor: Actor) -> impl Iterator<Item = Slot> + '_ {
        let log = self.arena.logs().get(actor).into_iter();
        let cells = log.flat_map(|log| self.arena.oldest_first(log));
        cells.map(|cell| self.arena.slot(cell))
    }

    /// Writes this node's own slot: over its own winner at the same term, over
    /// another's one higher.
    pub fn write(&mut self, check: CheckId, priority: u64, value: Value) -> Head {
        let arena = &mut self.arena;
        let me = arena.logs_mut().open(self.me);
        let at = arena.open_check(check);
        let winner = arena.winner(at);
        let term = match winner.map(|cell| arena.cell(cell)) {
            None => 1,
            Some(cell) if cell.log == me => cell.term,
            Some(cell) => {
                if cell.hold == Hold::Live && self.overtaken.len() < limits::OVERTAKEN {
                    self.overtaken.insert(arena.log(cell.log).actor.node);
                }
                cell.term.saturating_add(1)
            }
        };
        let mut value = value;
        if self.mutations.on(Mutation::TalkMerge)
            && let Some(winner) = winner
        {
            // The planted bug needs to know what this write overwrote.
            value.confirmed_by = NodeId(arena.dot(winner));
        }
        let slot = Slot {
            check,
            seq: 0,
            term,
            priority,
            hold: Hold::Live,
            value,
        };
        arena.append(me, at, slot)
    }

    /// Those whose slots this node's own overtook: until they hear of it they go
    /// on probing.
    pub(super) fn take_overtaken(&mut self) -> BTreeSet<NodeId> {
        core::mem::take(&mut self.overtaken)
    }

    /// Up to this number somebody has fetched this node's own log: its slots are
    /// on their way through the POP.
    #[must_use]
    pub const fn fetched(&self) -> u64 {
        self.fetched
    }

    /// Somebody has been sent this node's own log up to this number.
    pub(super) fn note_fetched(&mut self, own: u64) {
        self.fetched = self.fetched.max(own);
    }

    /// Says that this node has stopped probing a check: its own term and value
    /// again, with the flag, and who goes on. Nothing happens if it has no slot on the check,
    /// or a slot that says as much already.
    pub fn release(
        &mut self,
        check: CheckId,
        contrary: u8,
        declined: bool,
        successor: Option<NodeId>,
    ) -> Option<Head> {
        let mut slot = self.slot_of(self.me, check)?;
        let hold = if declined {
            Hold::Declined
        } else {
            Hold::Released
        };
        if slot.hold >= hold {
            return None;
        }
        slot.hold = hold;
        slot.value.contrary = contrary;
        slot.value.confirmed_by = successor.unwrap_or(self.me.node);
        if self.mutations.on(Mutation::ReleaseWinsTerm) {
            slot.term = self.winner(check).map_or(0, |authored| authored.slot.term) + 1;
        }
        Some(self.rewrite(slot))
    }

    /// Declines a check with a slot of its own even if there was none, so that
    /// others know not to wait for this node. It does not raise the term: it
    /// competes only as far as an earlier slot of this node did.
    pub fn decline(&mut self, check: CheckId, priority: u64, value: Value) -> Option<Head> {
        if self.slot_of(self.me, check).is_some() {
            return self.release(check, value.contrary, true, None);
        }
        Some(self.rewrite(Slot {
            check,
            seq: 0,
            term: 0,
            priority,
            hold: Hold::Declined,
            value,
        }))
    }

    /// Collects this node's own released slots from the oldest on, as long as
    /// `may` says so of each (is it old enough?), and raises the trim number.
    /// The first that may not be collected ends the run, so that one number
    /// tells others what went. A slot that wins may be passed over by
    /// [`Collect::Renew`], which writes it anew behind the others.
    pub fn collect(&mut self, mut may: impl FnMut(Slot, bool) -> Collect) -> Option<Head> {
        let arena = &mut self.arena;
        let me = arena.logs().get(self.me)?;
        let mut trim = 0;
        let mut renew = Vec::new();
        let last = arena.log(me).seq;
        while let Some(cell) = arena.first_released(me, last) {
            let slot = arena.slot(cell);
            match may(slot, arena.is_winner(cell)) {
                Collect::Keep => break,
                Collect::Drop => {}
                Collect::Renew => renew.push(slot),
            }
            arena.remove(cell);
            trim = slot.seq;
        }
        if trim == 0 {
            return None;
        }
        if self.mutations.on(Mutation::CollectWithoutTrim) {
            arena.logs_mut().change(me, |_| {});
            return None;
        }
        // The collection is a change like any other: it takes a number of its
        // own, so that equal claims keep implying equal state.
        arena.logs_mut().change(me, |log| {
            log.trim = trim;
            log.seq += 1;
        });
        for slot in renew {
            self.rewrite(slot);
        }
        Some(self.arena.log(me).head())
    }

    /// Forgets a departed actor and everything else that its node wrote below
    /// the epoch after it; the floor keeps others from bringing it back. The
    /// node's present life is untouched. Returns how many logs went.
    pub fn raise_floor(&mut self, node: NodeId, epoch: u64) -> usize {
        let epoch = self.floors.raise(node, epoch);
        let me = self.me;
        self.drop_actors(node, |actor| actor.epoch < epoch && actor != me)
    }

    /// Forgets all that a node wrote in all its lives, and takes nothing of it any
    /// more until it is unbarred. Its floor goes too.
    pub(super) fn bar(&mut self, node: NodeId) {
        self.drop_actors(node, |_| true);
        self.floors.bar(node);
    }

    fn drop_actors(&mut self, node: NodeId, which: impl Fn(Actor) -> bool) -> usize {
        let lives = self.arena.logs().of_node(node);
        let gone: Vec<Actor> = lives
            .map(|log| log.actor)
            .filter(|&actor| which(actor))
            .collect();
        for &actor in &gone {
            self.arena.drop_log(actor);
        }
        gone.len()
    }

    /// From now on this node writes as another life of itself. Its live slots
    /// are written anew; what it wrote so far stays, as a departed life's.
    pub fn become_actor(&mut self, me: Actor) {
        let mine: Vec<Slot> = self.slots_by(self.me).collect();
        self.me = me;
        self.fetched = 0;
        for slot in mine {
            // Over its own earlier life's winner the term grows, as over any
            // other's; a slot that did not win keeps its place.
            if slot.hold == Hold::Live {
                self.write(slot.check, slot.priority, slot.value);
            }
        }
        // What lies below a floor is held by nobody else.
        if let Some(floor) = self.floors.of(me.node) {
            self.raise_floor(me.node, floor);
        }
    }

    /// Takes the checks whose slots changed since the last call, each once.
    pub fn take_changed(&mut self) -> Vec<CheckId> {
        self.arena.take_changed()
    }

    /// This check is configured here from now on, or is so no more.
    pub fn configure(&mut self, check: CheckId, configured: bool) {
        if self.arena.configure(check, configured) {
            self.share.note(configured);
        }
    }

    /// Slots of one name on checks that are not configured here.
    #[must_use]
    pub fn foreign(&self, node: NodeId) -> usize {
        foreign(&self.arena, node)
    }

    /// How many slots a name may have.
    pub(super) const fn share(&self) -> &SlotQuota {
        &self.share
    }

    /// Applies a whole delta.
    pub fn apply(&mut self, delta: &Delta) -> Applied {
        let terms = Terms {
            me: self.me,
            floors: &self.floors,
            share: &self.share,
            term_max: self.term_max,
            mutations: self.mutations,
        };
        join::apply(&mut self.arena, delta, &terms)
    }

    /// The planted bug of applying the parts of a reply as they come.
    pub(super) fn apply_part(&mut self, delta: &Delta, raise: bool) {
        if delta.actor != self.me {
            join::apply_part(&mut self.arena, delta, raise);
        }
    }

    /// Answers a pull: the claims, and within the range also the actors that
    /// the requester does not know.
    #[must_use]
    pub fn answer(&self, requester: Actor, claims: &[Claim], cover: Option<Cover>) -> PullReply {
        self.request(requester, claims, cover).answer()
    }

    /// A pull that can be answered from here.
    pub(super) const fn request<'a>(
        &'a self,
        requester: Actor,
        claims: &'a [Claim],
        cover: Option<Cover>,
    ) -> PullRequest<'a> {
        PullRequest {
            arena: &self.arena,
            floors: &self.floors,
            me: self.me,
            requester,
            claims,
            cover,
        }
    }

    /// Up to `at_most` claims from this actor on, with the range that they
    /// speak for. The range of the last ones ends after all actors.
    #[must_use]
    pub fn claims_from(&self, first: Actor, at_most: usize) -> (Vec<Claim>, Cover) {
        let mut logs = self.arena.logs().within(first..);
        let claims = logs.by_ref().take(at_most).map(|log| Claim {
            actor: log.actor,
            seq: log.seq,
            digest: log.digest(),
        });
        let claims: Vec<Claim> = claims.collect();
        let last = match (logs.next(), claims.last()) {
            (Some(_), Some(claim)) => claim.actor,
            _ => LAST,
        };
        (claims, Cover { first, last })
    }

    /// This node's claim on one actor, for a pull.
    #[must_use]
    pub fn claim_on(&self, actor: Actor) -> Claim {
        let (seq, digest) = self.claim(actor).unwrap_or((0, 0));
        Claim { actor, seq, digest }
    }

    /// Sets a weight for the planted bug that judges by the reader's view.
    pub fn set_view(&mut self, node: NodeId, weight: u64) {
        self.arena.set_view(node, weight);
    }

    /// A fingerprint of everything that decides the future of this map, for
    /// checkers that compare states.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut bytes = Vec::with_capacity(256);
        put_actor(&mut bytes, self.me);
        bytes.extend_from_slice(&self.digest().to_le_bytes());
        for log in self.arena.logs().within(..) {
            put_actor(&mut bytes, log.actor);
            bytes.extend_from_slice(&log.digest().to_le_bytes());
            bytes.extend_from_slice(&log.seq.to_le_bytes());
        }
        for (node, epoch) in self.floors.iter() {
            bytes.extend_from_slice(&node.0.to_le_bytes());
            bytes.extend_from_slice(&epoch.to_le_bytes());
        }
        xxh3_64(&bytes)
    }

    #[cfg(any(test, feature = "exhaustive"))]
    pub(super) const fn mutations(&self) -> Mutations {
        self.mutations
    }

    /// Places for slots, and checks that are known.
    #[cfg(test)]
    pub(super) fn allocated(&self) -> (usize, usize) {
        self.arena.allocated()
    }

    fn rewrite(&mut self, slot: Slot) -> Head {
        let me = self.arena.logs_mut().open(self.me);
        let at = self.arena.open_check(slot.check);
        self.arena.append(me, at, slot)
    }
}

/// What [`Store::collect`] does with one released slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Collect {
    /// It stays, and so does all that was released after it.
    Keep,
    /// It goes.
    Drop,
    /// It is written anew, so that those behind it can go.
    Renew,
}
