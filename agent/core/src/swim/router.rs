//! Connects the four components of the membership protocol.
//!
//! The components read each other's state and send packets directly. If a component's result must
//! change another component, the result is returned as a value and this module dispatches it.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::BTreeSet;

use smallvec::SmallVec;
use watchfire_wire::limits::RUMORS_PER_PACKET;
use watchfire_wire::message::swim::{
    ArchivedMemberState, ArchivedRumor, ArchivedSwim, MemberState, Profile,
};
use watchfire_wire::{Actor, NodeId, Time};

use super::anti_entropy;
use super::context::{Ctx, Shared};
use super::detection::relay::PingRequest;
use super::detection::{AckMatch, Detector, ack};
use super::dissemination::Dissemination;
use super::identity::Identity;
use super::identity::admit::AddressProof;
use super::identity::leave::Presence;
use super::limits::{DISPUTED, SWEEP};
use super::local::{LocalMember, Reaction};
use super::members::apply::{self, Delivery, Forwarding, Update};
use super::members::member::{MemberStatus, State};
use super::members::merge::compare_instances;
use super::members::suspicion::Suspicion;
use super::members::{Members, PARTS, ViewDigest};
use super::outbox::Outbox;
use super::output::Output;
use super::timer::Timer;
use crate::budget::Class;
use crate::mutations::Mutation;

/// The complete state of the membership protocol behind the public `Membership` interface.
#[derive(Clone, Debug)]
pub(super) struct Router {
    pub(super) shared: Shared,
    pub(super) members: Members,
    pub(super) detector: Detector,
    pub(super) dissemination: Dissemination,
    pub(super) local: LocalMember,
    pub(super) identity: Identity,
    /// The highest epoch that is currently plausible. Rumors with a higher epoch are rejected.
    pub(super) epoch_max: u64,
    /// The nodes that may not be members. All rumors about them are rejected.
    pub(super) banned_nodes: BTreeSet<NodeId>,
    pub(super) next_dead_retry: Time,
    pub(super) next_sweep: Time,
}

/// Disjoint borrows of a [`Router`]: an outbox and the components that send through it.
pub(super) struct Parts<'a> {
    pub(super) outbox: Outbox<'a>,
    pub(super) detector: &'a mut Detector,
    pub(super) identity: &'a mut Identity,
}

/// The sender of a received packet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub(super) actor: Actor,
    /// The packet's source address.
    pub(super) addr: SocketAddr,
    /// Whether `addr` is the sender's address in the member list. A packet from another address may
    /// be a replay.
    pub(super) is_known_addr: bool,
}

impl Sender {
    /// Returns the source address if it is the sender's address in the member list.
    pub(super) fn known_addr(self) -> Option<SocketAddr> {
        self.is_known_addr.then_some(self.addr)
    }
}

impl Router {
    /// Splits the router into an outbox and the components that send through it, for one call.
    pub(super) fn borrow_parts<'a>(&'a mut self, now: Time, out: &'a mut Vec<Output>) -> Parts<'a> {
        Parts {
            outbox: Outbox {
                ctx: Ctx {
                    now,
                    shared: &mut self.shared,
                    out,
                },
                local: &self.local,
                members: &self.members,
                dissemination: &mut self.dissemination,
            },
            detector: &mut self.detector,
            identity: &mut self.identity,
        }
    }

    /// Splits the router into the mutable member list and the context that is needed to change it.
    fn borrow_members_and_ctx<'a>(
        &'a mut self,
        now: Time,
        out: &'a mut Vec<Output>,
    ) -> (&'a mut Members, Ctx<'a>) {
        let shared = &mut self.shared;
        (&mut self.members, Ctx { now, shared, out })
    }

    /// Returns the deadline of `timer`, or [`Time::NEVER`] if the timer is inactive.
    pub(super) fn timer_deadline(&self, timer: Timer) -> Time {
        match timer {
            Timer::Leave => self.identity.presence.next_deadline(),
            Timer::Ping => self.detector.rounds.next_ping_deadline(),
            Timer::Round => self.detector.rounds.next_round_start(),
            Timer::RollCall => self.detector.roll_calls.next_deadline(),
            Timer::RepingSuspects if self.is_accusing_any_member() => {
                self.detector.roll_calls.next_reping_deadline()
            }
            Timer::RepingSuspects => Time::NEVER,
            Timer::Suspicion => self.members.suspicions.next_deadline(),
            Timer::Relay => self.detector.relays.next_deadline(),
            Timer::NameConflict => self.identity.name_conflicts.next_deadline(),
            Timer::Join => self.identity.joining.next_deadline(),
            Timer::DeadMember => self.next_dead_retry,
            Timer::ConnectivityTest if self.members.living_count() > 1 && self.is_admitted() => {
                self.detector.isolation.next_test_deadline(&self.shared)
            }
            Timer::ConnectivityTest => Time::NEVER,
            Timer::Sweep => self.next_sweep,
            Timer::Push => self.dissemination.next_push_deadline(),
        }
    }

    /// Performs the work that is due when `timer` expires.
    pub(super) fn on_timer_expired(&mut self, timer: Timer, now: Time, out: &mut Vec<Output>) {
        let Parts {
            mut outbox,
            detector,
            identity,
        } = self.borrow_parts(now, out);
        match timer {
            Timer::Leave => identity.presence.advance_leave(&mut outbox),
            Timer::Ping => {
                if let Some(failed) = detector.advance_round(&mut outbox) {
                    self.suspect_member(now, failed.target, out);
                    if failed.are_most_relays_silent {
                        self.start_roll_call(now, out);
                    }
                }
            }
            Timer::Round => self.start_round(now, out),
            Timer::RollCall => self.advance_roll_call(now, out),
            Timer::RepingSuspects => detector.roll_calls.reping_suspects(&mut outbox),
            Timer::Suspicion => self.expire_suspicions(now, out),
            Timer::Relay => {
                let timeout = detector.ack_timeout(outbox.ctx.shared);
                detector.relays.send_due_messages(&mut outbox, timeout);
            }
            Timer::NameConflict => {
                if let Some(silent) = identity.name_conflicts.advance_inquiry(&mut outbox) {
                    identity.joining.retry_without_conflict(now);
                    let (holder, me) = (silent.holder, self.local.actor);
                    if silent.is_known_to_pop && compare_instances(holder, me).is_gt() {
                        self.request_higher_epoch(holder.epoch, out);
                    }
                }
            }
            Timer::Join => {
                if !identity.joining.contact_seeds(&mut outbox) {
                    self.complete_join(out);
                }
            }
            Timer::DeadMember => {
                let shared = &mut *outbox.ctx.shared;
                let next = now + shared.config.dead_retry;
                if let Some(node) = outbox.members.pick_random_dead(&mut shared.rng) {
                    outbox.ping_dead_member(node);
                }
                self.next_dead_retry = next;
            }
            Timer::ConnectivityTest => detector.isolation.send_test_pings(&mut outbox),
            Timer::Sweep => {
                self.next_sweep = now + SWEEP;
                let config = &self.shared.config;
                self.members.forget_expired(now, |state| match state {
                    State::Left => config.left_memory,
                    State::Alive | State::Suspect | State::Dead => config.dead_memory,
                });
            }
            Timer::Push => self.push_urgent_rumors(now, out),
        }
    }

    /// Applies the rumors of one packet from `sender`.
    pub(super) fn apply_rumors(
        &mut self,
        now: Time,
        sender: Sender,
        rumors: &[ArchivedRumor],
        delivery: Delivery,
        out: &mut Vec<Output>,
    ) {
        let mut disputed: SmallVec<NodeId, DISPUTED> = SmallVec::new();
        for rumor in rumors.iter().take(RUMORS_PER_PACKET) {
            let (about, incarnation) = (Actor::from(&rumor.about), rumor.incarnation.to_native());
            let is_banned = self.banned_nodes.contains(&about.node);
            if is_banned || about.epoch > self.epoch_max || incarnation == u32::MAX {
                self.shared.counters.rumors_refused += 1;
            } else if about.node == self.local.node() {
                self.on_rumor_about_self(now, sender, about, incarnation, &rumor.state, out);
            } else if self.apply_update(now, &Update::from_rumor(rumor, delivery), out)
                && delivery == Delivery::MemberList
                && disputed.len() < DISPUTED
            {
                disputed.push(about.node);
            }
        }
        // The sender lists these dead members as alive. Ping them immediately, which also lets them
        // refute their death. Members beyond the limit wait for the next member list.
        for node in disputed {
            self.borrow_parts(now, out).outbox.ping_dead_member(node);
        }
    }

    /// Applies `update`, which is about another member, and forwards it as needed. Returns `true`
    /// if the update reports a member as alive that this node lists as dead.
    fn apply_update(&mut self, now: Time, update: &Update<'_>, out: &mut Vec<Output>) -> bool {
        let (members, mut ctx) = self.borrow_members_and_ctx(now, out);
        match apply::apply_update(members, &mut ctx, update) {
            Forwarding::Skip => {}
            Forwarding::Piggyback(rumor) => self.dissemination.queue_piggyback(rumor),
            Forwarding::Push(rumor) => self.dissemination.queue_push(rumor),
            Forwarding::PushFirst(rumor) => self.dissemination.queue_priority_push(rumor),
            Forwarding::ToSubject(addr, rumor) => {
                let outbox = &mut self.borrow_parts(now, out).outbox;
                outbox.send_rumor(Class::Retry, addr, rumor);
            }
            Forwarding::Disputed => return true,
        }
        false
    }

    /// Handles a rumor about this node's own name, for example by refuting it.
    fn on_rumor_about_self(
        &mut self,
        now: Time,
        sender: Sender,
        about: Actor,
        incarnation: u32,
        claimed: &ArchivedMemberState,
        out: &mut Vec<Output>,
    ) {
        let is_accusation = about == self.local.actor
            && matches!(
                claimed,
                ArchivedMemberState::Suspect { .. } | ArchivedMemberState::Dead { .. }
            );
        if is_accusation
            && self
                .shared
                .config
                .mutations
                .is_enabled(Mutation::NoRefutation)
        {
            return;
        }
        let known_addr = sender.known_addr();
        let is_leaving = self.identity.presence != Presence::Active;
        match self
            .local
            .reaction_to_rumor(about, incarnation, claimed, is_leaving)
        {
            Reaction::Nothing => {}
            Reaction::SendCorrection => self.send_correction(now, known_addr, out),
            Reaction::RaiseIncarnation => self.raise_incarnation(incarnation, true, out),
            Reaction::Refute { is_suspicion } => {
                self.shared.counters.refutations += 1;
                if is_suspicion {
                    self.detector.health.worsen(1);
                }
                self.raise_incarnation(incarnation, true, out);
                self.send_correction(now, known_addr, out);
            }
            Reaction::RaiseEpoch { above } => self.request_higher_epoch(above, out),
            Reaction::NameConflict { at } => {
                let is_known_to_pop = sender.actor.node != about.node;
                let parts = &mut self.borrow_parts(now, out);
                let name_conflicts = &mut parts.identity.name_conflicts;
                name_conflicts.start_inquiry(&mut parts.outbox, about, at, is_known_to_pop);
            }
        }
    }

    /// Sends this node's current record to a member that has outdated information about it. Sends
    /// nothing if `known_addr` is `None`, because a packet from another address may be a replay.
    fn send_correction(
        &mut self,
        now: Time,
        known_addr: Option<SocketAddr>,
        out: &mut Vec<Output>,
    ) {
        if let Some(known_addr) = known_addr {
            let alive_rumor = self.local.alive_rumor();
            let outbox = &mut self.borrow_parts(now, out).outbox;
            outbox.send_rumor(Class::Retry, known_addr, alive_rumor);
        }
    }

    /// Sets this node's incarnation to `above + 1` and announces it. The announcement is pushed if
    /// `is_urgent` is set, and is only piggybacked otherwise.
    fn raise_incarnation(&mut self, above: u32, is_urgent: bool, out: &mut Vec<Output>) {
        // All members reject the incarnation `u32::MAX`, so the counter cannot overflow.
        if above >= u32::MAX - 1 {
            return self.request_higher_epoch(self.local.actor.epoch, out);
        }
        self.update_local_member(|local| local.incarnation = above + 1);
        let alive_rumor = self.local.alive_rumor();
        if is_urgent {
            self.dissemination.queue_priority_push(alive_rumor);
        } else {
            self.dissemination.queue_piggyback(alive_rumor);
        }
    }

    /// Asks the caller for an epoch above `remembered`, which is the epoch that the POP has for
    /// this node's name. The same epoch is requested only once.
    fn request_higher_epoch(&mut self, remembered: u64, out: &mut Vec<Output>) {
        let mutations = self.shared.config.mutations;
        if mutations.is_enabled(Mutation::EpochBelowFloorIgnored) {
            return;
        }
        if let Some(needed) = self.local.request_epoch_above(remembered) {
            self.shared.counters.epochs_needed += 1;
            out.push(Output::EpochNeeded(needed));
        }
    }

    /// Replaces this node's profile and announces it under a new incarnation.
    pub(super) fn publish_profile(&mut self, profile: Profile, out: &mut Vec<Output>) {
        let is_urgent = !profile.differs_in_files_only(&self.local.profile);
        self.local.profile = profile;
        self.raise_incarnation(self.local.incarnation, is_urgent, out);
    }

    /// Switches this node to `epoch`, and then announces the new instance or retries the join.
    pub(super) fn adopt_epoch(&mut self, now: Time, epoch: u64) {
        self.update_local_member(|local| local.set_epoch(epoch));
        if self.is_admitted() {
            self.dissemination.queue_push(self.local.alive_rumor());
        } else {
            self.identity.joining.retry_immediately(now);
        }
    }

    /// Applies `change` to this node's epoch or incarnation, and updates the view digest to match.
    fn update_local_member(&mut self, change: impl FnOnce(&mut LocalMember)) {
        let before = (self.local.actor, self.local.incarnation);
        change(&mut self.local);
        let after = (self.local.actor, self.local.incarnation);
        self.members.update_local_digest(before, after);
    }

    /// Returns `true` if this node has joined the POP or is running alone.
    pub(super) const fn is_admitted(&self) -> bool {
        self.identity.joining.is_admitted()
    }

    /// Handles a seed's reply to a join. The join completes unless this node first needs an epoch
    /// above `epoch_floor`, the seed reports that the name `is_taken`, or an inquiry is pending.
    pub(super) fn on_welcome(&mut self, epoch_floor: u64, is_taken: bool, out: &mut Vec<Output>) {
        if epoch_floor >= self.local.actor.epoch && epoch_floor < self.epoch_max {
            self.request_higher_epoch(epoch_floor, out);
        }
        let is_contested = is_taken || self.identity.name_conflicts.is_inquiry_pending();
        if !self.local.is_awaiting_new_epoch() && !is_contested {
            self.complete_join(out);
        }
    }

    fn complete_join(&mut self, out: &mut Vec<Output>) {
        if self.identity.joining.mark_admitted() {
            self.dissemination.queue_push(self.local.alive_rumor());
            out.push(Output::Admitted);
        }
    }

    /// Handles an ack from another process with this node's name, and stops this node if it loses
    /// the conflict.
    pub(super) fn on_conflict_ack(
        &mut self,
        now: Time,
        sender: Actor,
        seq: u32,
        out: &mut Vec<Output>,
    ) {
        let parts = &mut self.borrow_parts(now, out);
        let is_newcomer = !parts.identity.joining.is_admitted();
        let name_conflicts = &mut parts.identity.name_conflicts;
        let winner_addr =
            name_conflicts.on_ack_received(&mut parts.outbox, sender, seq, is_newcomer);
        if let Some(addr) = winner_addr {
            self.shared.counters.conflicts += 1;
            self.identity.presence = Presence::Stopped;
            out.push(Output::Conflict {
                addr,
                actor: sender,
            });
        }
    }

    /// Schedules the next failure detection round, and starts this one by pinging the next target.
    fn start_round(&mut self, now: Time, out: &mut Vec<Output>) {
        let (me, period) = (self.local.node(), self.shared.config.period);
        let window = self
            .detector
            .round_duration(&self.shared.config, self.shared.overload_level)
            .max(self.shared.slowed_period());
        let period_index = self
            .detector
            .rounds
            .schedule_next_round(now, me, period, window);
        let target = self
            .members
            .next_ping_target(me, period_index, &mut self.shared.rng);
        let member = target.and_then(|target| self.members.get(target));
        if let Some((actor, addr)) = member.map(|member| (member.actor, member.addr)) {
            let parts = &mut self.borrow_parts(now, out);
            let timeout = parts.detector.ack_timeout(parts.outbox.ctx.shared);
            let rounds = &mut parts.detector.rounds;
            rounds.start_round(&mut parts.outbox, actor, addr, timeout);
        }
    }

    /// Marks `suspect` as suspected because it did not answer this node. The suspect is notified
    /// first, so that it can refute the suspicion quickly.
    pub(super) fn suspect_member(&mut self, now: Time, suspect: Actor, out: &mut Vec<Output>) {
        let Some(member) = self.members.get_living(suspect) else {
            return;
        };
        let (addr, by) = (member.addr, self.local.node());
        let rumor = member.build_rumor(MemberState::Suspect { by });
        self.shared.counters.accusations += 1;
        let outbox = &mut self.borrow_parts(now, out).outbox;
        outbox.send_rumor(Class::Retry, addr, rumor);
        self.declare_member_state(now, suspect, State::Suspect, out);
    }

    /// Applies and gossips this node's own conclusion that `actor` is in `state`. Does nothing
    /// unless `actor` is the known instance of its node.
    fn declare_member_state(
        &mut self,
        now: Time,
        actor: Actor,
        state: State,
        out: &mut Vec<Output>,
    ) {
        let known = self.members.get(actor.node);
        if let Some(member) = known.filter(|member| member.actor == actor) {
            let status = MemberStatus {
                actor,
                incarnation: member.incarnation,
                state,
            };
            self.apply_update(
                now,
                &Update::from_local_detection(self.local.node(), status),
                out,
            );
        }
    }

    fn is_accusing_any_member(&self) -> bool {
        let mut accused = self.members.suspicions.accused_by(self.local.node());
        accused.next().is_some()
    }

    /// Starts a roll call, which pings all members because more than one seems to have failed.
    fn start_roll_call(&mut self, now: Time, out: &mut Vec<Output>) {
        let parts = &mut self.borrow_parts(now, out);
        if parts.detector.roll_calls.try_start(&mut parts.outbox) {
            self.advance_roll_call(now, out);
        }
    }

    /// Continues the current roll call. When it ends, suspects the members that did not answer.
    fn advance_roll_call(&mut self, now: Time, out: &mut Vec<Output>) {
        let parts = &mut self.borrow_parts(now, out);
        let reaches_origins = parts.detector.isolation.can_reach_origins();
        let roll_calls = &mut parts.detector.roll_calls;
        let Some(silent) = roll_calls.advance_roll_call(&mut parts.outbox, reaches_origins) else {
            return;
        };
        let me = self.local.node();
        for actor in silent.members {
            let (members, mut ctx) = self.borrow_members_and_ctx(now, out);
            apply::suspect_locally(members, &mut ctx, actor, me);
            if silent.is_mass_failure && silent.was_answered {
                self.declare_member_state(now, actor, State::Suspect, out);
            }
        }
        if silent.is_mass_failure {
            let suspicions = self.members.suspicions.iter_mut();
            suspicions.for_each(Suspicion::waive_confirmations);
        }
    }

    /// Declares the members dead whose suspicions have timed out.
    fn expire_suspicions(&mut self, now: Time, out: &mut Vec<Output>) {
        while let Some(node) = self.members.suspicions.find_expired(now) {
            let Some(actor) = self.members.get(node).map(|member| member.actor) else {
                return;
            };
            // At 20% packet loss, 60 of 168 members miss a roll call, which is more than can be
            // pinged again in time. A local suspicion was never broadcast, so the suspect has had
            // no chance to refute it.
            if self.detector.roll_calls.has_seen_packet_loss()
                && let Some(suspicion) = self.members.suspicions.get_mut(node)
                && suspicion.is_local()
            {
                suspicion.restart(now);
                self.suspect_member(now, actor, out);
                continue;
            }
            self.shared.counters.deaths += 1;
            self.declare_member_state(now, actor, State::Dead, out);
        }
    }

    /// Postpones expired suspicions while this node is isolated or overloaded. After the isolation
    /// limit, shortens all suspicions to their minimum timeout.
    pub(super) fn adjust_suspicion_deadlines(&mut self, now: Time, out: &mut Vec<Output>) {
        let until = now + self.shared.config.period;
        if self.is_isolated(now) {
            let suspicions = self.members.suspicions.iter_mut();
            suspicions.for_each(|suspicion| suspicion.postpone_if_expired(now, until));
            if self.detector.isolation.can_reach_origins() {
                // Origins answer, so the other members may all have failed. Find any survivors.
                self.start_roll_call(now, out);
            }
            return;
        }
        if self.detector.isolation.has_isolation_expired(now) {
            // No member is left that could confirm the suspicions.
            let suspicions = self.members.suspicions.iter_mut();
            suspicions.for_each(Suspicion::waive_confirmations);
        }
        if self.shared.overload_level > 0 && !self.shared.is_stall_protection_disabled() {
            let (suspicions, wait) = (&mut self.members.suspicions, self.shared.queueing_time);
            for suspect in suspicions.postpone_for_overload(now, wait, until) {
                self.borrow_parts(now, out).outbox.ping_to_refute(suspect);
            }
        }
    }

    /// Returns `true` if no member's packet has arrived for several periods and a local fault is
    /// the likely cause.
    pub(super) fn is_isolated(&self, now: Time) -> bool {
        let (living, config) = (self.members.living_count(), &self.shared.config);
        !self.shared.is_stall_protection_disabled()
            && self.detector.isolation.is_isolated(now, living, config)
    }

    /// Records a packet from the known address of the living member `sender`. If the packet ends an
    /// isolation, gives all suspects more time and clears local suspicions, because the missing
    /// replies may be about to arrive.
    pub(super) fn on_packet_from_member(
        &mut self,
        now: Time,
        sender: Actor,
        out: &mut Vec<Output>,
    ) {
        let (living, shared) = (self.members.living_count(), &self.shared);
        if self
            .detector
            .isolation
            .on_packet_received(now, sender, living, shared)
        {
            let suspicions = self.members.suspicions.iter_mut();
            suspicions.for_each(|suspicion| suspicion.on_isolation_ended(now));
            for suspect in self.members.locally_suspected_members() {
                self.clear_local_suspicion(now, suspect, out);
            }
        }
    }

    /// Marks `actor` as alive again if only this node suspects it.
    pub(super) fn clear_local_suspicion(&mut self, now: Time, actor: Actor, out: &mut Vec<Output>) {
        let (members, mut ctx) = self.borrow_members_and_ctx(now, out);
        apply::clear_local_suspicion(members, &mut ctx, actor);
    }

    /// Handles a call that came `delay` after its deadline. A short delay grants expired timeouts a
    /// grace period. A delay of a period or more counts as a stall and restarts all suspicions.
    /// A slowdown lengthens that period, or a crash would go unnoticed for as long as it lasts.
    pub(super) fn on_late_wakeup(&mut self, now: Time, delay: Duration) {
        let period = self.shared.slowed_period();
        let suspicions = self.members.suspicions.iter_mut();
        if delay < period {
            let wait = period / 4;
            suspicions.for_each(|suspicion| suspicion.grant_grace_period(now, wait));
            self.detector.rounds.grant_grace_period(now, wait);
        } else {
            self.shared.counters.stalls += 1;
            suspicions.for_each(|suspicion| suspicion.restart(now));
            self.detector.reset_after_stall(now, period);
        }
    }

    /// Broadcasts the queued urgent rumors if a push is due.
    pub(super) fn push_urgent_rumors(&mut self, now: Time, out: &mut Vec<Output>) {
        let mut ctx = Ctx {
            now,
            shared: &mut self.shared,
            out,
        };
        self.dissemination
            .push_urgent_rumors(&mut ctx, self.local.node(), &self.members);
    }
}

/// Dispatches each received membership message to the component that handles it.
impl Router {
    /// Handles a received membership message, and applies its rumors if the message type allows it.
    pub(super) fn dispatch_message(
        &mut self,
        now: Time,
        from: Sender,
        body: &ArchivedSwim,
        rumors: &[ArchivedRumor],
        out: &mut Vec<Output>,
    ) {
        let (sender, addr) = (from.actor, from.addr);
        self.record_duplicate_of_own_name(now, from, body);
        let Parts {
            mut outbox,
            identity,
            ..
        } = self.borrow_parts(now, out);
        match body {
            ArchivedSwim::JoinRequest { nonce } => {
                identity
                    .admission
                    .send_join_token(&mut outbox, addr, nonce.to_native());
            }
            ArchivedSwim::JoinToken { nonce, token } => {
                let (nonce, token) = (nonce.to_native(), token.to_native());
                identity
                    .joining
                    .send_address_proof(&mut outbox, addr, nonce, token);
            }
            ArchivedSwim::Join {
                nonce,
                token,
                found_no_conflict,
            } => {
                let proof = AddressProof {
                    nonce: nonce.to_native(),
                    token: token.to_native(),
                    found_no_conflict: *found_no_conflict,
                };
                let (admission, duplicates) = (&identity.admission, &mut identity.duplicates);
                let newcomer =
                    admission.validate_join(&mut outbox, duplicates, addr, sender, proof, rumors);
                if let Some(newcomer) = newcomer {
                    let alive_rumor = core::slice::from_ref(newcomer.alive_rumor);
                    let from = Sender {
                        is_known_addr: false,
                        ..from
                    };
                    self.apply_rumors(now, from, alive_rumor, Delivery::Gossip, out);
                    newcomer.send_welcome(&mut self.borrow_parts(now, out).outbox);
                }
            }
            ArchivedSwim::Welcome { nonce, epoch_floor } => {
                let (nonce, floor) = (nonce.to_native(), epoch_floor.to_native());
                if identity.joining.accept_seed_reply(&mut outbox, addr, nonce) {
                    let from = Sender {
                        is_known_addr: true,
                        ..from
                    };
                    self.apply_rumors(now, from, rumors, Delivery::MemberList, out);
                    self.on_welcome(floor, self.is_own_name_taken(rumors), out);
                }
            }
            ArchivedSwim::Roster => {
                if self.members.get_living(sender).is_some() {
                    self.apply_rumors(now, from, rumors, Delivery::MemberList, out);
                }
            }
            _ => {
                self.apply_rumors(now, from, rumors, Delivery::Gossip, out);
                self.dispatch_member_message(now, from, body, out);
            }
        }
    }

    /// Returns whether `rumors` report a living instance of this node's name at another address.
    fn is_own_name_taken(&self, rumors: &[ArchivedRumor]) -> bool {
        rumors.iter().any(|rumor| {
            Actor::from(&rumor.about).node == self.local.node()
                && matches!(&rumor.state, ArchivedMemberState::Alive(profile)
                    if SocketAddr::from(&profile.addr) != self.local.profile.addr)
        })
    }

    /// Records a conflict if another process with this node's name has sent `body`, and `body`
    /// belongs to that process's inquiry or join.
    fn record_duplicate_of_own_name(&mut self, now: Time, from: Sender, body: &ArchivedSwim) {
        let (me, addr) = (self.local.actor, self.local.profile.addr);
        if from.actor.node != me.node || from.actor.boot == me.boot || from.addr == addr {
            return;
        }
        let is_evidence = match body {
            ArchivedSwim::Ping { to, .. } => NodeId::from(to) == me.node,
            ArchivedSwim::JoinRequest { .. } => true,
            _ => false,
        };
        if is_evidence {
            (self.identity.duplicates).record_claim(now, (me.node, addr), from.addr, true);
        }
    }

    /// Handles the messages that members exchange after joining: pings, acks, relay messages and
    /// view summaries.
    fn dispatch_member_message(
        &mut self,
        now: Time,
        from: Sender,
        body: &ArchivedSwim,
        out: &mut Vec<Output>,
    ) {
        let (sender, addr) = (from.actor, from.addr);
        let is_verified = from.is_known_addr && self.members.get_living(sender).is_some();
        let borrowed = self.borrow_parts(now, out);
        let (mut outbox, detector) = (borrowed.outbox, borrowed.detector);
        match body {
            ArchivedSwim::Ping {
                seq,
                to,
                digest,
                view,
            } if NodeId::from(to) == outbox.local.node() => {
                ack::answer_ping(&mut outbox, addr, sender, seq.to_native());
                self.on_peer_digests(now, from, digest.to_native(), view.to_native(), out);
            }
            ArchivedSwim::Ack {
                synchronised,
                seq,
                digest,
                view,
                wall_ms,
            } => {
                let seq = seq.to_native();
                if sender.node == outbox.local.node() {
                    return self.on_conflict_ack(now, sender, seq, out);
                }
                let matched = detector.on_ack_received(&mut outbox, sender, seq);
                if matched == AckMatch::Round && from.is_known_addr {
                    out.push(Output::PeerClock {
                        node: sender.node,
                        wall_ms: wall_ms.to_native(),
                        synchronised: *synchronised,
                    });
                }
                if matched == AckMatch::Round && !from.is_known_addr {
                    self.detector.sources.on_wrong_address(now, sender, addr);
                }
                if matched != AckMatch::Nothing {
                    self.detector.roll_calls.on_ack_received(sender, seq);
                    self.clear_local_suspicion(now, sender, out);
                }
                self.on_peer_digests(now, from, digest.to_native(), view.to_native(), out);
            }
            ArchivedSwim::PingReq {
                seq,
                target,
                window_us,
                ..
            } if is_verified => {
                let request = PingRequest {
                    requester: sender,
                    requester_addr: addr,
                    seq: seq.to_native(),
                    target: NodeId::from(target),
                    window_us: window_us.to_native(),
                };
                let timeout = detector.ack_timeout(outbox.ctx.shared);
                let relays = &mut detector.relays;
                relays.on_ping_request(&mut outbox, request, timeout);
            }
            ArchivedSwim::IndirectAck { seq, target } => {
                let (target, seq) = (NodeId::from(target), seq.to_native());
                detector.on_relayed_ack_received(&mut outbox, sender, target, seq);
            }
            ArchivedSwim::Nack { seq } => detector.rounds.on_nack_received(sender, seq.to_native()),
            ArchivedSwim::View { parts, answer } if is_verified && parts.len() == PARTS => {
                let theirs = ViewDigest(core::array::from_fn(|part| parts[part].to_native()));
                anti_entropy::on_view_received(&mut outbox, addr, &theirs, *answer);
            }
            _ => {}
        }
    }

    /// Processes the replica `digest` and the `view` digest of a ping or an ack. Ignores them
    /// unless they came from a living member's known address, because a replayed packet has old
    /// digests.
    fn on_peer_digests(
        &mut self,
        now: Time,
        from: Sender,
        digest: u64,
        view: u64,
        out: &mut Vec<Output>,
    ) {
        if from.is_known_addr && self.members.get_living(from.actor).is_some() {
            out.push(Output::PeerDigest {
                actor: from.actor,
                digest,
                addr: from.addr,
            });
            anti_entropy::send_view_if_different(
                &mut self.borrow_parts(now, out).outbox,
                from.addr,
                view,
            );
        }
    }
}
