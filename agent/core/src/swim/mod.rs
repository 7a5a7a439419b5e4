//! The membership protocol, which tracks the agents in the POP and detects their failures.
//!
//! The protocol is SWIM with the Lifeguard extensions, plus pushed rumors, epochs and address
//! validation for joins. It is independent of checks and verdicts, and it never opens a socket,
//! reads a clock or blocks. The caller passes in the time and performs the [`Output`]s.
//!
//! [`Membership`] is the public interface to four components:
//!
//! | directory | responsibility |
//! | --- | --- |
//! | `members` | stores the member list and applies rumors to it |
//! | `detection` | detects failed members and this node's own isolation |
//! | `dissemination` | spreads rumors to all members |
//! | `identity` | handles joining, leaving and name conflicts |
//!
//! `router` passes results between the components, and `timer` lists their timers.
//!
//! Sources: Das, Gupta, Motivala, "SWIM" (2002); Dadgar, Phillips, Currey,
//! "Lifeguard" (2018).

mod anti_entropy;
mod config;
mod context;
mod counters;
mod detection;
mod dissemination;
mod identity;
pub mod limits;
mod local;
mod members;
mod outbox;
mod output;
mod router;
#[cfg(test)]
mod tests;
mod timer;

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::BTreeSet;

use watchfire_wire::message::batch::ChecksUpdate;
use watchfire_wire::message::swim::{ArchivedRumor, ArchivedSwim, Profile};
use watchfire_wire::{Actor, NodeId, Time};

pub use self::config::SwimConfig;
use self::context::Shared;
pub use self::counters::SwimCounters;
use self::detection::Detector;
use self::dissemination::Dissemination;
use self::identity::Identity;
use self::identity::admit::Admission;
use self::identity::conflict::NameConflicts;
pub use self::identity::duplicates::DuplicateName;
use self::identity::duplicates::Duplicates;
use self::identity::join::Joining;
use self::identity::leave::Presence;
use self::local::LocalMember;
use self::members::Members;
use self::members::apply::Delivery;
pub use self::members::member::{Member, State};
pub use self::output::Output;
use self::router::{Router, Sender};
use self::timer::Timer;
use crate::budget::Allowance;
use crate::rng::Rng;

/// The state machine of the membership protocol for one node.
#[derive(Clone, Debug)]
pub struct Membership {
    router: Router,
    /// The time at which the next call is expected. A much later call indicates a local stall.
    due: Time,
}

impl Membership {
    /// Creates the state of a node that starts at `now` and knows only its `seeds`. The address in
    /// `profile` must be the one at which other members reach this node. The first
    /// [`tick`](Self::tick) is due immediately.
    #[must_use]
    pub(crate) fn new(
        config: SwimConfig,
        me: Actor,
        profile: Profile,
        seeds: Vec<SocketAddr>,
        now: Time,
        mut rng: Rng,
    ) -> Self {
        // A random phase keeps the rounds of different nodes from coinciding.
        let phase_us = rng.random_below(config.period.as_micros() as usize);
        let first_round = now + Duration::from_micros(phase_us as u64);
        let router = Router {
            members: Members::new(me, 0),
            detector: Detector::new(now, first_round),
            dissemination: Dissemination::new(now),
            identity: Identity {
                joining: Joining::new(seeds, profile.addr, now, &mut rng),
                presence: Presence::Active,
                admission: Admission::new(rng.random_bytes()),
                name_conflicts: NameConflicts::new(now),
                duplicates: Duplicates::default(),
            },
            local: LocalMember::new(me, profile),
            epoch_max: limits::EPOCH_MAX,
            banned_nodes: BTreeSet::new(),
            next_dead_retry: now + config.dead_retry,
            next_sweep: now + limits::SWEEP,
            shared: Shared::new(config, rng),
        };
        Self { router, due: now }
    }

    /// Prevents this node from starting as a one-member POP before [`Self::set_seeds`] is first
    /// called.
    pub(crate) const fn defer_start_until_seeds_set(&mut self) {
        self.router.identity.joining.await_seeds();
    }

    /// Replaces the seed addresses through which this node joins the POP.
    pub(crate) fn set_seeds(&mut self, now: Time, seeds: Vec<SocketAddr>) {
        let me = self.router.local.profile.addr;
        self.router.identity.joining.set_seeds(seeds, me, now);
    }

    /// Processes a membership message that `sender` sent from the address `from`. This method also
    /// applies the packet's `rumors` if the message type allows it, so do not pass them to
    /// [`handle_rumors`](Self::handle_rumors) as well.
    pub(crate) fn handle_message(
        &mut self,
        now: Time,
        from: SocketAddr,
        sender: Actor,
        body: &ArchivedSwim,
        rumors: &[ArchivedRumor],
        out: &mut Vec<Output>,
    ) {
        if let Some(sender) = self.record_packet_and_identify_sender(now, from, sender, out) {
            self.router.dispatch_message(now, sender, body, rumors, out);
            self.flush_and_reschedule(now, out);
        }
    }

    /// Applies `rumors` that were piggybacked on a packet without a membership message.
    pub(crate) fn handle_rumors(
        &mut self,
        now: Time,
        from: SocketAddr,
        sender: Actor,
        rumors: &[ArchivedRumor],
        out: &mut Vec<Output>,
    ) {
        if let Some(sender) = self.record_packet_and_identify_sender(now, from, sender, out) {
            self.router
                .apply_rumors(now, sender, rumors, Delivery::Gossip, out);
            self.flush_and_reschedule(now, out);
        }
    }

    /// Handles all timers that are due at `now`. Call this method at
    /// [`next_timeout`](Self::next_timeout); an early or late call is harmless.
    pub(crate) fn tick(&mut self, now: Time, out: &mut Vec<Output>) {
        self.detect_late_wakeup(now);
        for timer in Timer::ALL {
            if self.has_stopped() {
                break;
            }
            // This step moves suspicion deadlines, so it must run before each check of them.
            if timer == Timer::Suspicion {
                self.router.adjust_suspicion_deadlines(now, out);
            }
            if self.router.timer_deadline(timer) <= now {
                self.router.on_timer_expired(timer, now, out);
            }
        }
        self.due = self.next_timeout().max(now);
    }

    /// Returns the sorted IDs of the other living members.
    pub(crate) fn living_ids(&self) -> &[NodeId] {
        self.router.members.living_ids()
    }

    /// Returns the time at which `tick` must be called next.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        if self.has_stopped() {
            return Time::NEVER;
        }
        // These timers need no wakeup of their own, because the next round is soon enough.
        let wakes = |timer: &Timer| !matches!(timer, Timer::DeadMember | Timer::Sweep);
        let deadlines = Timer::ALL
            .into_iter()
            .filter(wakes)
            .map(|timer| self.router.timer_deadline(timer));
        deadlines.min().unwrap_or(Time::NEVER)
    }

    /// Records the arrival of a packet and checks whether it came from the sender's known address.
    /// Returns `None` if the packet must be ignored, because this node has stopped or sent it
    /// itself.
    fn record_packet_and_identify_sender(
        &mut self,
        now: Time,
        addr: SocketAddr,
        actor: Actor,
        out: &mut Vec<Output>,
    ) -> Option<Sender> {
        self.detect_late_wakeup(now);
        if self.has_stopped() || actor == self.actor() {
            return None;
        }
        let known = self.member(actor.node);
        let is_known_addr =
            known.is_some_and(|member| member.actor == actor && member.addr == addr);
        if is_known_addr && self.is_living(actor) {
            (self.router.detector.sources).on_advertised_address(actor.node);
            self.router.on_packet_from_member(now, actor, out);
            let margin = self.router.shared.config.period;
            (self.router.identity.duplicates).confirm_claims(now, (actor.node, addr), margin);
        }
        Some(Sender {
            actor,
            addr,
            is_known_addr,
        })
    }

    /// Pushes any urgent rumors that are due, and records when the next call is expected.
    fn flush_and_reschedule(&mut self, now: Time, out: &mut Vec<Output>) {
        self.router.push_urgent_rumors(now, out);
        self.due = self.next_timeout().max(now);
    }

    /// Returns all other known members in ID order, including dead and departed ones.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.router.members.iter()
    }

    /// Returns the record of the member `node`, or `None` if the member is unknown.
    #[must_use]
    pub(crate) fn member(&self, node: NodeId) -> Option<&Member> {
        self.router.members.get(node)
    }

    /// Returns the names that two running agents have recently used. A conflict ends early if the
    /// member stops, or if the other agent joins under any name.
    pub fn duplicate_names(&self, now: Time) -> impl Iterator<Item = DuplicateName> {
        let living_at = move |addr: SocketAddr| {
            let members = self.members();
            members.filter(move |member| member.addr == addr && member.state.is_living())
        };
        let confirmed = self.router.identity.duplicates.list_confirmed(now);
        confirmed.filter(move |name| {
            let is_held = name.node == self.actor().node
                || living_at(name.addr).any(|member| member.actor.node == name.node);
            is_held && living_at(name.other_addr).next().is_none()
        })
    }

    /// Returns the number of other members that are alive or suspect.
    #[must_use]
    pub const fn living_count(&self) -> usize {
        self.router.members.living_count()
    }

    /// Returns `true` if `actor` is the current instance of a member that is alive or suspect.
    #[must_use]
    pub fn is_living(&self, actor: Actor) -> bool {
        self.router.members.get_living(actor).is_some()
    }

    /// Returns `true` if this node has joined the POP, or is running alone because it has no seeds.
    #[must_use]
    pub(crate) const fn is_admitted(&self) -> bool {
        self.router.is_admitted()
    }

    /// Returns `true` if this node has left or has withdrawn after a name conflict. A stopped node
    /// ignores all packets and timers.
    fn has_stopped(&self) -> bool {
        self.router.identity.presence == Presence::Stopped
    }

    /// Returns the identity of this node's current agent instance.
    #[must_use]
    pub const fn actor(&self) -> Actor {
        self.router.local.actor
    }

    /// Returns this node's incarnation, which increases with each refutation and profile change.
    #[must_use]
    pub(crate) const fn incarnation(&self) -> u32 {
        self.router.local.incarnation
    }

    /// Returns the profile that this node publishes about itself.
    #[must_use]
    pub const fn profile(&self) -> &Profile {
        &self.router.local.profile
    }

    /// Returns a digest of all living members, including this node. Two nodes have the same digest
    /// if they know the same members at the same incarnations.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn view_digest(&self) -> u64 {
        self.router.members.view_digests().digest()
    }

    /// Returns Lifeguard's local health score. Zero is healthy, and a higher score slows down
    /// failure detection.
    #[must_use]
    pub const fn local_health_score(&self) -> u32 {
        self.router.detector.health.score()
    }

    /// Returns the membership counters, which accumulate from startup.
    #[must_use]
    pub(crate) const fn counters(&self) -> &SwimCounters {
        &self.router.shared.counters
    }

    /// Returns the time for which no member's packet has arrived, if a local fault is the likely
    /// cause. Returns zero if a failure of the other members is at least as likely. A silence that
    /// has just ended still counts for [`ISOLATION_LINGER`](limits::ISOLATION_LINGER).
    #[must_use]
    pub(crate) fn silence_duration(&self, now: Time) -> Duration {
        self.router
            .detector
            .isolation
            .silence_duration(now, self.living_count())
    }

    /// Returns the end time and the length of the last long period in which no member's packet
    /// arrived. See [`silence_duration`](Self::silence_duration).
    #[must_use]
    pub(crate) fn last_isolation(&self, now: Time) -> Option<(Time, Duration)> {
        (self.router.detector.isolation).last_silence(now, self.living_count())
    }

    /// Returns when the last gossip packet arrived, if this node appears to be isolated and no
    /// origin has answered a probe since then. A successful probe would suggest that the other
    /// members have failed, and not this node's network.
    pub(crate) fn unexplained_isolation_start(&self, now: Time) -> Option<Time> {
        let isolation = &self.router.detector.isolation;
        let is_in_doubt = self.router.is_isolated(now) && !isolation.can_reach_origins();
        is_in_doubt.then_some(isolation.last_received())
    }

    /// Records that an origin has answered a probe since the last packet from a member.
    pub(crate) const fn mark_origins_reachable(&mut self) {
        self.router.detector.isolation.mark_origins_reachable();
    }

    /// Returns `true` if a seed replied or a living member sent a packet within `time` before
    /// `now`.
    #[must_use]
    pub(crate) fn had_peer_contact_within(&self, now: Time, time: Duration) -> bool {
        let has_received =
            (self.living_count() > 0).then_some(self.router.detector.isolation.last_received());
        let last = self
            .router
            .identity
            .joining
            .last_seed_reply()
            .max(has_received);
        last.is_some_and(|last| now.saturating_duration_since(last) < time)
    }

    /// Returns the living members that answer from another address than they advertise, each with that
    /// address and the time of the first such answer.
    pub(crate) fn wrong_sources(&self) -> impl Iterator<Item = (Actor, SocketAddr, Time)> + '_ {
        let sources = self.router.detector.sources.iter();
        sources.filter(|&(actor, ..)| self.is_living(actor))
    }

    /// Returns the replies to this node's join requests, if they keep arriving without admitting it.
    pub(crate) fn unfinished_join(&self, now: Time) -> Option<identity::join::JoinReplies> {
        self.router.identity.joining.unfinished(now)
    }

    /// Sets the part of the send budget that the following calls may spend.
    pub(crate) const fn set_send_allowance(&mut self, allowance: Allowance) {
        self.router.shared.allowance = allowance;
    }

    pub(crate) const fn set_slowdown(&mut self, slowdown: u32, queueing_time: Duration) {
        self.router.shared.slowdown = slowdown;
        self.router.shared.queueing_time = queueing_time;
    }

    /// Sets how overloaded this node is, where zero means not overloaded. An overloaded node starts
    /// no roll calls, and its suspicions last longer.
    pub(crate) const fn set_overload_level(&mut self, overload_level: u32) {
        self.router.shared.overload_level = overload_level;
    }

    /// Sets the highest plausible epoch. Rumors with a higher epoch are rejected.
    pub(crate) fn set_epoch_max(&mut self, epoch_max: u64) {
        self.router.epoch_max = epoch_max.min(limits::EPOCH_MAX);
    }

    /// Removes `node`, including its epoch floor, and ignores all further rumors about it. If the
    /// member was living, this method emits [`Output::Left`].
    pub(crate) fn ban_node(&mut self, node: NodeId, out: &mut Vec<Output>) {
        self.router.banned_nodes.insert(node);
        let member = self.router.members.remove_completely(node);
        if let Some(member) = member.filter(|member| member.state.is_living()) {
            out.push(Output::Left(member.actor));
        }
    }

    /// Lifts the ban on `node`, so that it can join again.
    pub(crate) fn unban_node(&mut self, node: NodeId) {
        self.router.banned_nodes.remove(&node);
    }

    /// Worsens the local health score by one, because this node has been overloaded.
    pub(crate) fn worsen_local_health(&mut self) {
        self.router.detector.health.worsen(1);
    }

    /// Sets the wall clock that this node reports in acks. `at_zero_ms` is the Unix time in
    /// milliseconds at monotonic time zero.
    pub(crate) const fn set_wall_clock(&mut self, at_zero_ms: u64, synchronised: bool) {
        self.router.local.wall_clock = (at_zero_ms, synchronised);
    }

    /// Sets the current POP time in milliseconds since the Unix epoch, or `None` if it is unknown.
    /// Members derive their common ping schedule from POP time.
    pub(crate) fn set_pop_time(&mut self, now: Time, pop_ms: Option<u64>) {
        self.router.detector.rounds.set_pop_time(now, pop_ms);
    }

    /// Sets the digest of the replicated state that this node includes in pings and acks.
    pub(crate) const fn set_replica_digest(&mut self, digest: u64) {
        self.router.local.digest = digest;
    }

    /// Publishes `profile` under a new incarnation. Does nothing if the profile is unchanged.
    pub(crate) fn set_profile(&mut self, now: Time, profile: Profile, out: &mut Vec<Output>) {
        if *self.profile() != profile {
            self.detect_late_wakeup(now);
            self.router.publish_profile(profile, out);
            self.flush_and_reschedule(now, out);
        }
    }

    /// Switches this node to `epoch`, which makes it a new agent instance for the other members.
    /// Does nothing unless `epoch` is higher than the current one.
    pub(crate) fn adopt_epoch(&mut self, now: Time, epoch: u64, out: &mut Vec<Output>) {
        if epoch > self.actor().epoch {
            self.detect_late_wakeup(now);
            self.router.adopt_epoch(now, epoch);
            self.flush_and_reschedule(now, out);
        }
    }

    /// Starts announcing this node's departure. The announcement ends with [`Output::Departed`],
    /// after which the node sends nothing.
    pub(crate) fn leave(&mut self, now: Time, out: &mut Vec<Output>) {
        self.detect_late_wakeup(now);
        let presence = &mut self.router.identity.presence;
        if *presence == Presence::Active {
            *presence = Presence::new_leaving(now);
            self.router.on_timer_expired(Timer::Leave, now, out);
        }
        self.due = self.next_timeout().max(now);
    }

    /// Extends or restarts timeouts if this call is much later than expected. A timeout that
    /// expired while this node could not read its socket is not evidence of a failure.
    fn detect_late_wakeup(&mut self, now: Time) {
        let delay = now.saturating_duration_since(self.due);
        if delay >= limits::LATE && !self.router.shared.is_stall_protection_disabled() {
            self.router.on_late_wakeup(now, delay);
            self.due = now;
        }
    }
}

/// Lets the node spread a change of its checks in a batch instead of as gossip.
///
/// One edit changes every member's profile. Gossip sends each of those rumors up to twelve times per
/// member, whereas a batch sends it once. A comparison of views repairs a lost batch.
impl Membership {
    /// Sets this node's profile if only its digest of checks differs, and returns the update that the
    /// caller must broadcast. Changes nothing and returns `None` otherwise.
    pub(crate) fn set_checks_for_broadcast(
        &mut self,
        now: Time,
        profile: &Profile,
        out: &mut Vec<Output>,
    ) -> Option<ChecksUpdate> {
        let (old, checks) = (self.profile(), profile.checks);
        if old.checks == checks
            || *profile
                != (Profile {
                    checks,
                    ..old.clone()
                })
        {
            return None;
        }
        // A queued rumor about this node may be a refutation, which must remain gossip.
        let (me, dissemination) = (self.actor().node, &self.router.dissemination);
        if dissemination.is_queued(me) {
            return None;
        }
        self.set_profile(now, profile.clone(), out);
        self.router.dissemination.withdraw(me);
        self.router
            .dissemination
            .expect_differing_views(now, self.router.shared.slowdown);
        Some(ChecksUpdate::new(self.actor(), self.incarnation(), checks))
    }

    /// Applies the `digests` of a batch, without gossiping them. Only alive members are updated,
    /// because a suspicion can raise an incarnation without bringing its profile.
    pub(crate) fn handle_broadcast_digests(
        &mut self,
        now: Time,
        digests: &[ChecksUpdate],
        out: &mut Vec<Output>,
    ) {
        if digests.is_empty() || self.has_stopped() {
            return;
        }
        self.router
            .dissemination
            .expect_differing_views(now, self.router.shared.slowdown);
        for update in digests.iter().filter(|it| it.incarnation < u32::MAX) {
            let (members, rng) = (&mut self.router.members, &mut self.router.shared.rng);
            if let Some(known) = members.get(update.node)
                && known.state == State::Alive
                && update.follows(known.actor, known.incarnation)
            {
                let mut member = known.clone();
                (member.incarnation, member.profile.checks) = (update.incarnation, update.checks);
                out.push(Output::ProfileChanged(member.actor));
                members.upsert(member, rng);
            }
        }
    }
}
