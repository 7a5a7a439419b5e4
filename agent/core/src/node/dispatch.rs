//! Runs the timers of a node's components, and routes their outputs to each other until no work is
//! left.

use core::time::Duration;

use watchfire_wire::message::Body;
use watchfire_wire::{Actor, NodeId, Time};

use super::evict::BlockChange;
use super::outbound::MessageSender;
use super::startup::StartupFacts;
use super::{Node, Phase};
use crate::io::{Action, Event, Output};
use crate::limits;
use crate::mutations::Mutation;
use crate::ownership::{Candidacy, Ctx, Load, Ownership};
use crate::replica::{Peer, ReplicaOutput, Slowdown};
use crate::swim::{self, Member, State};

impl Node {
    /// Passes the current send budget, scheduling delay, POP time and plausibility limits to
    /// membership and replication.
    pub(super) fn refresh_component_inputs(&mut self, now: Time) {
        let spare = self.transport.remaining_budget(now);
        self.swim.set_send_allowance(spare);
        self.swim.set_overload_level(self.load.lateness_level(now));
        self.replicator.set_send_budget(spare);
        let slowdown = self.load.slowdown(now, self.replicator.member_count());
        self.swim
            .set_slowdown(slowdown, self.load.queueing_time(now));
        self.overrides.set_slowdown(slowdown);
        self.replicator.broadcast.slowdown = Slowdown(slowdown);
        self.replicator.broadcast.extra_waits = match self.load.is_behind_schedule(now) {
            true => limits::BATCH_LATE_WAITS * slowdown,
            false => 0,
        };
        self.swim
            .set_pop_time(now, self.overrides.clock().now_ms(now));
        let pop_ms = self.overrides.clock().now_or_local_ms(now);
        let epoch_max = if self.config.mutations.is_enabled(Mutation::AnyEpoch) {
            swim::limits::EPOCH_MAX
        } else {
            pop_ms.saturating_add(limits::EPOCH_AHEAD_MS)
        };
        self.swim.set_epoch_max(epoch_max);
        let term_max = pop_ms.saturating_add(limits::TERM_AHEAD_MS);
        self.replicator.set_pop_time(pop_ms);
        self.replicator
            .set_max_term_and_epoch(now, term_max, epoch_max);
    }

    /// Records that this node's own work ran `delay` behind schedule.
    pub(super) fn record_scheduling_delay(&mut self, now: Time, delay: Duration) {
        if let Phase::Joining(joining) = &mut self.phase {
            joining.record_scheduling_delay(now, delay);
        }
        if self.load.record_delay(now, delay) {
            self.swim.worsen_local_health();
        }
        self.swim.set_overload_level(self.load.lateness_level(now));
    }

    /// Runs the membership, replication, ownership and garbage collection timers that are due.
    pub(super) fn run_due_timers(&mut self, now: Time) {
        // Record a stall before running the timers, so that the node does not blame its peers for
        // replies that it missed meanwhile. The caller reports shorter delays. A joining node
        // records the delay only so that it does not conclude that it is alone.
        let late = now.saturating_duration_since(self.swim.next_timeout());
        if late >= self.config.swim.period && self.is_ready() {
            self.record_scheduling_delay(now, late);
            if late > limits::OWNERLESS_GRACE {
                self.with_ownership(now, |ownership, ctx| ownership.on_stall(ctx, late));
            }
        } else if let Phase::Joining(joining) = &mut self.phase
            && late >= self.config.join_patience / 3
        {
            joining.record_scheduling_delay(now, late);
        }
        if self.swim.next_timeout() <= now {
            if let Some(since) = self.swim.unexplained_isolation_start(now)
                && self.prober_healthy
                && self.ownership.can_reach_origins(now, since)
            {
                self.swim.mark_origins_reachable();
            }
            self.swim.tick(now, &mut self.swim_out);
        }
        if self.replicator.next_timeout() <= now {
            self.replicator.tick(now, &mut self.replica_out);
        }
        if self.ownership.next_timeout() <= now {
            self.with_ownership(now, Ownership::tick);
        }
        if self.collector.next_round_at() <= now {
            self.collect_garbage(now);
        }
        self.review_connectivity(now);
    }

    /// Garbage-collects obsolete slots and logs, and removes forgotten members from ownership.
    fn collect_garbage(&mut self, now: Time) {
        let me = self.own.actor;
        let (replicator, ownership) = (&mut self.replicator, &self.ownership);
        let collected =
            (self.collector).collect_garbage(now, me, replicator, ownership, &self.swim);
        self.counters.logs_collected += collected;
        // Remove the members that membership no longer knows from ownership.
        let known = |&node: &NodeId| node == me.node || self.swim.member(node).is_some();
        let forgotten: Vec<NodeId> = self
            .ownership
            .member_ids()
            .filter(|node| !known(node))
            .collect();
        for node in forgotten {
            self.with_ownership(now, |ownership, ctx| ownership.set_member(ctx, node, None));
        }
    }

    /// Routes outputs between the node's components until none is left, and then sends the queued
    /// messages.
    pub(super) fn process_pending_work(&mut self, now: Time) {
        loop {
            self.advance_phase(now);
            self.refresh_peers();
            self.send_batches(now);
            while !self.swim_out.is_empty() || !self.replica_out.is_empty() {
                for output in core::mem::take(&mut self.swim_out) {
                    self.handle_swim_output(now, output);
                }
                for out in core::mem::take(&mut self.replica_out) {
                    self.handle_replica_output(now, out);
                }
                self.refresh_component_inputs(now);
            }
            let changed = self.replicator.store_mut().take_changed_checks();
            if !changed.is_empty() {
                self.with_ownership(now, |ownership, ctx| {
                    ownership.on_slots_changed(ctx, &changed)
                });
                self.reset_report_backoff(&changed);
            }
            if self.ownership.next_timeout() <= now {
                self.with_ownership(now, Ownership::apply_member_changes);
            }
            let healthy = self.ownership.is_fit_to_probe(now, self.prober_healthy);
            let braked = self.ownership.brake().engaged_families();
            let checks = self.ownership.holdings_mut().advertised_hash(now);
            let said = &self.own.profile;
            let same = healthy == said.prober_healthy && braked == said.braked;
            if !same || checks != said.checks {
                self.publish_own_profile(now);
            }
            let own = self.own.actor;
            let seq = self
                .replicator
                .store()
                .log_seq_and_digest(own)
                .map_or(0, |(seq, _)| seq);
            if seq != self.own_seq {
                self.own_seq = seq;
                self.replicator.on_local_write(now);
            }
            if self.replicator.next_timeout() <= now {
                self.replicator
                    .send_due_notifications(now, &mut self.replica_out);
            }
            if self.swim_out.is_empty() && self.replica_out.is_empty() && changed.is_empty() {
                break;
            }
        }
        self.send_batches(now);
        self.update_overrides_and_evictions(now);
        self.send_queued_messages(now);
        self.send_reports(now);
        self.refresh_component_inputs(now);
        self.swim.set_replica_digest(self.digest());
    }

    fn send_batches(&mut self, now: Time) {
        for (to, packet) in core::mem::take(&mut self.replicator.broadcast.outbox) {
            self.transport.send_batch(now, to, &packet, &mut self.out);
        }
    }

    /// Returns the time at which the node must re-evaluate its lifecycle phase.
    pub(super) fn next_phase_deadline(&self) -> Time {
        match self.phase {
            Phase::Joining(joining) => {
                let admitted = self.swim.is_admitted();
                joining.next_deadline(
                    admitted,
                    self.is_admitted_and_synced(),
                    self.config.join_settle_time,
                )
            }
            Phase::HandingOver { until } => until,
            Phase::Ready | Phase::Leaving | Phase::Gone => Time::NEVER,
        }
    }

    /// Moves the node to its next lifecycle phase, if the conditions for that are met.
    fn advance_phase(&mut self, now: Time) {
        match self.phase {
            Phase::Joining(mut joining) => {
                joining.start_timeout_on_first_input(now, self.config.join_patience);
                let is_synced = self.is_admitted_and_synced();
                if self.swim.is_admitted() && !is_synced && joining.next_sync <= now {
                    self.sync_with_random_peer(now);
                    joining.next_sync = now + self.config.swim.period;
                }
                let join_patience = self.config.join_patience;
                let known = StartupFacts {
                    is_synced,
                    answer_expected: self.ownership.stalled_members().is_empty()
                        && (self.swim).had_peer_contact_within(
                            now,
                            join_patience * limits::JOIN_PATIENCE_TIMES,
                        ),
                };
                let (quiet_period, extension) =
                    (self.config.join_settle_time, self.config.swim.period);
                if joining.should_start_probing(now, known, quiet_period, join_patience, extension)
                {
                    self.phase = Phase::Ready;
                    self.with_ownership(now, Ownership::set_ready);
                } else {
                    self.phase = Phase::Joining(joining);
                }
            }
            Phase::HandingOver { until } => {
                let nobody = !self.ownership.has_successor();
                if self.ownership.probed_count() == 0 || nobody || until <= now {
                    self.with_ownership(now, Ownership::release_all);
                    self.phase = Phase::Leaving;
                    // Announce the released slots before the departure, because peers ignore this
                    // node afterwards.
                    self.replicator.on_local_write(now);
                    self.replicator
                        .send_due_notifications(now, &mut self.replica_out);
                    self.swim.leave(now, &mut self.swim_out);
                }
            }
            Phase::Ready | Phase::Leaving | Phase::Gone => {}
        }
    }

    /// Returns whether this node has been admitted to the POP and has synchronized its store with a
    /// peer, if it has any.
    fn is_admitted_and_synced(&self) -> bool {
        self.swim.is_admitted() && (self.replicator.is_synced() || self.swim.living_count() == 0)
    }

    fn sync_with_random_peer(&mut self, now: Time) {
        let peers = self.live_peers();
        if let Some(&peer) = peers.get(self.rng.random_below(peers.len())) {
            self.replicator.start_sync(now, peer, &mut self.replica_out);
        }
    }

    pub(super) fn start_graceful_leave(&mut self, now: Time) {
        if matches!(self.phase, Phase::Joining(_) | Phase::Ready) {
            self.draining = true;
            self.phase = Phase::HandingOver {
                until: now + self.config.ownership.handover_bound,
            };
            self.publish_own_profile(now);
        }
    }

    /// Rebuilds this node's profile from its current state, and passes it to membership and
    /// ownership.
    pub(super) fn publish_own_profile(&mut self, now: Time) {
        let mut profile = self.own.profile.clone();
        profile.capacity = self.config.capacity;
        profile.draining = self.draining;
        profile.prober_healthy = self.ownership.is_fit_to_probe(now, self.prober_healthy);
        profile.braked = self.ownership.brake().engaged_families();
        profile.checks = self.ownership.holdings_mut().advertised_hash(now);
        profile.keys = self.transport.gate.keys().key_ids();
        if self.phase == Phase::Ready
            && self.replicator.uses_batches(now)
            && let Some(digest) =
                (self.swim).set_checks_for_broadcast(now, &profile, &mut self.swim_out)
        {
            self.replicator.broadcast.queue_digest(now, digest);
        }
        self.swim
            .set_profile(now, profile.clone(), &mut self.swim_out);
        self.own.profile = profile;
        let view = candidacy_of(&self.own);
        let me = self.own.actor.node;
        self.with_ownership(now, |ownership, ctx| {
            ownership.set_member(ctx, me, Some(view))
        });
    }

    pub(super) fn with_ownership(
        &mut self,
        now: Time,
        act: impl FnOnce(&mut Ownership, &mut Ctx<'_>),
    ) {
        let mut ctx = Ctx {
            now,
            wall_ms: self.pop_time_ms(now),
            silence: self.swim.silence_duration(now),
            last_silence: self.swim.last_isolation(now),
            load: Load {
                late: self.load.is_behind_schedule(now),
                behind_since: self.load.backlog_start_time(now),
                late_since: self.load.late_episode_start(now),
            },
            config: &self.config.ownership,
            store: self.replicator.store_mut(),
            out: &mut self.out,
            counters: &mut self.ownership_counters,
        };
        act(&mut self.ownership, &mut ctx);
    }

    /// Returns POP time in milliseconds since 1970, or the local wall-clock time until it is known.
    /// POP time is preferred because the local clock may be wrong or may be stepped.
    pub(super) fn pop_time_ms(&self, now: Time) -> u64 {
        self.overrides.clock().now_or_local_ms(now)
    }

    fn handle_swim_output(&mut self, now: Time, output: swim::Output) {
        match output {
            swim::Output::Send {
                class,
                to,
                body,
                rumors,
            } => self
                .message_sender(now)
                .send_datagram(class, to, Body::Swim(body), rumors),
            swim::Output::Admitted => {}
            swim::Output::Joined(actor) => {
                if let Phase::Joining(joining) = &mut self.phase {
                    joining.on_member_joined(now);
                }
                self.on_member_changed(now, actor.node);
                if let Some(member) = self.swim.member(actor.node) {
                    let event = Event::Joined(actor, member.addr);
                    self.out.push_back(Output::Event(event));
                }
            }
            swim::Output::Suspected(actor) => self.on_member_event(now, actor, Event::Suspected),
            swim::Output::Refuted(actor) => self.on_member_event(now, actor, Event::Refuted),
            swim::Output::Died(actor) => self.on_member_event(now, actor, Event::Died),
            swim::Output::Left(actor) => self.on_member_event(now, actor, Event::Left),
            swim::Output::ProfileChanged(actor) => self.on_member_changed(now, actor.node),
            swim::Output::PeerDigest {
                actor,
                digest,
                addr,
            } => {
                let peer = Peer { actor, addr };
                self.overrides
                    .on_peer_digest(now, peer, digest == self.digest());
                // XOR out this node's override digest. If both nodes have the same overrides, the
                // result is the peer's store digest.
                let digest = digest ^ self.overrides.digest();
                self.replicator.on_peer_digest(now, peer, digest);
            }
            swim::Output::PeerClock {
                node,
                wall_ms,
                synchronised,
            } => {
                let clock = self.overrides.clock_mut();
                clock.record_peer_clock(now, node, wall_ms, synchronised);
            }
            swim::Output::EpochNeeded(epoch) => self.switch_to_higher_epoch(now, epoch),
            swim::Output::Conflict { addr, actor } => {
                self.out.push_back(Action::Conflict { addr, actor }.into());
            }
            swim::Output::Departed => {
                if self.phase == Phase::Leaving {
                    self.phase = Phase::Gone;
                    self.out.push_back(Action::Left.into());
                }
            }
        }
    }

    /// Applies the new membership state of `actor`, and then emits `event` for it.
    fn on_member_event(&mut self, now: Time, actor: Actor, event: fn(Actor) -> Event) {
        self.on_member_changed(now, actor.node);
        self.out.push_back(Output::Event(event(actor)));
    }

    fn handle_replica_output(&mut self, now: Time, out: ReplicaOutput) {
        match out {
            ReplicaOutput::Send { class, to, body } => {
                self.message_sender(now)
                    .send_datagram(class, to, Body::Replica(body), Vec::new());
            }
            ReplicaOutput::BulkConnect { conn, to, hello } => {
                let me = self.own.actor;
                if let Some(hello) = self.transport.seal_bulk_frame(now, me, hello) {
                    self.out
                        .push_back(Action::BulkConnect { conn, to, hello }.into());
                }
            }
            ReplicaOutput::BulkClose { conn } => {
                self.out.push_back(Action::BulkClose { conn }.into())
            }
            ReplicaOutput::EpochNeeded(epoch) => self.switch_to_higher_epoch(now, epoch),
            ReplicaOutput::Implausible(actor, what) => {
                let event = Event::Implausible(actor, what);
                self.out.push_back(Output::Event(event));
            }
            ReplicaOutput::Repaired(actor) => {
                self.out.push_back(Output::Event(Event::Repaired(actor)))
            }
        }
    }

    /// Switches this node to an epoch of at least `epoch`, because a peer holds newer state under
    /// its name than this agent instance has.
    fn switch_to_higher_epoch(&mut self, now: Time, epoch: u64) {
        if epoch <= self.own.actor.epoch
            || epoch > swim::limits::EPOCH_MAX
            || self
                .config
                .mutations
                .is_enabled(Mutation::EpochBelowFloorIgnored)
        {
            return;
        }
        let old = self.own.actor;
        let epoch = epoch.max(self.pop_time_ms(now));
        self.swim.adopt_epoch(now, epoch, &mut self.swim_out);
        self.own.actor = self.swim.actor();
        self.own.incarnation = self.swim.incarnation();
        let me = self.own.actor;
        self.replicator.store_mut().switch_local_actor(me);
        self.collector.on_own_instance_replaced(now, old);
        self.own_seq = 0;
        self.counters.epochs_taken += 1;
        self.out.push_back(Action::PersistEpoch(me.epoch).into());
        self.out
            .push_back(Output::Event(Event::EpochTaken(me.epoch)));
        let view = candidacy_of(&self.own);
        self.with_ownership(now, |ownership, ctx| {
            ownership.set_member(ctx, me.node, Some(view));
        });
    }

    /// Passes the changed state of the member `node` to ownership, and marks the list of peers as
    /// outdated.
    fn on_member_changed(&mut self, now: Time, node: NodeId) {
        if node == self.own.actor.node {
            return;
        }
        self.peers_changed = true;
        let view = self.swim.member(node).map(candidacy_of);
        self.with_ownership(now, |ownership, ctx| ownership.set_member(ctx, node, view));
    }

    /// If the membership has changed, passes the current peers to replication and overrides.
    fn refresh_peers(&mut self) {
        if core::mem::take(&mut self.peers_changed) {
            let peers = self.live_peers();
            self.overrides.set_peers(peers.clone());
            self.replicator.set_peers(peers);
        }
    }

    /// Returns the other live members, sorted by node ID.
    pub(super) fn live_peers(&self) -> Vec<Peer> {
        self.swim
            .members()
            .filter(|member| member.state.is_living())
            .map(|member| Peer {
                actor: member.actor,
                addr: member.addr,
            })
            .collect()
    }

    /// Sends the messages that the node's components have queued.
    fn send_queued_messages(&mut self, now: Time) {
        let mut sender = MessageSender {
            now,
            me: self.own.actor,
            swim: &self.swim,
            transport: &mut self.transport,
            out: &mut self.out,
        };
        for send in self.overrides.take_outgoing_messages() {
            sender.send_datagram(send.class, send.to, Body::Overrides(send.body), Vec::new());
        }
        sender.send_second_opinions(&mut self.ownership, &mut self.vote_pace);
        sender.flush_pop_queries(&mut self.queries);
        let members = self.config.ownership.brake.peers;
        sender.send_failure_share(&mut self.ownership, members, &mut self.rng);
        sender.send_holdings_messages(&mut self.ownership);
        sender.send_bulk_frames(&mut self.replicator);
    }

    /// Runs the override timers, and blocks or unblocks the members that overrides have removed or
    /// readmitted.
    fn update_overrides_and_evictions(&mut self, now: Time) {
        let others = match self.phase {
            Phase::Joining(_) => None,
            _ => Some(self.swim.living_count()),
        };
        let me = self.own.actor;
        self.overrides.tick(now, me, others, &mut self.out);
        for change in self
            .evictions
            .apply_override_changes(now, &mut self.overrides, &self.swim)
        {
            match change {
                BlockChange::Block(node, notice) => {
                    if let Some(notice) = notice {
                        self.transport
                            .send_datagram(now, notice, usize::MAX, &mut self.out);
                    }
                    self.swim.ban_node(node, &mut self.swim_out);
                    self.replicator.block_node(node);
                    self.collector.forget_node(node);
                    self.peers_changed = true;
                }
                BlockChange::Unblock(node) => {
                    self.swim.unban_node(node);
                    self.replicator.unblock_node(node);
                }
            }
        }
        if self.peers_changed {
            self.process_pending_work(now);
        }
    }

    const fn message_sender(&mut self, now: Time) -> MessageSender<'_> {
        MessageSender {
            now,
            me: self.own.actor,
            swim: &self.swim,
            transport: &mut self.transport,
            out: &mut self.out,
        }
    }
}

/// Extracts the properties of `member` that determine whether it can own checks.
fn candidacy_of(member: &Member) -> Candidacy {
    Candidacy {
        actor: member.actor,
        living: member.state.is_living(),
        suspect: member.state == State::Suspect,
        capacity: member.profile.capacity,
        draining: member.profile.draining,
        healthy: member.profile.prober_healthy,
        braked: member.profile.braked,
        checks: member.profile.checks,
    }
}
