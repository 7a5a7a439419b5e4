//! Membership: who is in the POP, and who lives.
//!
//! SWIM with Lifeguard's refinements, pushed rumors, epochs and proved joins.
//! It knows nothing of checks and verdicts; it never opens a socket, reads a
//! clock or blocks. Whoever drives it passes the time and carries out the
//! [`Output`]s.
//!
//! [`Membership`] is the front of four machines:
//!
//! | folder | what it answers |
//! | --- | --- |
//! | `members` | who is there, and what does a rumor change? |
//! | `detection` | who answers, and does this node hear at all? |
//! | `dissemination` | how does everybody learn of it? |
//! | `identity` | what is this node to the others? |
//!
//! `router` carries what one finds to the next, and `timer` lists all that they wait for.
//!
//! Sources: Das, Gupta, Motivala, "SWIM" (2002); Dadgar, Phillips, Currey,
//! "Lifeguard" (2018).

mod arrival;
mod config;
mod context;
mod cooldown;
mod counters;
mod detection;
mod dissemination;
mod identity;
pub mod limits;
mod members;
mod outbox;
mod output;
mod own;
mod router;
#[cfg(test)]
mod tests;
mod timer;
mod views;

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::BTreeSet;

use watchfire_wire::message::swim::{ArchivedRumor, ArchivedSwim, Profile, Rumor};
use watchfire_wire::{Actor, NodeId, Time};

use self::arrival::Sender;
pub use self::config::SwimConfig;
use self::context::Shared;
pub use self::counters::SwimCounters;
use self::detection::Detector;
use self::dissemination::Dissemination;
use self::identity::Identity;
use self::identity::admit::Admission;
use self::identity::join::Joining;
use self::identity::leave::Presence;
use self::identity::rival::Rivals;
use self::members::Members;
use self::members::apply::Delivery;
pub use self::members::member::{Member, State};
pub use self::output::Output;
use self::own::Own;
use self::router::Router;
use self::timer::Timer;
use crate::budget::Spare;
use crate::rng::Rng;

/// The membership of one node.
#[derive(Clone, Debug)]
pub struct Membership {
    router: Router,
    /// When it should be called next.
    due: Time,
}

impl Membership {
    /// The membership of a node that starts now and knows only its seeds. The
    /// profile's address is the one that others reach it at. The first
    /// [`tick`](Self::tick) is due at once.
    #[must_use]
    pub fn new(
        config: SwimConfig,
        me: Actor,
        profile: Profile,
        seeds: Vec<SocketAddr>,
        now: Time,
        mut rng: Rng,
    ) -> Self {
        // Rounds of different nodes must not fall together.
        let phase_us = rng.below(config.period.as_micros() as usize);
        let first_round = now + Duration::from_micros(phase_us as u64);
        let router = Router {
            members: Members::new(me, 0),
            detector: Detector::new(now, first_round),
            news: Dissemination::new(now),
            identity: Identity {
                joining: Joining::new(seeds, profile.addr, now, &mut rng),
                presence: Presence::Here,
                door: Admission::new(rng.bytes()),
                rivals: Rivals::new(now),
            },
            own: Own::new(me, profile),
            epoch_max: limits::EPOCH_MAX,
            barred: BTreeSet::new(),
            next_retry: now + config.dead_retry,
            next_sweep: now + limits::SWEEP,
            shared: Shared::new(config, rng),
        };
        Self { router, due: now }
    }

    /// Keeps this node from starting alone before the first call of [`Self::set_seeds`].
    pub(crate) const fn await_seeds(&mut self) {
        self.router.identity.joining.await_seeds();
    }

    /// Replaces the seeds.
    pub(crate) fn set_seeds(&mut self, now: Time, seeds: Vec<SocketAddr>) {
        let me = self.router.own.profile().addr;
        self.router.identity.joining.set_seeds(seeds, me, now);
    }

    /// A packet with a membership body arrived. Its rumors are heard here too,
    /// where the body allows it; do not pass them to [`hear`](Self::hear).
    pub fn handle(
        &mut self,
        now: Time,
        from: SocketAddr,
        sender: Actor,
        body: &ArchivedSwim,
        rumors: &[ArchivedRumor],
        out: &mut Vec<Output>,
    ) {
        if let Some(sender) = self.listen(now, from, sender, out) {
            self.router.take_in(now, sender, body, rumors, out);
            self.end_call(now, out);
        }
    }

    /// Rumors arrived on a packet of another kind.
    pub fn hear(
        &mut self,
        now: Time,
        from: SocketAddr,
        sender: Actor,
        rumors: &[ArchivedRumor],
        out: &mut Vec<Output>,
    ) {
        if let Some(sender) = self.listen(now, from, sender, out) {
            let home = sender.home();
            self.router.hear_all(now, home, rumors, Delivery::News, out);
            self.end_call(now, out);
        }
    }

    /// The time that [`next_timeout`](Self::next_timeout) named has come. An
    /// early or late call does no harm.
    pub fn tick(&mut self, now: Time, out: &mut Vec<Output>) {
        self.wake(now);
        for timer in Timer::ALL {
            if self.is_gone() {
                break;
            }
            // It moves their deadlines, so it comes before these are looked at, each time.
            if timer == Timer::Suspicion {
                self.router.weigh_silence(now, out);
            }
            if self.router.deadline(timer) <= now {
                self.router.expire(timer, now, out);
            }
        }
        self.due = self.next_timeout().max(now);
    }

    /// The other members that live, in order.
    pub(crate) fn living_ids(&self) -> &[NodeId] {
        self.router.members.living_ids()
    }

    /// When to call [`tick`](Self::tick) next.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        if self.is_gone() {
            return Time::NEVER;
        }
        // These are worth no wake-up of their own: the next round is soon enough.
        let wakes = |timer: &Timer| !matches!(timer, Timer::DeadMember | Timer::Sweep);
        let deadlines = Timer::ALL
            .into_iter()
            .filter(wakes)
            .map(|it| self.router.deadline(it));
        deadlines.min().unwrap_or(Time::NEVER)
    }

    /// A packet came; nothing if it is not to be heard.
    fn listen(
        &mut self,
        now: Time,
        addr: SocketAddr,
        actor: Actor,
        out: &mut Vec<Output>,
    ) -> Option<Sender> {
        self.wake(now);
        if self.is_gone() || actor == self.actor() {
            return None;
        }
        let known = self.member(actor.node);
        let is_home = known.is_some_and(|member| member.actor == actor && member.addr == addr);
        if is_home && self.is_living(actor) {
            self.router.heard_member(now, actor, out);
        }
        Some(Sender {
            actor,
            addr,
            is_home,
        })
    }

    fn end_call(&mut self, now: Time, out: &mut Vec<Output>) {
        self.router.push(now, out);
        self.due = self.next_timeout().max(now);
    }

    /// All members that are remembered, this node not among them, in the order
    /// of their ids.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.router.members.all()
    }

    /// What is remembered of this node.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.router.members.get(node)
    }

    /// Living members, this node not among them.
    #[must_use]
    pub const fn living(&self) -> usize {
        self.router.members.living()
    }

    /// The sender is a living member, in its present life.
    #[must_use]
    pub fn is_living(&self, actor: Actor) -> bool {
        self.router.members.living_actor(actor).is_some()
    }

    /// This node has been admitted, or is alone because it has no seeds.
    #[must_use]
    pub const fn is_admitted(&self) -> bool {
        self.router.is_admitted()
    }

    /// It has left or stood down, and says and hears nothing any more.
    fn is_gone(&self) -> bool {
        self.router.identity.presence == Presence::Gone
    }

    /// This node, in its present life.
    #[must_use]
    pub const fn actor(&self) -> Actor {
        self.router.own.actor()
    }

    /// This node's own incarnation.
    #[must_use]
    pub const fn incarnation(&self) -> u32 {
        self.router.own.incarnation()
    }

    /// What this node says of itself.
    #[must_use]
    pub const fn profile(&self) -> &Profile {
        self.router.own.profile()
    }

    /// A digest of who lives, this node among them: equal for nodes that know
    /// the same members at the same incarnations.
    #[must_use]
    pub fn view(&self) -> u64 {
        self.router.members.view().digest()
    }

    /// Lifeguard's local health score: 0 is well, greater is slower.
    #[must_use]
    pub const fn health(&self) -> u32 {
        self.router.detector.health.score()
    }

    /// What happened so far.
    #[must_use]
    pub const fn counters(&self) -> &SwimCounters {
        &self.router.shared.counters
    }

    /// The protocol version to speak: the newest that every living member
    /// understands, as far as this node understands it too.
    #[must_use]
    pub fn protocol(&self) -> u8 {
        let living = self.members().filter(|member| member.state.is_living());
        let newest = living.map(|member| member.profile.protocol_max).min();
        let own = self.profile();
        let newest = newest.unwrap_or(u8::MAX);
        newest.clamp(own.protocol_min, own.protocol_max)
    }

    /// For how long no member was heard while that is more likely to be this node's
    /// trouble than theirs; zero where it is not.
    #[must_use]
    pub fn silence(&self, now: Time) -> Duration {
        self.router.detector.hearing.silence(now, self.living())
    }

    /// Returns when the last [`silence`](Self::silence) ended, and how long it lasted.
    #[must_use]
    pub fn last_silence(&self, now: Time) -> Option<(Time, Duration)> {
        (self.router.detector.hearing).last_silence(now, self.living())
    }

    /// Either this node is deaf since then or they are all gone: whether origins answer
    /// it meanwhile would tell.
    pub(crate) fn in_doubt_since(&self, now: Time) -> Option<Time> {
        let hearing = &self.router.detector.hearing;
        let is_in_doubt = self.router.is_deaf(now) && !hearing.reaches_origins();
        is_in_doubt.then_some(hearing.last())
    }

    /// Origins have answered this node since it last heard a member.
    pub(crate) const fn set_reaches_origins(&mut self) {
        self.router.detector.hearing.set_reaches_origins();
    }

    /// A seed answered within this time, or a member was heard: others are there.
    #[must_use]
    pub fn was_answered_within(&self, now: Time, time: Duration) -> bool {
        let heard = (self.living() > 0).then_some(self.router.detector.hearing.last());
        let last = self.router.identity.joining.answered().max(heard);
        last.is_some_and(|last| now.since(last) < time)
    }

    /// Rumors to ride on a packet that goes out, of at most this many bytes.
    /// Each counts as told.
    #[must_use]
    pub fn ride(&mut self, budget_bytes: usize) -> Vec<Rumor> {
        let mut rumors = Vec::new();
        let (config, living) = (&self.router.shared.config, self.router.members.living());
        let news = &mut self.router.news;
        news.ride(budget_bytes, config, living, &mut rumors);
        rumors
    }

    /// What may be sent from now on, until this is said again.
    pub const fn set_spare(&mut self, spare: Spare) {
        self.router.shared.spare = spare;
    }

    /// Whether this node is late with its own work, 0 being on time: then it
    /// calls no roll, and its suspicions last longer.
    pub const fn set_late(&mut self, late: u32) {
        self.router.shared.late = late;
    }

    /// Rumors of a greater epoch are refused, until this is said again.
    pub fn set_epoch_max(&mut self, epoch_max: u64) {
        self.router.epoch_max = epoch_max.min(limits::EPOCH_MAX);
    }

    /// This node is no member from now on, whatever is said of it; nothing is
    /// remembered of it, its floor neither. To the node's other parts it has left.
    pub fn bar(&mut self, node: NodeId, out: &mut Vec<Output>) {
        self.router.barred.insert(node);
        let member = self.router.members.erase(node);
        if let Some(member) = member.filter(|member| member.state.is_living()) {
            out.push(Output::Left(member.actor));
        }
    }

    /// It may be one again, if it comes.
    pub fn unbar(&mut self, node: NodeId) {
        self.router.barred.remove(&node);
    }

    /// This node was late with its own work for a while.
    pub(crate) fn worsen(&mut self) {
        self.router.detector.health.worsen(1);
    }

    /// This server's wall clock, for acks from now on.
    pub const fn set_wall(&mut self, at_zero_ms: u64, synchronised: bool) {
        self.router.own.wall = (at_zero_ms, synchronised);
    }

    /// The time of the POP, milliseconds since 1970, if it is known: by it members share
    /// out whom they ping.
    pub fn set_pop_time(&mut self, now: Time, pop_ms: Option<u64>) {
        self.router.detector.rounds.set_pop_time(now, pop_ms);
    }

    /// The digest of the replicated state, for pings and acks from now on.
    pub const fn set_digest(&mut self, digest: u64) {
        self.router.own.digest = digest;
    }

    /// Says something new of this node: a new incarnation, pushed at once.
    /// What it already says changes nothing.
    pub fn set_profile(&mut self, now: Time, profile: Profile, out: &mut Vec<Output>) {
        if *self.profile() != profile {
            self.wake(now);
            self.router.present(profile, out);
            self.end_call(now, out);
        }
    }

    /// This node takes a greater epoch: another life to all others. One that is
    /// not greater changes nothing.
    pub fn take_epoch(&mut self, now: Time, epoch: u64, out: &mut Vec<Output>) {
        if epoch > self.actor().epoch {
            self.wake(now);
            self.router.take_epoch(now, epoch);
            self.end_call(now, out);
        }
    }

    /// Says goodbye; ends with [`Output::Departed`], after which this node is
    /// silent.
    pub fn leave(&mut self, now: Time, out: &mut Vec<Output>) {
        self.wake(now);
        let presence = &mut self.router.identity.presence;
        if *presence == Presence::Here {
            *presence = Presence::leaving(now);
            self.router.expire(Timer::Goodbye, now, out);
        }
        self.due = self.next_timeout().max(now);
    }

    /// Looks at the time that has passed since this node should have been
    /// called. What ran out while it could not listen proves nothing.
    fn wake(&mut self, now: Time) {
        let late = now.since(self.due);
        if late >= limits::LATE && !self.router.shared.trusts_blindly() {
            self.router.was_late(now, late);
            self.due = now;
        }
    }
}
