//! Notifies peers that a log has new slots.
//!
//! The first notification follows a broadcast tree that is rooted at the log's author and orders
//! the members by node ID. Without loss, every member is notified exactly once. Three later repeats
//! to random peers compensate for lost datagrams and differing membership views. When many logs
//! change at once, notifications go to random peers at a slower pace instead, and each datagram
//! carries many heads. The digests on pings detect any update that is still missed.

use std::collections::BTreeMap;

use watchfire_wire::message::replica::{Head, Replica};
use watchfire_wire::{Actor, NodeId, Time};

use super::config::ReplicaConfig;
use super::output::{Peer, ReplicaOutput};
use super::store::Store;
use crate::budget::{Allowance, Class};
use crate::limits;
use crate::rng::Rng;

/// Queues and paces the notifications that announce changed logs to peers.
#[derive(Clone, Debug)]
pub(super) struct Notifier {
    pending: BTreeMap<Actor, PendingNotification>,
    /// A lower bound for the time at which the next notification is due.
    due: Time,
    last_flush: Option<Time>,
    /// The number of recently changed logs. It halves with every `mass_spacing` that passes.
    activity: usize,
    /// The time until which notifications are deferred because the send budget was too low.
    held_until: Time,
    /// The remaining send budget.
    pub(super) spare: Allowance,
    /// The number of other live members.
    pub(super) peers: usize,
    /// Whether [pull rounds](super::rounds) are distributing all updates. One peer is still
    /// notified once, in case this is the only node that runs rounds.
    pub(super) in_rounds: bool,
}

#[derive(Clone, Copy, Debug)]
struct PendingNotification {
    round: u8,
    hops: u8,
    due: Time,
}

/// The log heads (latest sequence numbers) to announce to one peer in one batch.
#[derive(Debug)]
struct PeerBatch {
    class: Class,
    hops: u8,
    heads: Vec<Head>,
}

impl Default for PeerBatch {
    fn default() -> Self {
        Self {
            class: Class::Echo,
            hops: 0,
            heads: Vec::new(),
        }
    }
}

/// The number of times that a changed log is announced, including the first notification.
const ROUNDS: u8 = 4;

/// The number of times that a changed log is announced while many logs change at once.
const MASS_ROUNDS: u8 = 2;

/// The send budget level, in tenths, below which random peers are notified instead of the broadcast
/// tree.
const TREE_TENTHS: u32 = 8;

impl Notifier {
    pub(super) const fn new() -> Self {
        Self {
            pending: BTreeMap::new(),
            due: Time::NEVER,
            last_flush: None,
            activity: 0,
            held_until: Time::ZERO,
            spare: Allowance::FULL,
            peers: 0,
            in_rounds: false,
        }
    }

    /// Queues notifications that the log of `actor` has changed. `hops` is the number of hops that
    /// the update has already travelled.
    pub(super) fn queue_notification(&mut self, now: Time, actor: Actor, hops: u8) {
        if hops >= limits::HOPS || self.pending.len() >= limits::LOGS {
            return;
        }
        let notification = PendingNotification {
            round: 0,
            hops,
            due: now,
        };
        self.due = self.due.min(now);
        match self.pending.get_mut(&actor) {
            Some(known) if known.round == 0 => known.hops = known.hops.min(hops),
            Some(known) => *known = notification,
            None => {
                self.pending.insert(actor, notification);
            }
        }
    }

    /// Returns whether more than [`limits::TREE_HEADS`] logs have changed recently.
    pub(super) fn has_high_activity(&self, now: Time, config: &ReplicaConfig) -> bool {
        self.decayed_activity(now, config) > limits::TREE_HEADS
    }

    /// Returns whether no notification is queued.
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the time at which the next notification can be sent, or [`Time::NEVER`] if none is
    /// queued.
    pub(super) fn next_timeout(&self, config: &ReplicaConfig) -> Time {
        if self.pending.is_empty() {
            return Time::NEVER;
        }
        self.due.max(self.next_batch_time(config))
    }

    /// Returns the earliest time for the next batch of notifications. The interval between batches
    /// grows as the send budget is depleted.
    fn next_batch_time(&self, config: &ReplicaConfig) -> Time {
        let Some(last) = self.last_flush else {
            return self.held_until;
        };
        let missing = 10_u32.saturating_sub(self.spare.fill_tenths_for_pop_size(self.peers));
        let spacing = if self.is_in_mass_mode() {
            config.mass_spacing + config.mass_spacing / 4 * missing
        } else {
            config.notify_spacing * (1 + 2 * missing)
        };
        (last + spacing).max(self.held_until)
    }

    /// Returns whether to notify random peers instead of the broadcast trees, because many logs are
    /// changing or the send budget is low.
    fn is_in_mass_mode(&self) -> bool {
        self.in_rounds
            || self.activity > limits::TREE_HEADS
            || self.spare.fill_tenths_for_pop_size(self.peers) < TREE_TENTHS
    }

    fn decayed_activity(&self, now: Time, config: &ReplicaConfig) -> usize {
        let Some(last) = self.last_flush else {
            return 0;
        };
        let halvings = now.since(last).as_micros() / config.mass_spacing.as_micros().max(1);
        let halvings = u32::try_from(halvings).unwrap_or(u32::MAX);
        self.activity.checked_shr(halvings).unwrap_or(0)
    }

    /// Appends the notifications that are due to `out`, if the pacing and the send budget allow it.
    pub(super) fn send_due_notifications(
        &mut self,
        now: Time,
        config: &ReplicaConfig,
        store: &mut Store,
        peers: &[Peer],
        rng: &mut Rng,
        out: &mut Vec<ReplicaOutput>,
    ) {
        if now < self.next_batch_time(config).max(self.due) {
            return;
        }
        if !self.spare.allows(Class::News) {
            self.held_until = now + config.mass_spacing;
            return;
        }
        let due = self.take_due_notifications(now, config);
        if due.is_empty() {
            return;
        }
        let fresh = due
            .iter()
            .filter(|(_, notification)| notification.round == 0)
            .count();
        // A small POP has few logs, so frequent changes must not count as a mass event.
        let most = if peers.len() < limits::TREE_HEADS {
            limits::TREE_HEADS
        } else {
            usize::MAX
        };
        self.activity = (self.decayed_activity(now, config) + fresh).min(most);
        self.last_flush = Some(now);
        if peers.is_empty() {
            return;
        }
        let me = store.local_actor();
        let heads = due.iter().filter_map(|&(actor, notification)| {
            let (seq, _) = store.log_seq_and_digest(actor)?;
            Some((Head { actor, seq }, notification))
        });
        let mut by_peer = if self.is_in_mass_mode() {
            let class = if fresh > 0 { Class::News } else { Class::Echo };
            let peer_count = if self.in_rounds {
                1
            } else {
                limits::MASS_PEERS
            };
            route_to_random_peers(heads, class, peer_count, peers, rng)
        } else {
            route_along_broadcast_trees(heads, me.node, peers, rng)
        };
        // Notify superseded owners directly, because they keep probing until they get the update.
        if let Some((seq, _)) = store.log_seq_and_digest(me) {
            for node in store.take_superseded_nodes() {
                let peer = peers.binary_search_by_key(&node, |peer| peer.actor.node);
                let Ok(peer) = peer else { continue };
                let pending = by_peer.entry(peer).or_default();
                pending.class = pending.class.max(Class::News);
                if pending.heads.iter().all(|head| head.actor != me) {
                    pending.heads.push(Head { actor: me, seq });
                }
            }
        }
        for (peer, PeerBatch { class, hops, heads }) in by_peer {
            for heads in heads.chunks(limits::heads_per_notify(config.datagram_bytes)) {
                out.push(ReplicaOutput::Send {
                    class,
                    to: peers[peer].addr,
                    body: Replica::Notify {
                        heads: heads.to_vec(),
                        hops: hops + 1,
                    },
                });
            }
        }
    }

    /// Returns the notifications that are due. Reschedules each one for its next repeat, or removes
    /// it after the last.
    fn take_due_notifications(
        &mut self,
        now: Time,
        config: &ReplicaConfig,
    ) -> Vec<(Actor, PendingNotification)> {
        let due: Vec<(Actor, PendingNotification)> = self
            .pending
            .iter()
            .filter(|(_, notification)| notification.due <= now)
            .map(|(&actor, &notification)| (actor, notification))
            .collect();
        let rounds = match (self.in_rounds, self.is_in_mass_mode()) {
            (true, _) => 1,
            (false, true) => MASS_ROUNDS,
            (false, false) => ROUNDS,
        };
        for &(actor, notification) in &due {
            if notification.round + 1 < rounds {
                let next = PendingNotification {
                    round: notification.round + 1,
                    due: now + config.echo_spacing,
                    ..notification
                };
                self.pending.insert(actor, next);
            } else {
                self.pending.remove(&actor);
            }
        }
        let dues = self.pending.values().map(|notification| notification.due);
        self.due = dues.min().unwrap_or(Time::NEVER);
        due
    }
}

/// Addresses all `heads` to each of up to `peer_count` random peers. The result is keyed by index
/// into `peers`.
fn route_to_random_peers(
    heads: impl Iterator<Item = (Head, PendingNotification)>,
    class: Class,
    peer_count: usize,
    peers: &[Peer],
    rng: &mut Rng,
) -> BTreeMap<usize, PeerBatch> {
    let (heads, hops) = heads.fold(
        (Vec::new(), 0),
        |(mut heads, hops), (head, notification)| {
            heads.push(head);
            (heads, notification.hops.max(hops))
        },
    );
    let mut by_peer = BTreeMap::new();
    for _ in 0..peer_count {
        let peer = rng.random_below(peers.len());
        let heads = heads.clone();
        by_peer.insert(peer, PeerBatch { class, hops, heads });
    }
    by_peer
}

/// Addresses each head to this node's children in its author's broadcast tree, or to one random
/// peer if it is a repeat. The result is keyed by index into `peers`.
fn route_along_broadcast_trees(
    heads: impl Iterator<Item = (Head, PendingNotification)>,
    me: NodeId,
    peers: &[Peer],
    rng: &mut Rng,
) -> BTreeMap<usize, PeerBatch> {
    let mut by_peer: BTreeMap<usize, PeerBatch> = BTreeMap::new();
    for (head, notification) in heads {
        let mut tell = |peer: usize, class: Class| {
            let pending = by_peer.entry(peer).or_default();
            pending.class = pending.class.max(class);
            pending.hops = pending.hops.max(notification.hops);
            if pending.heads.last() != Some(&head) {
                pending.heads.push(head);
            }
        };
        if notification.round == 0 {
            for child in broadcast_tree_children(me, head.actor.node, peers) {
                tell(child, Class::News);
            }
        } else {
            tell(rng.random_below(peers.len()), Class::Echo);
        }
    }
    by_peer
}

/// Returns the indices into `peers` of the children of `me` in the broadcast tree rooted at
/// `author`. The tree is laid over a ring of all members in node ID order, starting at `author`.
pub(crate) fn broadcast_tree_children(
    me: NodeId,
    author: NodeId,
    peers: &[Peer],
) -> impl Iterator<Item = usize> + '_ {
    let ring = peers.len() + 1;
    // `peers` is sorted and excludes this node. A member's ring position is the number of peers
    // with a lower ID, plus one if it comes after this node.
    let my_place = peers.partition_point(|peer| peer.actor.node < me);
    let below = peers.partition_point(|peer| peer.actor.node < author);
    let root = if author > me { below + 1 } else { below };
    let at = (my_place + ring - root % ring) % ring;
    (1..=limits::TREE_WIDTH)
        .map(move |child| at * limits::TREE_WIDTH + child)
        .take_while(move |&child| child < ring)
        .filter_map(move |child| {
            let place = (root + child) % ring;
            match place.cmp(&my_place) {
                core::cmp::Ordering::Less => Some(place),
                core::cmp::Ordering::Equal => None,
                core::cmp::Ordering::Greater => Some(place - 1),
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::tests::test_peer;

    #[test]
    fn broadcast_tree_reaches_every_member_exactly_once() {
        for n in [2_u64, 3, 5, 24, 168] {
            for author in [1, n / 2 + 1, n] {
                let mut seen = vec![0; n as usize + 1];
                let mut queue = vec![author];
                seen[author as usize] = 1;
                while let Some(me) = queue.pop() {
                    let peers: Vec<Peer> =
                        (1..=n).filter(|&node| node != me).map(test_peer).collect();
                    for child in broadcast_tree_children(NodeId(me), NodeId(author), &peers) {
                        let child = peers[child].actor.node.0;
                        seen[child as usize] += 1;
                        queue.push(child);
                    }
                }
                assert!(seen[1..].iter().all(|&times| times == 1), "{n} {author}");
            }
        }
    }
}
