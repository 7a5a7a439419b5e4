//! Asking for what others have and this node lacks, and taking it in.
//!
//! It never asks for what it does not lack and never takes what it did not ask for.

use core::time::Duration;

use rkyv::rancor::Failure;
use smallvec::SmallVec;
use watchfire_wire::message::replica::{
    ArchivedReplica, Claim, Cover, Delta, Floor, Head, Replica,
};
use watchfire_wire::{Actor, NodeId, Time};

use super::aside::Aside;
use super::compare::Comparison;
use super::context::Ctx;
use super::delta::{FIRST, LAST, after};
use super::join::Applied;
use super::output::{Out, Peer};
use super::pulls::{Pull, Pulls, Staged, Want};
use super::server::PeerHeads;
use crate::budget::Class;
use crate::io::{ConnId, Implausible};
use crate::limits;
use crate::mutations::Mutation;
use crate::rtt::RoundTrip;

/// What is asked for and what is to be.
#[derive(Clone, Debug)]
pub(super) struct Fetcher {
    pulls: Pulls,
    comparison: Comparison,
    /// Whose slots are implausible.
    aside: Aside,
    /// Greatest floor that is plausible now.
    epoch_max: u64,
    /// Before this, in a mass event, nothing more is asked for.
    gather_until: Time,
    /// Something waits for that.
    gathering: bool,
    last_conn: u64,
    /// How long answers take.
    answer_time: RoundTrip,
}

impl Fetcher {
    pub(super) fn new() -> Self {
        Self {
            pulls: Pulls::default(),
            comparison: Comparison::default(),
            aside: Aside::default(),
            epoch_max: crate::swim::limits::EPOCH_MAX,
            gather_until: Time::ZERO,
            gathering: false,
            last_conn: 0,
            answer_time: RoundTrip::default(),
        }
    }

    /// Epochs beyond this are implausible, until this is said again.
    pub(super) fn set_epoch_max(&mut self, now: Time, epoch_max: u64) {
        self.aside.set_now(now);
        self.epoch_max = epoch_max.min(crate::swim::limits::EPOCH_MAX);
    }

    pub(super) const fn aside(&self) -> &Aside {
        &self.aside
    }

    pub(super) const fn comparison(&self) -> &Comparison {
        &self.comparison
    }

    /// Nothing is being asked for.
    pub(super) fn is_idle(&self) -> bool {
        self.pulls.open.is_empty() && self.pulls.wanted.is_empty() && !self.comparison.is_running()
    }

    pub(super) fn next_timeout(&self) -> Time {
        let gather_until = if self.gathering {
            self.gather_until
        } else {
            Time::NEVER
        };
        self.pulls
            .next_timeout()
            .min(self.comparison.next_timeout())
            .min(gather_until)
    }

    /// Nothing of this node is asked for from now on.
    pub(super) fn bar(&mut self, node: NodeId) {
        self.pulls.wanted.retain(|actor, _| actor.node != node);
        self.aside.forget(node);
    }

    /// Time has passed.
    pub(super) fn tick(&mut self, ctx: &mut Ctx<'_>) {
        let open = self.pulls.open.iter();
        let late = open.filter(|(_, pull)| {
            let is_orphan = pull.is_round && ctx.peer(pull.peer.actor.node) != Some(pull.peer);
            pull.deadline <= ctx.now || is_orphan
        });
        for id in late.map(|(&id, _)| id).collect::<Vec<u64>>() {
            self.timed_out(ctx, id);
        }
        self.pulls.repeat_early(ctx, self.answer_time.mean());
        if ctx.rounds.next_timeout() <= ctx.now {
            self.round(ctx);
            self.pump(ctx);
        }
        if self.gathering && self.gather_until <= ctx.now {
            self.pump(ctx);
        }
        if let Some(peer) = self.comparison.take_due(ctx) {
            self.compare(ctx, peer);
        }
    }

    /// A living member's digest, see [`Comparison::hear`].
    pub(super) fn hear_digest(&mut self, ctx: &Ctx<'_>, peer: Peer, digest: u64) {
        // What is set aside is not compared: it differs for as long as it is.
        if !self.aside.holds(peer.actor) {
            self.comparison.hear(ctx, peer, digest);
        }
    }

    /// A node that joins compares, and takes no part before. Where many join, members have no
    /// datagram left for an answer, and a stream needs none.
    pub(super) fn compare_first(&mut self, ctx: &mut Ctx<'_>, peer: Peer) {
        let is_unanswered =
            |pull: &Pull| pull.conn.is_none() && ctx.now.since(pull.sent) >= limits::ROUND_PATIENCE;
        if self.pulls.open.values().any(is_unanswered) {
            ctx.rounds.note_mass(ctx.now, ctx.peers.len());
        }
        self.compare(ctx, peer);
    }

    /// Compares all claims with a peer now, unless a comparison is under way.
    fn compare(&mut self, ctx: &mut Ctx<'_>, peer: Peer) {
        if let Some(class) = self.comparison.begin(ctx) {
            self.compare_from(ctx, peer, FIRST, class);
        }
    }

    fn compare_from(&mut self, ctx: &mut Ctx<'_>, peer: Peer, first: Actor, class: Class) {
        let most = limits::claims_per_pull(ctx.config.datagram_bytes);
        let (claims, cover) = self.claims_from(ctx, first, most);
        let pull = self.ask(ctx, peer, claims, Some(cover), class);
        self.comparison.asked(peer, pull);
    }

    fn claims_from(&self, ctx: &Ctx<'_>, first: Actor, most: usize) -> (Vec<Claim>, Cover) {
        let most = most.saturating_sub(self.aside.named());
        let (mut claims, cover) = ctx.store.claims_from(first, most);
        self.aside.name(&mut claims, cover);
        (claims, cover)
    }

    /// Others say that some lives are gone for good.
    pub(super) fn apply_floors(&self, ctx: &mut Ctx<'_>, floors: &[Floor]) {
        for floor in floors {
            let known = ctx.store.floors_mut();
            // One that no life could rise above would bury the name for ever.
            if known.is_barred(floor.node)
                || floor.epoch <= known.of(floor.node).unwrap_or(0)
                || floor.epoch > self.epoch_max
            {
                continue;
            }
            if known.len() >= limits::FLOORS {
                known.forget_oldest();
            }
            ctx.store.raise_floor(floor.node, floor.epoch);
            let me = ctx.store.me();
            if floor.node == me.node && floor.epoch > me.epoch {
                ctx.out.push(Out::EpochNeeded(floor.epoch));
            }
        }
    }

    /// Whoever asked this node has something that it lacks.
    pub(super) fn learn(&mut self, ctx: &mut Ctx<'_>, shown: PeerHeads) {
        for head in shown.heads {
            self.want(ctx, head, shown.by, limits::HOPS, false);
        }
        for head in shown.repairs {
            self.want(ctx, head, shown.by, limits::HOPS, true);
        }
    }

    /// Notes that somebody has more of a log than this node.
    pub(super) fn want(
        &mut self,
        ctx: &mut Ctx<'_>,
        head: Head,
        source: NodeId,
        hops: u8,
        repair: bool,
    ) {
        let Head { actor, seq } = head;
        let claim = ctx.store.claim(actor);
        if actor == ctx.store.me() {
            if claim.is_none_or(|(own, _)| seq > own) {
                ctx.need_epoch();
            }
            return;
        }
        let floors = ctx.store.floors();
        let refused = floors.is_below(actor) || floors.is_barred(actor.node);
        let held = claim.is_some_and(|(own, _)| own >= seq);
        if refused || (held && !repair) || self.aside.holds(actor) {
            return;
        }
        if let Some(want) = self.pulls.wanted.get_mut(&actor) {
            want.seq = want.seq.max(seq);
            want.hops = want.hops.min(hops);
            want.repair |= repair;
            want.add_source(source);
        } else if self.pulls.wanted.len() < limits::WANTED {
            let want = Want {
                seq,
                hops,
                repair,
                sources: SmallVec::from_elem(source, 1),
                failures: 0,
                asked: None,
            };
            self.pulls.wanted.insert(actor, want);
        }
    }

    /// Asks for what is wanted and not being asked for, as far as the limits
    /// on open pulls allow. What waits meanwhile is asked for together.
    pub(super) fn pump(&mut self, ctx: &mut Ctx<'_>) {
        self.gathering = false;
        if self.pulls.wanted.is_empty() {
            return;
        }
        if self.pulls.wanted.len() > limits::MASS_HEADS || ctx.tenths() < limits::STREAM_TENTHS {
            ctx.rounds.note_mass(ctx.now, ctx.peers.len());
        }
        if ctx.rounds.is_mass(ctx.now) {
            return self.pulls.wanted.clear();
        }
        // The less there is to send with, the more is asked for together.
        let missing = ctx.missing_tenths();
        let low = missing > 1;
        if low || ctx.is_busy() {
            if ctx.now < self.gather_until {
                self.gathering = true;
                return;
            }
            self.gather_until = ctx.now + ctx.config.mass_gathering * (1 + 2 * missing).min(5);
        }
        self.gathering = !ctx.spare.has(Class::Pull);
        let most_open = if low { 2 } else { limits::PULLS };
        while self.pulls.waiting() < most_open && ctx.spare.has(Class::Pull) {
            let Some((peer, actors)) = self.pulls.choose(ctx) else {
                return;
            };
            let claims = actors.iter().map(|&actor| ctx.store.claim_on(actor));
            let claims = claims.collect();
            let id = self.ask(ctx, peer, claims, None, Class::Pull);
            for actor in actors {
                if let Some(want) = self.pulls.wanted.get_mut(&actor) {
                    want.asked = Some(id);
                }
            }
        }
    }

    /// Asks this round's member for all that it has, on a stream: it takes no datagram there and
    /// none back.
    fn round(&mut self, ctx: &mut Ctx<'_>) {
        if self.pulls.hold_up_round(ctx.now) {
            return ctx.rounds.put_off(ctx.now + ctx.config.mass_gathering);
        }
        let Some(peer) = ctx.rounds.take(ctx.now, ctx.store.me().node, ctx.peers) else {
            return;
        };
        let (claims, cover) = self.claims_from(ctx, FIRST, limits::LOGS);
        // However many logs there are, half of what may be sent is left for answers.
        let bytes = size_of_val(claims.as_slice()) as u64;
        let paid_in = Duration::from_millis(2_000 * bytes / limits::BULK_BYTES_PER_SECOND);
        ctx.rounds.put_off(ctx.now + paid_in);
        let (id, cover) = (ctx.rng.u64(), Some(cover));
        let conn = next_conn(&mut self.last_conn);
        let deadline = ctx.now + ctx.config.bulk_timeout;
        let mut pull = Pull::new(peer, claims, cover, Class::Pull, ctx.now, deadline);
        pull.conn = Some(conn);
        pull.is_round = true;
        ctx.counters.pulls += 1;
        ctx.out.push(Out::BulkConnect {
            conn,
            to: peer.addr,
            hello: Replica::Pull {
                pull: id,
                claims: pull.claims.clone(),
                cover,
                floors: Vec::new(),
            },
        });
        self.pulls.open.insert(id, pull);
    }

    fn ask(
        &mut self,
        ctx: &mut Ctx<'_>,
        peer: Peer,
        claims: Vec<Claim>,
        cover: Option<Cover>,
        class: Class,
    ) -> u64 {
        let id = ctx.rng.u64();
        let deadline = ctx.now + self.pull_wait(ctx);
        let mut pull = Pull::new(peer, claims, cover, class, ctx.now, deadline);
        pull.send(ctx, id, self.answer_time.mean());
        self.pulls.open.insert(id, pull);
        id
    }

    /// How long to wait for an answer.
    fn pull_wait(&self, ctx: &Ctx<'_>) -> Duration {
        if ctx.mutations.on(Mutation::LateAnswersDropped) {
            return Duration::from_millis(25);
        }
        let seen = self.answer_time.mean() * 4;
        seen.clamp(ctx.config.pull_timeout, limits::PULL_WAIT_MAX)
    }

    /// An answer is too long for datagrams: it is fetched by this token on a stream.
    pub(super) fn offered(&mut self, ctx: &mut Ctx<'_>, from: Peer, id: u64, token: u64) {
        let Some(open) = self.pulls.open.get_mut(&id) else {
            ctx.counters.refused += 1;
            return;
        };
        if open.peer != from || open.conn.is_some() {
            return;
        }
        // What was asked of others meanwhile is not fetched twice.
        let wanted = &self.pulls.wanted;
        let needed = open.cover.is_some()
            || open.claims.iter().any(|claim| {
                let want = wanted.get(&claim.actor);
                want.is_some_and(|want| want.asked.is_none())
            });
        if open.lapsed && !needed {
            return;
        }
        let conn = next_conn(&mut self.last_conn);
        open.lapsed = false;
        open.conn = Some(conn);
        open.deadline = ctx.now + ctx.config.bulk_timeout;
        ctx.out.push(Out::BulkConnect {
            conn,
            to: from.addr,
            hello: Replica::BulkHello { pull: id, token },
        });
    }

    /// A part of an answer came, on this stream or in a datagram.
    pub(super) fn part(
        &mut self,
        ctx: &mut Ctx<'_>,
        from: Peer,
        conn: Option<ConnId>,
        body: &ArchivedReplica,
    ) {
        let ArchivedReplica::Part {
            pull,
            answer,
            index,
            count,
            deltas,
            floors,
        } = body
        else {
            return;
        };
        let id = pull.to_native();
        // A delta counts only as the answer to a pull that is still open.
        let open = self.pulls.open.get_mut(&id);
        let Some(open) = open.filter(|open| open.peer.actor == from.actor && open.conn == conn)
        else {
            ctx.counters.refused += 1;
            return;
        };
        let Ok(deltas) = rkyv::deserialize::<Vec<Delta>, Failure>(deltas) else {
            return;
        };
        let floors = rkyv::deserialize::<Vec<Floor>, Failure>(floors).unwrap_or_default();
        if !deltas.iter().all(|delta| open.concerns(delta.actor)) {
            ctx.counters.refused += 1;
            return;
        }
        if open.conn.is_some() {
            open.deadline = ctx.now + ctx.config.bulk_timeout;
        }
        let raise = ctx.mutations.on(Mutation::ClaimPerChunk);
        if raise || ctx.mutations.on(Mutation::MergePerChunk) {
            for delta in &deltas {
                ctx.store.apply_part(delta, raise);
            }
        }
        let staged = open.stage(
            answer.to_native(),
            index.to_native(),
            count.to_native(),
            deltas,
            floors,
        );
        self.refuse_overlong(ctx, id);
        match staged {
            Staged::Waiting => {}
            Staged::Malformed => {
                ctx.counters.refused += 1;
                self.failed(ctx, id);
            }
            Staged::Complete(deltas, floors) => self.complete(ctx, id, &deltas, &floors),
        }
    }

    /// Whoever has sent more of one log than an honest one can hold here: nothing of
    /// it is kept, so that what is refused at last takes no memory until then.
    fn refuse_overlong(&mut self, ctx: &mut Ctx<'_>, id: u64) {
        let Some(open) = self.pulls.open.get_mut(&id) else {
            return;
        };
        let overlong = open.longer_than(ctx.store.share().log_most());
        if overlong.is_empty() || ctx.mutations.on(Mutation::ForeignWithoutShare) {
            return;
        }
        open.refuse(overlong.iter().map(|&(actor, _)| actor).collect());
        for (actor, hi) in overlong {
            self.set_aside(ctx, actor, hi, Implausible::Foreign);
        }
    }

    /// A delta of this actor up to `hi` was implausible.
    fn set_aside(&mut self, ctx: &mut Ctx<'_>, actor: Actor, hi: u64, what: Implausible) {
        match what {
            Implausible::Term => ctx.counters.implausible += 1,
            Implausible::Foreign => ctx.counters.foreign += 1,
        }
        if self.aside.put(ctx.now, actor, hi) {
            ctx.out.push(Out::Implausible(actor, what));
        }
    }

    /// The whole answer to a pull is here.
    fn complete(&mut self, ctx: &mut Ctx<'_>, id: u64, deltas: &[Delta], floors: &[Floor]) {
        let Some(pull) = self.pulls.open.remove(&id) else {
            return;
        };
        match pull.conn {
            Some(conn) => ctx.out.push(Out::BulkClose { conn }),
            None => self.answer_time.sample(pull.answer_time(ctx.now)),
        }
        ctx.counters.late_answers += u64::from(pull.lapsed);
        self.apply_floors(ctx, floors);
        let slots = deltas.iter().flat_map(|delta| &delta.slots);
        ctx.store.prefetch(slots.map(|slot| slot.check));
        if pull.is_round {
            ctx.rounds.answered();
            let others = deltas.iter().any(|delta| !pull.names(delta.actor));
            self.comparison.made_by_round(ctx.now, others);
        }
        let before = ctx.counters.slots_taken;
        for delta in deltas {
            self.take_in(ctx, delta, !pull.is_round && !ctx.rounds.is_mass(ctx.now));
        }
        if pull.is_round && deltas.len() > limits::TREE_HEADS && ctx.counters.slots_taken > before {
            ctx.rounds.note_mass(ctx.now, ctx.peers.len());
        }
        self.pulls.answered(id, ctx.store);
        if let Some(peer) = self.comparison.take(id) {
            let next = pull.cover.and_then(|cover| after(cover.last));
            match next.filter(|&next| next < LAST) {
                Some(next) => self.compare_from(ctx, peer, next, pull.class),
                None => self.comparison.end(),
            }
        }
        self.pump(ctx);
        ctx.flush();
    }

    fn take_in(&mut self, ctx: &mut Ctx<'_>, delta: &Delta, tell_on: bool) {
        let (actor, hi) = (delta.actor, delta.hi);
        let before = ctx.store.claim(actor);
        match ctx.store.apply(delta) {
            Applied::New => {
                ctx.counters.slots_taken += delta.slots.len() as u64;
                let same_claim = before.is_some_and(|(seq, _)| seq == hi);
                if same_claim && ctx.store.claim(actor) != before {
                    ctx.counters.repairs += 1;
                    ctx.out.push(Out::Repaired(actor));
                }
                let hops = match self.pulls.wanted.get(&actor) {
                    _ if !tell_on => limits::HOPS,
                    Some(want) => want.hops,
                    // What the first comparison brings is old news.
                    None if !self.comparison.is_synced() => limits::HOPS,
                    None => 1,
                };
                ctx.news.learn(ctx.now, actor, hops);
            }
            Applied::Own(seq) => {
                if before.is_none_or(|(own, _)| seq > own) {
                    ctx.need_epoch();
                }
            }
            Applied::Implausible => self.set_aside(ctx, actor, hi, Implausible::Term),
            Applied::Foreign => self.set_aside(ctx, actor, hi, Implausible::Foreign),
            Applied::Full => ctx.counters.full += 1,
            Applied::Malformed => ctx.counters.refused += 1,
            Applied::Known | Applied::BelowFloor | Applied::Gap => {}
        }
    }

    /// A pull was not answered in time. It is sent once more under its own name,
    /// so that either answer counts; after that others are asked, and a late
    /// answer still counts.
    fn timed_out(&mut self, ctx: &mut Ctx<'_>, id: u64) {
        let wait = self.pull_wait(ctx) * 2;
        let Some(pull) = self.pulls.open.get_mut(&id) else {
            return;
        };
        if pull.conn.is_some() || ctx.mutations.on(Mutation::LateAnswersDropped) {
            return self.failed(ctx, id);
        }
        let peer = pull.peer;
        let lives = ctx.peer(peer.actor.node) == Some(peer);
        if lives && pull.tries < ctx.config.pull_tries && ctx.spare.has(Class::Pull) {
            pull.tries += 1;
            pull.deadline = ctx.now + wait;
            return pull.send(ctx, id, self.answer_time.mean());
        }
        self.pulls.lapse(id);
        if self.pulls.open.contains_key(&id) {
            self.give_back(ctx, id, peer);
        }
    }

    /// A stream ended.
    pub(super) fn closed(&mut self, ctx: &mut Ctx<'_>, conn: ConnId) {
        if let Some(id) = self.pulls.by_conn(conn) {
            self.failed(ctx, id);
        }
    }

    /// A pull was answered badly, or its stream broke.
    fn failed(&mut self, ctx: &mut Ctx<'_>, id: u64) {
        let Some(pull) = self.pulls.open.remove(&id) else {
            return;
        };
        if let Some(conn) = pull.conn {
            ctx.out.push(Out::BulkClose { conn });
        }
        self.give_back(ctx, id, pull.peer);
    }

    /// What was asked of this peer is asked of others.
    fn give_back(&mut self, ctx: &mut Ctx<'_>, id: u64, peer: Peer) {
        ctx.counters.pulls_failed += 1;
        let _ = self.comparison.take(id);
        self.pulls.give_back(id, peer.actor.node);
        self.pump(ctx);
    }
}

/// A name for a stream that this node opens.
const fn next_conn(last: &mut u64) -> ConnId {
    *last = (*last + 1) & !ConnId::ACCEPTED;
    ConnId(*last)
}
