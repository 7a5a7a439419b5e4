//! Carries what one part says to the others until nobody has anything to say.

use core::time::Duration;

use watchfire_wire::message::Body;
use watchfire_wire::{NodeId, Time};

use super::courier::Courier;
use super::evict::BarChange;
use super::joining::StartupFacts;
use super::{Node, Phase};
use crate::io::{Event, Output};
use crate::limits;
use crate::mutations::Mutation;
use crate::ownership::{Candidacy, Ctx, Load, Ownership};
use crate::replica::{Out, Peer};
use crate::swim::{self, Member, State};

impl Node {
    /// Tells the node's parts how much may be sent now, and whether this node is late.
    pub(super) fn prepare(&mut self, now: Time) {
        let spare = self.transport.spare(now);
        self.swim.set_spare(spare);
        self.swim.set_late(self.load.level(now));
        self.replicator.set_spare(spare);
        self.swim
            .set_pop_time(now, self.overrides.clock().now_ms(now));
        let pop_ms = self.overrides.clock().guess_ms(now);
        let epoch_max = if self.config.mutations.on(Mutation::AnyEpoch) {
            swim::limits::EPOCH_MAX
        } else {
            pop_ms.saturating_add(limits::EPOCH_AHEAD_MS)
        };
        self.swim.set_epoch_max(epoch_max);
        let term_max = pop_ms.saturating_add(limits::TERM_AHEAD_MS);
        self.replicator.set_pop_time(pop_ms);
        self.replicator.set_bounds(now, term_max, epoch_max);
    }

    /// This node's own work was late by so much.
    pub(super) fn note_lateness(&mut self, now: Time, by: Duration) {
        if let Phase::Joining(joining) = &mut self.phase {
            joining.was_late(now, by);
        }
        if self.load.note(now, by) {
            self.swim.worsen();
        }
        self.swim.set_late(self.load.level(now));
    }

    /// Runs what is due in every part.
    pub(super) fn pass_time(&mut self, now: Time) {
        // A node that stood still knows it before it concludes anything from what did not
        // happen meanwhile. Of less its shell tells; and who is still being set up or let in
        // must only not take itself for alone.
        let late = now.since(self.swim.next_timeout());
        if late >= self.config.swim.period && self.is_ready() {
            self.note_lateness(now, late);
        } else if let Phase::Joining(joining) = &mut self.phase
            && late >= self.config.join_patience / 3
        {
            joining.was_late(now, late);
        }
        if self.swim.next_timeout() <= now {
            if let Some(since) = self.swim.in_doubt_since(now)
                && self.prober_healthy
                && self.ownership.reaches_origins(now, since)
            {
                self.swim.set_reaches_origins();
            }
            self.swim.tick(now, &mut self.swim_out);
        }
        if self.replicator.next_timeout() <= now {
            self.replicator.tick(now, &mut self.replica_out);
        }
        if self.ownership.next_timeout() <= now {
            self.with_ownership(now, Ownership::tick);
        }
        if self.collector.next() <= now {
            self.forget(now);
        }
    }

    /// Forgets what nobody needs any more.
    fn forget(&mut self, now: Time) {
        let me = self.own.actor;
        let (replicator, ownership) = (&mut self.replicator, &self.ownership);
        let collected = (self.collector).collect(now, me, replicator, ownership, &self.swim);
        self.counters.logs_collected += collected;
        // Ownership forgets whom membership has forgotten.
        let known = |&node: &NodeId| node == me.node || self.swim.member(node).is_some();
        let forgotten: Vec<NodeId> = self
            .ownership
            .members()
            .filter(|node| !known(node))
            .collect();
        for node in forgotten {
            self.with_ownership(now, |ownership, ctx| ownership.set_member(ctx, node, None));
        }
    }

    /// Carries messages between the node's parts until all are silent.
    pub(super) fn settle(&mut self, now: Time) {
        loop {
            self.step(now);
            self.refresh_peers();
            while !self.swim_out.is_empty() || !self.replica_out.is_empty() {
                for output in core::mem::take(&mut self.swim_out) {
                    self.carry_out_swim(now, output);
                }
                for out in core::mem::take(&mut self.replica_out) {
                    self.carry_out_replica(now, out);
                }
                self.prepare(now);
            }
            let changed = self.replicator.store_mut().take_changed();
            if !changed.is_empty() {
                self.with_ownership(now, |ownership, ctx| ownership.changed(ctx, &changed));
                self.reset_report_backoff(&changed);
            }
            if self.ownership.next_timeout() <= now {
                self.with_ownership(now, Ownership::take_members);
            }
            let healthy = self.ownership.is_fit(now, self.prober_healthy);
            let braked = self.ownership.brake().is_held();
            let checks = self.ownership.holdings_mut().to_tell(now);
            let said = &self.own.profile;
            let same = healthy == said.prober_healthy && braked == said.braked;
            if !same || checks != said.checks {
                self.present(now);
            }
            let own = self.own.actor;
            let seq = self.replicator.store().claim(own).map_or(0, |(seq, _)| seq);
            if seq != self.own_seq {
                self.own_seq = seq;
                self.replicator.wrote(now);
            }
            if self.replicator.next_timeout() <= now {
                self.replicator.flush(now, &mut self.replica_out);
            }
            if self.swim_out.is_empty() && self.replica_out.is_empty() && changed.is_empty() {
                break;
            }
        }
        self.tend_overrides(now);
        self.send_waiting(now);
        self.send_reports(now);
        self.prepare(now);
        self.swim.set_digest(self.digest());
    }

    /// The next moment at which the node itself, not one of its parts, has to
    /// act.
    pub(super) fn next_step(&self) -> Time {
        match self.phase {
            Phase::Joining(joining) => {
                let admitted = self.swim.is_admitted();
                joining.next(admitted, self.knows_the_pop(), self.config.join_calm)
            }
            Phase::HandingOver { until } => until,
            Phase::Ready | Phase::Leaving | Phase::Gone => Time::NEVER,
        }
    }

    /// Goes on in life if its time has come.
    fn step(&mut self, now: Time) {
        match self.phase {
            Phase::Joining(mut joining) => {
                joining.turn(now, self.config.join_patience);
                let all = self.knows_the_pop();
                if self.swim.is_admitted() && !all && joining.next_sync <= now {
                    self.sync(now);
                    joining.next_sync = now + self.config.swim.period;
                }
                let patience = self.config.join_patience;
                let known = StartupFacts {
                    all,
                    answer_expected: self
                        .swim
                        .was_answered_within(now, patience * limits::JOIN_PATIENCE_TIMES),
                };
                let (calm, again) = (self.config.join_calm, self.config.swim.period);
                if joining.is_over(now, known, calm, patience, again) {
                    self.phase = Phase::Ready;
                    self.with_ownership(now, Ownership::set_ready);
                } else {
                    self.phase = Phase::Joining(joining);
                }
            }
            Phase::HandingOver { until } => {
                let nobody = !self.ownership.has_successor();
                if self.ownership.probing() == 0 || nobody || until <= now {
                    self.with_ownership(now, Ownership::release_all);
                    self.phase = Phase::Leaving;
                    // What was released goes out before the goodbye does: after
                    // it nobody listens to this node any more.
                    self.replicator.wrote(now);
                    self.replicator.flush(now, &mut self.replica_out);
                    self.swim.leave(now, &mut self.swim_out);
                }
            }
            Phase::Ready | Phase::Leaving | Phase::Gone => {}
        }
    }

    /// It was let in, and has compared all claims with a member if there is one.
    fn knows_the_pop(&self) -> bool {
        self.swim.is_admitted() && (self.replicator.is_synced() || self.swim.living() == 0)
    }

    fn sync(&mut self, now: Time) {
        let peers = self.peers();
        if let Some(&peer) = peers.get(self.rng.below(peers.len())) {
            self.replicator.start_sync(now, peer, &mut self.replica_out);
        }
    }

    pub(super) fn begin_to_leave(&mut self, now: Time) {
        if matches!(self.phase, Phase::Joining(_) | Phase::Ready) {
            self.draining = true;
            self.phase = Phase::HandingOver {
                until: now + self.config.ownership.handover_bound,
            };
            self.present(now);
        }
    }

    /// Says of this node what is now true, to others and to its own parts.
    pub(super) fn present(&mut self, now: Time) {
        let mut profile = self.own.profile.clone();
        profile.capacity = self.config.capacity;
        profile.draining = self.draining;
        profile.prober_healthy = self.ownership.is_fit(now, self.prober_healthy);
        profile.braked = self.ownership.brake().is_held();
        profile.checks = self.ownership.holdings_mut().to_tell(now);
        profile.keys = self.transport.gate.keys().ids();
        self.swim
            .set_profile(now, profile.clone(), &mut self.swim_out);
        self.own.profile = profile;
        let view = view_of(&self.own);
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
            wall_ms: self.wall_ms(now),
            silence: self.swim.silence(now),
            last_silence: self.swim.last_silence(now),
            load: Load {
                late: self.load.is_late(now),
                behind_since: self.load.behind_since(now),
                late_since: self.load.late_since(now),
            },
            config: &self.config.ownership,
            store: self.replicator.store_mut(),
            out: &mut self.out,
            counters: &mut self.ownership_counters,
        };
        act(&mut self.ownership, &mut ctx);
    }

    /// The time of day as the POP has it: this server's clock may be wrong, or be set.
    pub(super) fn wall_ms(&self, now: Time) -> u64 {
        self.overrides.clock().guess_ms(now)
    }

    fn carry_out_swim(&mut self, now: Time, output: swim::Output) {
        match output {
            swim::Output::Send {
                class,
                to,
                body,
                rumors,
            } => self.courier(now).send(class, to, Body::Swim(body), rumors),
            swim::Output::Admitted => {}
            swim::Output::Joined(actor) => {
                if let Phase::Joining(joining) = &mut self.phase {
                    joining.came(now);
                }
                self.member_changed(now, actor.node);
                if let Some(member) = self.swim.member(actor.node) {
                    let event = Event::Joined(actor, member.addr);
                    self.out.push_back(Output::Event(event));
                }
            }
            swim::Output::Suspected(actor) => {
                self.member_changed(now, actor.node);
                self.out.push_back(Output::Event(Event::Suspected(actor)));
            }
            swim::Output::Refuted(actor) => {
                self.member_changed(now, actor.node);
                self.out.push_back(Output::Event(Event::Refuted(actor)));
            }
            swim::Output::Died(actor) => {
                self.member_changed(now, actor.node);
                self.out.push_back(Output::Event(Event::Died(actor)));
            }
            swim::Output::Left(actor) => {
                self.member_changed(now, actor.node);
                self.out.push_back(Output::Event(Event::Left(actor)));
            }
            swim::Output::ProfileChanged(actor) => self.member_changed(now, actor.node),
            swim::Output::PeerDigest {
                actor,
                digest,
                addr,
            } => {
                let peer = Peer { actor, addr };
                self.overrides
                    .peer_digest(now, peer, digest == self.digest());
                // What is left of it if our decisions are theirs.
                let digest = digest ^ self.overrides.digest();
                self.replicator.peer_digest(now, peer, digest);
            }
            swim::Output::PeerClock {
                node,
                wall_ms,
                synchronised,
            } => {
                let clock = self.overrides.clock_mut();
                clock.hear(now, node, wall_ms, synchronised);
            }
            swim::Output::EpochNeeded(epoch) => self.take_epoch(now, epoch),
            swim::Output::Conflict { addr, actor } => {
                self.out.push_back(Output::Conflict { addr, actor });
            }
            swim::Output::Departed => {
                if self.phase == Phase::Leaving {
                    self.phase = Phase::Gone;
                    self.out.push_back(Output::Left);
                }
            }
        }
    }

    fn carry_out_replica(&mut self, now: Time, out: Out) {
        match out {
            Out::Send { class, to, body } => {
                self.courier(now)
                    .send(class, to, Body::Replica(body), Vec::new());
            }
            Out::BulkConnect { conn, to, hello } => {
                let me = self.own.actor;
                if let Some(hello) = self.transport.seal_bulk(now, me, hello) {
                    self.out.push_back(Output::BulkConnect { conn, to, hello });
                }
            }
            Out::BulkClose { conn } => self.out.push_back(Output::BulkClose { conn }),
            Out::EpochNeeded(epoch) => self.take_epoch(now, epoch),
            Out::Implausible(actor, what) => {
                let event = Event::Implausible(actor, what);
                self.out.push_back(Output::Event(event));
            }
            Out::Repaired(actor) => self.out.push_back(Output::Event(Event::Repaired(actor))),
        }
    }

    /// Somebody remembers more of this node's name than this life of it.
    fn take_epoch(&mut self, now: Time, epoch: u64) {
        if epoch <= self.own.actor.epoch
            || epoch > swim::limits::EPOCH_MAX
            || self.config.mutations.on(Mutation::EpochBelowFloorIgnored)
        {
            return;
        }
        let old = self.own.actor;
        let epoch = epoch.max(self.wall_ms(now));
        self.swim.take_epoch(now, epoch, &mut self.swim_out);
        self.own.actor = self.swim.actor();
        self.own.incarnation = self.swim.incarnation();
        let me = self.own.actor;
        self.replicator.store_mut().become_actor(me);
        self.collector.left_behind(now, old);
        self.own_seq = 0;
        self.counters.epochs_taken += 1;
        self.out.push_back(Output::PersistEpoch(me.epoch));
        self.out
            .push_back(Output::Event(Event::EpochTaken(me.epoch)));
        let view = view_of(&self.own);
        self.with_ownership(now, |ownership, ctx| {
            ownership.set_member(ctx, me.node, Some(view));
        });
    }

    /// Something of a member changed: tells the node's parts.
    fn member_changed(&mut self, now: Time, node: NodeId) {
        if node == self.own.actor.node {
            return;
        }
        self.peers_changed = true;
        let view = self.swim.member(node).map(view_of);
        self.with_ownership(now, |ownership, ctx| ownership.set_member(ctx, node, view));
    }

    /// Tells replication who there is, once for all that changed.
    fn refresh_peers(&mut self) {
        if core::mem::take(&mut self.peers_changed) {
            let peers = self.peers();
            self.overrides.set_peers(peers.clone());
            self.replicator.set_peers(peers);
            self.transport.gate.set_protocol(self.swim.protocol());
        }
    }

    /// The living members in order of their ids, this node not among them.
    pub(super) fn peers(&self) -> Vec<Peer> {
        self.swim
            .members()
            .filter(|member| member.state.is_living())
            .map(|member| Peer {
                actor: member.actor,
                addr: member.addr,
            })
            .collect()
    }

    /// Sends what the node's parts have put by.
    fn send_waiting(&mut self, now: Time) {
        let mut courier = Courier {
            now,
            me: self.own.actor,
            swim: &self.swim,
            transport: &mut self.transport,
            out: &mut self.out,
        };
        for send in self.overrides.take_sends() {
            courier.send(send.class, send.to, Body::Overrides(send.body), Vec::new());
        }
        courier.opinions(&mut self.ownership, &mut self.questions_open_at);
        courier.queries(&mut self.queries);
        let members = self.config.ownership.brake.peers;
        courier.failure_share(&mut self.ownership, members, &mut self.rng);
        courier.holdings(&mut self.ownership);
        courier.frames(&mut self.replicator);
    }

    /// Runs what is due of operators' decisions, and does what they say of members.
    fn tend_overrides(&mut self, now: Time) {
        let others = match self.phase {
            Phase::Joining(_) => None,
            _ => Some(self.swim.living()),
        };
        let me = self.own.actor;
        self.overrides.tick(now, me, others, &mut self.out);
        for change in self.evictions.update(now, &mut self.overrides, &self.swim) {
            match change {
                BarChange::Out(node, notice) => {
                    if let Some(notice) = notice {
                        self.transport.send(now, notice, usize::MAX, &mut self.out);
                    }
                    self.swim.bar(node, &mut self.swim_out);
                    self.replicator.bar(node);
                    self.collector.forget(node);
                    self.peers_changed = true;
                }
                BarChange::Back(node) => {
                    self.swim.unbar(node);
                    self.replicator.unbar(node);
                }
            }
        }
        if self.peers_changed {
            self.settle(now);
        }
    }

    const fn courier(&mut self, now: Time) -> Courier<'_> {
        Courier {
            now,
            me: self.own.actor,
            swim: &self.swim,
            transport: &mut self.transport,
            out: &mut self.out,
        }
    }
}

/// What ownership needs to know of it.
fn view_of(member: &Member) -> Candidacy {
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
