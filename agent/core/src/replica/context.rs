//! The shared state that is passed to each replication operation, and the sending of
//! [batches](super::batch). An update that no batch carries is announced. A member pulls it, and then
//! notifies its own children in the broadcast tree of its author.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::batch::{BatchPacket, RecentHead, Route};
use watchfire_wire::message::replica::{Delta, Head, Replica};
use watchfire_wire::{Actor, NodeId, Time};

use super::batch::{Broadcast, broadcast_tree_children};
use super::config::{ReplicaConfig, ReplicaCounters};
use super::output::{Peer, ReplicaOutput};
use super::rounds::PullRounds;
use super::slowdown::Slowdown;
use super::store::Store;
use crate::budget::{Allowance, Class};
use crate::limits;
use crate::limits::{BATCH_MEMORY, BATCH_TIMEOUT};
use crate::mutations::Mutations;
use crate::rng::Rng;

/// The current time, and the shared replication state that is borrowed for one operation.
pub(super) struct Ctx<'a> {
    pub(super) now: Time,
    pub(super) config: &'a ReplicaConfig,
    pub(super) mutations: Mutations,
    /// The other live members, sorted by node ID.
    pub(super) peers: &'a [Peer],
    pub(super) store: &'a mut Store,
    pub(super) broadcast: &'a mut Broadcast,
    pub(super) rounds: &'a mut PullRounds,
    pub(super) rng: &'a mut Rng,
    /// The remaining send budget.
    pub(super) spare: &'a mut Allowance,
    pub(super) counters: &'a mut ReplicaCounters,
    pub(super) out: &'a mut Vec<ReplicaOutput>,
}

/// The collector of the next batch, and this node's deadlines for it.
struct Turn {
    /// The peer to which this node submits its updates, or `None` if it sends the batch itself.
    collector: Option<Peer>,
    /// The earliest time for a batch from this node.
    batch_at: Time,
    /// The time at which updates that no batch has carried are handled again.
    retry_at: Time,
}

impl Ctx<'_> {
    /// Returns the live member with ID `node`, if there is one.
    pub(super) fn find_live_peer(&self, node: NodeId) -> Option<Peer> {
        let at = self
            .peers
            .binary_search_by_key(&node, |peer| peer.actor.node);
        at.ok().map(|at| self.peers[at])
    }

    /// Returns the fill level of the send budget in tenths, adjusted for the size of the POP.
    /// Forwarding a batch takes a burst from the budget, so the level is then that of a small POP.
    pub(super) fn budget_level_tenths(&self) -> u32 {
        let peers = if self.are_batches_flowing() {
            0
        } else {
            self.peers.len()
        };
        self.spare.fill_tenths_for_pop_size(peers)
    }

    /// Returns the depleted share of the send budget, in tenths. A higher value makes this node
    /// send fewer, larger pulls.
    pub(super) fn budget_used_tenths(&self) -> u32 {
        10_u32.saturating_sub(self.budget_level_tenths())
    }

    /// Returns whether many logs are changing at once (a mass event).
    pub(super) fn is_mass_event(&self) -> bool {
        self.rounds.is_mass_mode_active(self.now)
    }

    /// Returns whether batches are arriving, so that their heads reveal what this node has missed.
    pub(super) fn are_batches_flowing(&self) -> bool {
        self.now < self.broadcast.flowing_until
    }

    /// Returns the current instance of `node`, which is this node or a live member.
    pub(super) fn current_actor_of(&self, node: NodeId) -> Option<Actor> {
        let me = Some(self.store.local_actor()).filter(|me| me.node == node);
        me.or_else(|| Some(self.find_live_peer(node)?.actor))
    }

    /// Requests a higher epoch for this node, because a peer holds data under its name that this
    /// agent instance has not written.
    pub(super) fn request_higher_epoch(&mut self) {
        let epoch = self.store.local_actor().epoch + 1;
        self.out.push(ReplicaOutput::EpochNeeded(epoch));
    }

    /// Returns the minimum time between two batches, which is shorter in a small POP.
    pub(super) fn batch_interval(&self) -> Duration {
        let members = self.peers.len() as u32 + 1;
        let interval = self.config.notify_spacing * members * (1 + self.budget_used_tenths());
        interval.min(self.config.mass_spacing) * self.broadcast.slowdown.0
    }

    /// Returns whether this node's updates travel in batches.
    pub(super) fn uses_batches(&self) -> bool {
        self.are_batches_flowing() || !self.is_mass_event()
    }

    /// Sends the queued updates that are due, as a batch, as a submission or as notifications.
    pub(super) fn send_due_updates(&mut self) {
        let (now, me, config) = (self.now, self.store.local_actor(), self.config);
        if now < self.broadcast.next_timeout() {
            return;
        }
        let slowdown = self.broadcast.slowdown;
        let jitter = config.repeat_interval / 64 * self.rng.random_below(64) as u32;
        let submission = (self.broadcast.submission).unwrap_or((now, BATCH_TIMEOUT + jitter));
        let Turn {
            collector,
            batch_at,
            retry_at,
        } = match slowdown.is_active() {
            true => self.find_scheduled_turn(),
            false => self.find_named_turn(submission),
        };
        if self.peers.is_empty() {
            self.broadcast.digests.clear();
            return self.broadcast.pending.clear();
        } else if collector.is_none() && now < batch_at {
            return self.broadcast.due = batch_at;
        } else if !self.spare.allows(Class::Update) {
            return self.broadcast.due = now + config.mass_spacing;
        }
        // An eighth of each datagram is reserved for heads.
        let (is_batched, bytes) = (self.uses_batches(), config.datagram_bytes / 8 * 7);
        let (mut deltas, mut announced) = (Vec::new(), Vec::new());
        self.broadcast.pending.retain(|&actor, update| {
            let seq = self.store.claim_for_actor(actor).seq;
            let slots_max = BatchPacket::slot_capacity(bytes);
            let delta = is_batched.then(|| self.store.delta_above(actor, update.above, slots_max));
            let is_lost =
                slowdown.is_submission_lost(now.saturating_duration_since(update.submitted_at));
            let is_new = collector.is_none() || seq > update.submitted || is_lost;
            if is_new {
                (update.submitted, update.submitted_at) = (seq, now);
            }
            let Some(delta) = delta.flatten() else {
                announced.extend((seq > update.above).then_some(Head { actor, seq }));
                return false;
            };
            deltas.extend(is_new.then_some(delta));
            now < update.expires
        });
        self.send_notifications(&announced);
        let pause = match self.is_mass_event() && !is_batched {
            true => config.mass_spacing / 4 * (4 + self.budget_used_tenths()),
            false if slowdown.is_active() && collector.is_none() => self.batch_interval(),
            false => config.notify_spacing * (1 + 2 * self.budget_used_tenths()),
        };
        let state = &mut *self.broadcast;
        (state.due, state.paused_until) = (retry_at, now + pause);
        state.submission = Some(submission);
        let digests = core::mem::take(&mut state.digests);
        // No author must always lose its turn in a backlog.
        self.rng.shuffle(&mut deltas);
        // A takeover repeats hundreds of verdicts, which a changed one must not wait for.
        deltas.sort_by_key(|delta| count_changes(delta) == 0);
        let packets = BatchPacket::pack(me, deltas, digests, bytes);
        match collector {
            Some(peer) if !needs_rounds(&packets, slowdown) => {
                (state.outbox).extend(packets.into_iter().map(|it| (peer.addr, it)))
            }
            _ => self.start_batch(packets),
        }
    }

    /// Returns the turn of the collector that the last batch has named. This node takes over if no
    /// batch has followed its `submission`, which is a time and the wait after it.
    fn find_named_turn(&self, (since, wait): (Time, Duration)) -> Turn {
        let (now, factor) = (self.now, 1 + self.broadcast.extra_waits);
        let timeout = since + wait * factor;
        match self.broadcast.last {
            Some((at, collector)) if now < timeout && since < at + BATCH_MEMORY * factor => Turn {
                collector: self.find_live_peer(collector),
                batch_at: at + self.batch_interval(),
                retry_at: timeout,
            },
            _ => Turn {
                collector: None,
                batch_at: now,
                retry_at: now,
            },
        }
    }

    /// Returns the turn of the collector that the schedule of a slowdown selects.
    fn find_scheduled_turn(&self) -> Turn {
        let me = self.store.local_actor().node;
        Turn {
            collector: Slowdown::select_collector(self.rounds.pop_ms, me, self.peers),
            batch_at: self.now,
            retry_at: self.now + self.batch_interval(),
        }
    }

    /// Sends `packets` down this node's own tree, or starts pull rounds if there are too many.
    fn start_batch(&mut self, mut packets: Vec<BatchPacket>) {
        let (me, peers) = (self.store.local_actor(), self.peers);
        // A stride of three eighths of the ring lets no member forward two batches in a row.
        let successor = peers.partition_point(|peer| peer.actor.node < me.node);
        let next = successor + peers.len() * 3 / 8 + self.rng.random_below(2);
        let mut route = Route::new(me.node, peers[next % peers.len()].actor.node);
        let slowdown = self.broadcast.slowdown;
        if needs_rounds(&packets, slowdown) {
            (route.is_mass_event, packets) = (true, vec![BatchPacket::new(me)]);
        }
        let later = packets.split_off(packets.len().min(slowdown.batch_datagrams()));
        (self.broadcast.digests).extend(later.into_iter().flat_map(|packet| packet.digests));
        // Other authors submit again what this batch omits.
        self.broadcast.pending.retain(|actor, _| *actor == me);
        for packet in packets {
            self.counters.batches += 1;
            self.forward_batch(route, packet);
        }
    }

    /// Records a batch that this node has applied, and sends it to this node's children. The rest
    /// of the datagram is filled with the recent heads that this node can supply.
    pub(super) fn forward_batch(&mut self, mut route: Route, mut packet: BatchPacket) {
        let (now, me, state) = (self.now, self.store.local_actor(), &mut *self.broadcast);
        // Heads would be half of a busy POP's batches, so only loss justifies repeating them often.
        let repeats_all = now < state.lossy_until;
        let is_new_batch = state
            .last
            .is_none_or(|(_, collector)| collector != route.collector);
        if is_new_batch {
            state.previous_at = core::mem::replace(&mut state.current_at, now);
        }
        let min_expiry = state.previous_at + BATCH_MEMORY;
        (state.last, state.submission) = (Some((now, route.collector)), None);
        state.flowing_until = now + BATCH_TIMEOUT * (1 + state.extra_waits);
        // A further datagram of this batch may still contain a submitted delta.
        state.due = now + self.config.notify_spacing;
        // During a slowdown, a batch is often older than the submission that it lacks.
        if !state.slowdown.is_active() {
            (state.pending.values_mut()).for_each(|update| update.submitted = 0);
        }
        if route.is_mass_event {
            (state.flowing_until, state.pending) = (now, BTreeMap::new());
            self.rounds.on_mass_event(now, self.peers.len());
        }
        for (actor, seq) in packet.deltas.iter().map(|delta| (delta.actor, delta.hi)) {
            self.confirm_sent(Head { actor, seq });
            self.broadcast.remember_head(now, Head { actor, seq });
        }
        let mut children = broadcast_tree_children(me.node, route.root, self.peers).peekable();
        if children.peek().is_none() || route.hops >= limits::HOPS {
            return;
        }
        route.hops += 1;
        let recent = self.broadcast.recent.iter().skip(packet.deltas.len());
        let heads = recent.filter(|(expires, head)| {
            now < *expires
                && (repeats_all || *expires >= min_expiry)
                && self.current_actor_of(head.actor.node) == Some(head.actor)
                && self.store.claim_for_actor(head.actor).seq >= head.seq
        });
        let heads = heads.map(|(_, head)| RecentHead::new(head.actor.node, head.seq));
        (packet.from, packet.route) = (me, Some(route));
        packet.fill_heads(heads, self.config.datagram_bytes);
        let to_child = |child: usize| (self.peers[child].addr, packet.clone());
        self.broadcast.outbox.extend(children.map(to_child));
    }

    /// Records that a batch has carried a log up to `head`.
    pub(super) fn confirm_sent(&mut self, head: Head) {
        let pending = self.broadcast.pending.get_mut(&head.actor);
        if let Some(update) = pending.filter(|update| update.above < head.seq) {
            (update.above, update.expires) = (head.seq, self.now + BATCH_MEMORY);
            if self.store.claim_for_actor(head.actor).seq <= head.seq {
                self.broadcast.pending.remove(&head.actor);
            }
        }
    }

    /// Notifies peers of `heads`. During pull rounds, only one random peer is notified, in case this
    /// is the only node that runs them.
    pub(super) fn send_notifications(&mut self, heads: &[Head]) {
        let (me, peers) = (self.store.local_actor().node, self.peers);
        let mut by_peer: BTreeMap<usize, Vec<Head>> = BTreeMap::new();
        if self.is_mass_event() {
            by_peer.insert(self.rng.random_below(peers.len()), heads.to_vec());
        } else {
            for head in heads {
                let children = broadcast_tree_children(me, head.actor.node, peers);
                children.for_each(|child| by_peer.entry(child).or_default().push(*head));
            }
        }
        for (peer, heads) in by_peer {
            for heads in heads.chunks(limits::heads_per_notify(self.config.datagram_bytes)) {
                // Only a member that had to pull an update forwards it, so hops need no count.
                let (to, heads) = (peers[peer].addr, heads.to_vec());
                let (class, body) = (Class::Update, Replica::Notify { heads, hops: 1 });
                self.counters.notifies += 1;
                self.out.push(ReplicaOutput::Send { class, to, body });
            }
        }
    }
}

/// Returns the number of verdicts in `delta` that its author has decided, and not inherited.
fn count_changes(delta: &Delta) -> usize {
    let slots = delta.slots.iter();
    slots
        .filter(|slot| slot.value.confirmed_by == delta.actor.node)
        .count()
}

/// Returns whether pull rounds would spread `packets` sooner than batches.
fn needs_rounds(packets: &[BatchPacket], slowdown: Slowdown) -> bool {
    let deltas = packets.iter().flat_map(|packet| &packet.deltas);
    let factor = slowdown.0 as usize;
    packets.len() > limits::BATCH_BACKLOG * factor
        || deltas.map(count_changes).sum::<usize>() > limits::BATCH_BACKLOG_CHANGES * factor
}
