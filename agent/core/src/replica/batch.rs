//! Sends new slots to all members, in batches that travel down a broadcast tree.
//!
//! In an idle POP, an author sends a batch at once. Each batch names a *collector*, to which
//! authors submit their deltas until it sends the next batch. An author submits its delta again if
//! that batch lacks it, and sends a batch itself if none arrives.
//!
//! A [slowdown](super::slowdown) replaces the named collector and that fallback with a schedule.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use watchfire_wire::message::batch::{BatchPacket, ChecksUpdate, RecentHead, Route};
use watchfire_wire::message::replica::{Delta, Head};
use watchfire_wire::{Actor, NodeId, Time};

use super::context::Ctx;
use super::notify::broadcast_tree_children;
use super::output::Peer;
use super::slowdown::Slowdown;
use crate::budget::Class;
use crate::limits::{self, BATCH_MEMORY, BATCH_TIMEOUT};

/// The updates that this node must send to the POP, and what it knows of the recent batches.
#[derive(Clone, Debug, Default)]
pub(crate) struct Broadcast {
    /// The time until which the next batch is expected. It has passed during a mass event.
    pub(super) flowing_until: Time,
    /// The multiple of each wait that is added while this node, and probably the collector, is overloaded.
    pub(crate) extra_waits: u32,
    pub(crate) slowdown: Slowdown,
    /// The batches and submissions that the node must send.
    pub(crate) outbox: Vec<(SocketAddr, BatchPacket)>,
    pending: BTreeMap<Actor, Update>,
    digests: Vec<ChecksUpdate>,
    /// The heads of the recent batches, newest first, each with the time at which it expires.
    recent: VecDeque<(Time, Head)>,
    /// The time until which this node expects batches to be lost, because it has missed one.
    lossy_until: Time,
    /// The time of the last batch, and the collector that it named.
    last: Option<(Time, NodeId)>,
    /// The times of the first datagrams of that batch and of the previous one.
    current_at: Time,
    previous_at: Time,
    /// The time of the first submission since that batch, and this node's wait for the next one.
    submission: Option<(Time, Duration)>,
    /// The time at which `pending` must be handled next, and the earliest time that pacing allows.
    due: Time,
    paused_until: Time,
}

/// The slots of one log above the sequence number `above`.
#[derive(Clone, Copy, Debug)]
struct Update {
    above: u64,
    /// The sequence number up to which the current collector has been sent the log.
    submitted: u64,
    submitted_at: Time,
    expires: Time,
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

impl Broadcast {
    /// Queues the slots of `actor` above `above`.
    pub(super) fn queue_update(&mut self, now: Time, actor: Actor, above: u64) {
        let update = self.pending.entry(actor).or_insert(Update {
            above,
            submitted: 0,
            submitted_at: now,
            expires: now + BATCH_MEMORY * (1 + self.extra_waits),
        });
        (update.above, self.due) = (update.above.min(above), now);
    }

    /// Queues `digest`, which is sent only once. A comparison of member lists repairs its loss.
    pub(crate) fn queue_digest(&mut self, now: Time, digest: ChecksUpdate) {
        self.digests.truncate(watchfire_wire::limits::MEMBERS);
        self.digests.push(digest);
        self.due = now;
    }

    /// Returns the time at which updates must be sent next, or [`Time::NEVER`] if none is queued.
    pub(super) fn next_timeout(&self) -> Time {
        match self.pending.is_empty() && self.digests.is_empty() {
            true => Time::NEVER,
            false => self.due.max(self.paused_until),
        }
    }

    /// Returns whether a recent batch has carried a log up to `head`.
    pub(super) fn was_sent(&self, now: Time, head: Head) -> bool {
        let covers = |old: &Head| old.actor == head.actor && old.seq >= head.seq;
        self.recent.iter().any(|it| now < it.0 && covers(&it.1))
    }

    /// Records the `head` of a batch that this node has missed.
    pub(super) fn remember_missed_head(&mut self, now: Time, head: Head) {
        // Under overload, batches overtake each other without being lost.
        if self.extra_waits == 0 {
            self.lossy_until = now + limits::BATCH_LOSS_MEMORY;
        }
        self.remember_head(now, head);
    }

    /// Records `head` for repetition in later batches.
    fn remember_head(&mut self, now: Time, head: Head) {
        (self.recent).retain(|(expires, old)| old.actor != head.actor && now < *expires);
        self.recent.truncate(limits::BATCH_HEADS - 1);
        self.recent.push_front((now + BATCH_MEMORY, head));
    }
}

impl Ctx<'_> {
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
        } else if !self.spare.allows(Class::News) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_batch_counts_as_loss_only_without_overload() {
        let now = Time::from_millis(1_000);
        let head = Head {
            actor: crate::replica::MAX_ACTOR,
            seq: 1,
        };
        for (extra_waits, is_lossy) in [(0, true), (limits::BATCH_LATE_WAITS, false)] {
            let mut broadcast = Broadcast {
                extra_waits,
                ..Broadcast::default()
            };
            broadcast.remember_missed_head(now, head);
            assert_eq!(now < broadcast.lossy_until, is_lossy);
            assert!(broadcast.was_sent(now, head));
        }
    }
}
