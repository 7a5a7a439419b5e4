//! The four machines of membership, and what passes between them.
//!
//! They read each other's books and send by themselves. What one finds that changes another's
//! comes back as a value, and goes on from here.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::BTreeSet;

use smallvec::SmallVec;
use watchfire_wire::limits::RUMORS_PER_PACKET;
use watchfire_wire::message::swim::{ArchivedNews, ArchivedRumor, News, Profile, Rumor};
use watchfire_wire::{Actor, NodeId, Time};

use super::context::{Ctx, Shared};
use super::detection::Detector;
use super::dissemination::Dissemination;
use super::identity::Identity;
use super::identity::leave::Presence;
use super::limits::{DISPUTED, LATE_SUSPICION_MAX, SWEEP};
use super::members::Members;
use super::members::apply::{self, Audience, Delivery, Update};
use super::members::member::{Belief, State};
use super::members::merge::order;
use super::members::suspicion::Suspicion;
use super::outbox::Outbox;
use super::output::Output;
use super::own::{Own, Reaction};
use super::timer::Timer;
use crate::budget::Class;
use crate::mutations::Mutation;

/// All of membership but its front.
#[derive(Clone, Debug)]
pub(super) struct Router {
    pub(super) shared: Shared,
    pub(super) members: Members,
    pub(super) detector: Detector,
    pub(super) news: Dissemination,
    pub(super) own: Own,
    pub(super) identity: Identity,
    /// Greatest epoch that is plausible now.
    pub(super) epoch_max: u64,
    /// Who is not to be a member, whatever is said.
    pub(super) barred: BTreeSet<NodeId>,
    pub(super) next_retry: Time,
    pub(super) next_sweep: Time,
}

/// What sends, and whom it may change.
pub(super) struct Parts<'a> {
    pub(super) outbox: Outbox<'a>,
    pub(super) detector: &'a mut Detector,
    pub(super) identity: &'a mut Identity,
}

impl Router {
    /// For one call: what sends, and what that may change.
    pub(super) fn parts<'a>(&'a mut self, now: Time, out: &'a mut Vec<Output>) -> Parts<'a> {
        Parts {
            outbox: Outbox {
                ctx: Ctx {
                    now,
                    shared: &mut self.shared,
                    out,
                },
                own: &self.own,
                members: &self.members,
                news: &mut self.news,
            },
            detector: &mut self.detector,
            identity: &mut self.identity,
        }
    }

    /// The same: the members, and what is needed to change them.
    fn books<'a>(&'a mut self, now: Time, out: &'a mut Vec<Output>) -> (&'a mut Members, Ctx<'a>) {
        let shared = &mut self.shared;
        (&mut self.members, Ctx { now, shared, out })
    }

    /// When this timer runs out.
    pub(super) fn deadline(&self, timer: Timer) -> Time {
        match timer {
            Timer::Goodbye => self.identity.presence.next(),
            Timer::Ping => self.detector.rounds.next_ping(),
            Timer::Round => self.detector.rounds.next(),
            Timer::RollCall => self.detector.roll_calls.next(),
            Timer::Recall if self.accuses_somebody() => self.detector.roll_calls.next_recall(),
            Timer::Recall => Time::NEVER,
            Timer::Suspicion => self.members.suspicions().next(),
            Timer::Relay => self.detector.relays.next(),
            Timer::Rival => self.identity.rivals.next(),
            Timer::Join => self.identity.joining.next(),
            Timer::DeadMember => self.next_retry,
            Timer::HearingTest if self.members.living() > 1 && self.is_admitted() => {
                self.detector.hearing.next_test(&self.shared.config)
            }
            Timer::HearingTest => Time::NEVER,
            Timer::Sweep => self.next_sweep,
            Timer::Push => self.news.next_push(),
        }
    }

    /// This timer has run out.
    pub(super) fn expire(&mut self, timer: Timer, now: Time, out: &mut Vec<Output>) {
        let mut it = self.parts(now, out);
        match timer {
            Timer::Goodbye => it.identity.presence.go_on(&mut it.outbox),
            Timer::Ping => {
                if let Some(failed) = it.detector.go_on(&mut it.outbox) {
                    self.accuse(now, failed.target, out);
                    if failed.is_large {
                        self.call_roll(now, out);
                    }
                }
            }
            Timer::Round => self.begin_round(now, out),
            Timer::RollCall => self.go_on_calling(now, out),
            Timer::Recall => it.detector.roll_calls.recall(&mut it.outbox),
            Timer::Suspicion => self.end_suspicions(now, out),
            Timer::Relay => {
                let wait = it.detector.ack_wait(&it.outbox.ctx.shared.config);
                it.detector.relays.go_on(&mut it.outbox, wait);
            }
            Timer::Rival => {
                if let Some(holder) = it.identity.rivals.go_on(&mut it.outbox) {
                    it.identity.joining.ask_again_without_rival(now);
                    if order(holder, self.own.actor()).is_gt() {
                        self.need_epoch(holder.epoch, out);
                    }
                }
            }
            Timer::Join => {
                if !it.identity.joining.go_on(&mut it.outbox) {
                    self.admit_myself(out);
                }
            }
            Timer::DeadMember => {
                let shared = &mut *it.outbox.ctx.shared;
                let next = now + shared.config.dead_retry;
                if let Some(node) = it.outbox.members.pick_dead(&mut shared.rng) {
                    it.outbox.retry(node);
                }
                self.next_retry = next;
            }
            Timer::HearingTest => it.detector.hearing.test(&mut it.outbox),
            Timer::Sweep => {
                self.next_sweep = now + SWEEP;
                let config = &self.shared.config;
                self.members.sweep(now, |state| match state {
                    State::Left => config.left_memory,
                    State::Alive | State::Suspect | State::Dead => config.dead_memory,
                });
            }
            Timer::Push => self.push(now, out),
        }
    }

    /// Takes the rumors of one packet. If its sender is known at the address
    /// that it came from, `home` is that address.
    pub(super) fn hear_all(
        &mut self,
        now: Time,
        home: Option<SocketAddr>,
        rumors: &[ArchivedRumor],
        delivery: Delivery,
        out: &mut Vec<Output>,
    ) {
        let mut disputed: SmallVec<[NodeId; DISPUTED]> = SmallVec::new();
        for rumor in rumors.iter().take(RUMORS_PER_PACKET) {
            let (about, incarnation) = (Actor::from(&rumor.about), rumor.incarnation.to_native());
            let is_barred = self.barred.contains(&about.node);
            if is_barred || about.epoch > self.epoch_max || incarnation == u32::MAX {
                self.shared.counters.rumors_refused += 1;
            } else if about.node == self.own.node() {
                self.hear_of_me(now, home, about, incarnation, &rumor.news, out);
            } else if self.apply(now, &Update::heard(rumor, delivery), out)
                && delivery == Delivery::Record
                && disputed.len() < DISPUTED
            {
                disputed.push(about.node);
            }
        }
        // Somebody else holds these dead members for alive: they are asked at once, and hear
        // that they are dead here. At the limit the rest is left to the next records.
        for node in disputed {
            self.parts(now, out).outbox.retry(node);
        }
    }

    /// Takes one of another member; true if somebody holds for alive who is dead here.
    fn apply(&mut self, now: Time, update: &Update<'_>, out: &mut Vec<Output>) -> bool {
        let (members, mut ctx) = self.books(now, out);
        match apply::apply(members, &mut ctx, update) {
            Audience::Nobody => {}
            Audience::Riding(rumor) => self.news.tell(rumor),
            Audience::Pushed(rumor) => self.news.announce(rumor),
            Audience::PushedFirst(rumor) => self.news.announce_first(rumor),
            Audience::Itself(addr, rumor) => {
                let outbox = &mut self.parts(now, out).outbox;
                outbox.send_rumor(Class::Retry, addr, rumor);
            }
            Audience::Disputed => return true,
        }
        false
    }

    /// A rumor speaks of this node's name.
    fn hear_of_me(
        &mut self,
        now: Time,
        home: Option<SocketAddr>,
        about: Actor,
        incarnation: u32,
        news: &ArchivedNews,
        out: &mut Vec<Output>,
    ) {
        let is_accusation = about == self.own.actor()
            && matches!(
                news,
                ArchivedNews::Suspect { .. } | ArchivedNews::Dead { .. }
            );
        if is_accusation && self.shared.config.mutations.on(Mutation::NoRefutation) {
            return;
        }
        let is_leaving = self.identity.presence != Presence::Here;
        match self.own.react(about, incarnation, news, is_leaving) {
            Reaction::Nothing => {}
            Reaction::Correct => self.correct(now, home, out),
            Reaction::Outbid => self.raise(incarnation, true, out),
            Reaction::Refute { is_suspicion } => {
                self.shared.counters.refutations += 1;
                if is_suspicion {
                    self.detector.health.worsen(1);
                }
                self.raise(incarnation, true, out);
                self.correct(now, home, out);
            }
            Reaction::Rise { above } => self.need_epoch(above, out),
            Reaction::Rival { at } => {
                let it = &mut self.parts(now, out);
                it.identity.rivals.ask(&mut it.outbox, about, at);
            }
        }
    }

    /// A member that holds an old belief about this node hears the present. To
    /// an address that is not its own nothing goes: the packet may be a replay.
    fn correct(&mut self, now: Time, home: Option<SocketAddr>, out: &mut Vec<Output>) {
        if let Some(home) = home {
            let introduction = self.own.introduction();
            let outbox = &mut self.parts(now, out).outbox;
            outbox.send_rumor(Class::Retry, home, introduction);
        }
    }

    /// Takes an incarnation above this one and announces it.
    /// What is not urgent rides on pings and acks.
    fn raise(&mut self, above: u32, is_urgent: bool, out: &mut Vec<Output>) {
        // The last one is refused by everybody, so that this cannot overflow.
        if above >= u32::MAX - 1 {
            return self.need_epoch(self.own.actor().epoch, out);
        }
        self.change_own(|own| own.set_incarnation(above + 1));
        let introduction = self.own.introduction();
        if is_urgent {
            self.news.announce_first(introduction);
        } else {
            self.news.tell(introduction);
        }
    }

    /// The POP remembers this epoch of this node's name: asks for a greater
    /// one, once.
    fn need_epoch(&mut self, remembered: u64, out: &mut Vec<Output>) {
        let mutations = self.shared.config.mutations;
        if mutations.on(Mutation::EpochBelowFloorIgnored) {
            return;
        }
        if let Some(needed) = self.own.ask_epoch(remembered) {
            self.shared.counters.epochs_needed += 1;
            out.push(Output::EpochNeeded(needed));
        }
    }

    /// This node says something new of itself.
    pub(super) fn present(&mut self, profile: Profile, out: &mut Vec<Output>) {
        let is_urgent = !profile.differs_in_files_only(self.own.profile());
        self.own.set_profile(profile);
        self.raise(self.own.incarnation(), is_urgent, out);
    }

    /// This node takes a greater epoch.
    pub(super) fn take_epoch(&mut self, now: Time, epoch: u64) {
        self.change_own(|own| own.set_epoch(epoch));
        if self.is_admitted() {
            self.news.announce(self.own.introduction());
        } else {
            self.identity.joining.hurry(now);
        }
    }

    /// This node has another life or incarnation, which counts in the view.
    fn change_own(&mut self, change: impl FnOnce(&mut Own)) {
        let before = (self.own.actor(), self.own.incarnation());
        change(&mut self.own);
        let after = (self.own.actor(), self.own.incarnation());
        self.members.renew_me(before, after);
    }

    /// This node is a member, or alone.
    pub(super) const fn is_admitted(&self) -> bool {
        self.identity.joining.is_admitted()
    }

    /// A seed lets this node in, or says why not yet: a floor that it must
    /// rise above, or another holder of its name.
    pub(super) fn welcomed(&mut self, epoch_floor: u64, out: &mut Vec<Output>) {
        if epoch_floor >= self.own.actor().epoch && epoch_floor < self.epoch_max {
            self.need_epoch(epoch_floor, out);
        }
        if !self.own.is_below() && !self.identity.rivals.is_asking() {
            self.admit_myself(out);
        }
    }

    fn admit_myself(&mut self, out: &mut Vec<Output>) {
        if self.identity.joining.admit() {
            self.news.announce(self.own.introduction());
            out.push(Output::Admitted);
        }
    }

    /// Another process of this node's name answered.
    pub(super) fn rival_answered(
        &mut self,
        now: Time,
        sender: Actor,
        seq: u32,
        out: &mut Vec<Output>,
    ) {
        let it = &mut self.parts(now, out);
        let is_newcomer = !it.identity.joining.is_admitted();
        let rivals = &mut it.identity.rivals;
        let rival = rivals.answered(&mut it.outbox, sender, seq, is_newcomer);
        if let Some(addr) = rival {
            self.shared.counters.conflicts += 1;
            self.identity.presence = Presence::Gone;
            out.push(Output::Conflict {
                addr,
                actor: sender,
            });
        }
    }

    /// The next member is pinged until the round after this one.
    fn begin_round(&mut self, now: Time, out: &mut Vec<Output>) {
        let (me, period) = (self.own.node(), self.shared.config.period);
        let window = self.detector.window(&self.shared.config, self.shared.late);
        let turn = self.detector.rounds.plan_next(now, me, period, window);
        let target = self.members.next_target(me, turn, &mut self.shared.rng);
        let member = target.and_then(|target| self.members.get(target));
        if let Some((actor, addr)) = member.map(|member| (member.actor, member.addr)) {
            let it = &mut self.parts(now, out);
            let wait = it.detector.ack_wait(&it.outbox.ctx.shared.config);
            it.detector.rounds.begin(&mut it.outbox, actor, addr, wait);
        }
    }

    /// This node's own finding: the member did not answer. The suspect hears of
    /// it first.
    pub(super) fn accuse(&mut self, now: Time, suspect: Actor, out: &mut Vec<Output>) {
        let Some(member) = self.members.living_actor(suspect) else {
            return;
        };
        let (incarnation, addr, by) = (member.incarnation, member.addr, self.own.node());
        self.shared.counters.accusations += 1;
        let rumor = Rumor {
            about: suspect,
            incarnation,
            news: News::Suspect { by },
        };
        let outbox = &mut self.parts(now, out).outbox;
        outbox.send_rumor(Class::Retry, addr, rumor);
        self.believe(now, suspect, State::Suspect, out);
    }

    /// This node says so itself of a life that it knows.
    fn believe(&mut self, now: Time, actor: Actor, state: State, out: &mut Vec<Output>) {
        let known = self.members.get(actor.node);
        if let Some(member) = known.filter(|member| member.actor == actor) {
            let belief = Belief {
                actor,
                incarnation: member.incarnation,
                state,
            };
            self.apply(now, &Update::found(self.own.node(), belief), out);
        }
    }

    fn accuses_somebody(&self) -> bool {
        let mut accused = self.members.suspicions().by(self.own.node());
        accused.next().is_some()
    }

    /// The fault is larger than one member: everybody is asked.
    fn call_roll(&mut self, now: Time, out: &mut Vec<Output>) {
        let it = &mut self.parts(now, out);
        if it.detector.roll_calls.begin(&mut it.outbox) {
            self.go_on_calling(now, out);
        }
    }

    fn go_on_calling(&mut self, now: Time, out: &mut Vec<Output>) {
        let it = &mut self.parts(now, out);
        let reaches_origins = it.detector.hearing.reaches_origins();
        let roll_calls = &mut it.detector.roll_calls;
        let Some(silent) = roll_calls.go_on(&mut it.outbox, reaches_origins) else {
            return;
        };
        let me = self.own.node();
        for actor in silent.members {
            let (members, mut ctx) = self.books(now, out);
            apply::suspect_quietly(members, &mut ctx, actor, me);
            if silent.is_mass && silent.was_answered {
                self.believe(now, actor, State::Suspect, out);
            }
        }
        if silent.is_mass {
            let all = self.members.suspicions_mut().all();
            all.for_each(Suspicion::need_nobody);
        }
    }

    /// Suspicions that have run out become deaths.
    fn end_suspicions(&mut self, now: Time, out: &mut Vec<Output>) {
        while let Some(node) = self.members.suspicions().run_out(now) {
            let Some(actor) = self.members.get(node).map(|member| member.actor) else {
                return;
            };
            // With a fifth of all datagrams lost 60 of 168 miss a roll call, more than can be called
            // again in time. Nobody has told them, so they have had no chance to refute.
            if self.detector.roll_calls.is_lossy()
                && let Some(suspicion) = self.members.suspicions_mut().of(node)
                && suspicion.is_quiet()
            {
                suspicion.restart(now);
                self.accuse(now, actor, out);
                continue;
            }
            self.shared.counters.deaths += 1;
            self.believe(now, actor, State::Dead, out);
        }
    }

    /// What silence and lateness mean for suspicions that would run out now.
    pub(super) fn weigh_silence(&mut self, now: Time, out: &mut Vec<Output>) {
        let until = now + self.shared.config.period;
        if self.is_deaf(now) {
            let all = self.members.suspicions_mut().all();
            all.for_each(|suspicion| suspicion.postpone(now, until));
            if self.detector.hearing.reaches_origins() {
                // They may all be gone: whoever is not is asked.
                self.call_roll(now, out);
            }
            return;
        }
        if self.detector.hearing.has_lost_all(now) {
            // Nobody is left who could confirm them.
            let all = self.members.suspicions_mut().all();
            all.for_each(Suspicion::need_nobody);
        }
        if self.shared.late > 0 && !self.shared.trusts_blindly() {
            // What would end them may wait behind this node's own work.
            let all = self.members.suspicions_mut().all();
            all.filter(|suspicion| suspicion.age(now) < LATE_SUSPICION_MAX)
                .for_each(|suspicion| suspicion.postpone(now, until));
        }
    }

    /// Nobody was heard for a few periods: the fault is the more likely here.
    pub(super) fn is_deaf(&self, now: Time) -> bool {
        let (living, config) = (self.members.living(), &self.shared.config);
        !self.shared.trusts_blindly() && self.detector.hearing.is_deaf(now, living, config)
    }

    /// A living member was heard at its own address. If that ended a long silence, what ran
    /// out meanwhile proves nothing, as after a stall: the answers may be right behind it.
    pub(super) fn heard_member(&mut self, now: Time, sender: Actor, out: &mut Vec<Output>) {
        let (living, shared) = (self.members.living(), &self.shared);
        if self.detector.hearing.heard(now, sender, living, shared) {
            let all = self.members.suspicions_mut().all();
            all.for_each(|suspicion| suspicion.hear_again(now));
            for quiet in self.members.quietly_suspected() {
                self.lift(now, quiet, out);
            }
        }
    }

    /// This member lives: if it is suspected quietly, that is over.
    pub(super) fn lift(&mut self, now: Time, actor: Actor, out: &mut Vec<Output>) {
        let (members, mut ctx) = self.books(now, out);
        apply::lift(members, &mut ctx, actor);
    }

    /// This node looks so much later than it should have: what ran out while it could not
    /// listen proves nothing.
    pub(super) fn was_late(&mut self, now: Time, late: Duration) {
        let period = self.shared.config.period;
        let suspicions = self.members.suspicions_mut().all();
        if late < period {
            let wait = period / 4;
            suspicions.for_each(|suspicion| suspicion.grace(now, wait));
            self.detector.rounds.grace(now, wait);
        } else {
            self.shared.counters.stalls += 1;
            suspicions.for_each(|suspicion| suspicion.restart(now));
            self.detector.forget_silence(now, period);
        }
    }

    /// Pushes what is urgent.
    pub(super) fn push(&mut self, now: Time, out: &mut Vec<Output>) {
        let mut ctx = Ctx {
            now,
            shared: &mut self.shared,
            out,
        };
        self.news.push(&mut ctx, self.own.node(), &self.members);
    }
}
