//! The state of the batches that carry new slots down a broadcast tree to all members.
//!
//! In an idle POP, an author sends a batch at once. Each batch names a *collector*, to which
//! authors submit their deltas until it sends the next batch. An author submits its delta again if
//! that batch lacks it, and sends a batch itself if none arrives.
//!
//! A [slowdown](super::slowdown) replaces the named collector and that fallback with a schedule.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use watchfire_wire::message::batch::{BatchPacket, ChecksUpdate};
use watchfire_wire::message::replica::Head;
use watchfire_wire::{Actor, NodeId, Time};

use super::output::Peer;
use super::slowdown::Slowdown;
use crate::limits::{self, BATCH_MEMORY};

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
    pub(super) pending: BTreeMap<Actor, Update>,
    pub(super) digests: Vec<ChecksUpdate>,
    /// The heads of the recent batches, newest first, each with the time at which it expires.
    pub(super) recent: VecDeque<(Time, Head)>,
    /// The time until which this node expects batches to be lost, because it has missed one.
    pub(super) lossy_until: Time,
    /// The time of the last batch, and the collector that it named.
    pub(super) last: Option<(Time, NodeId)>,
    /// The times of the first datagrams of that batch and of the previous one.
    pub(super) current_at: Time,
    pub(super) previous_at: Time,
    /// The time of the first submission since that batch, and this node's wait for the next one.
    pub(super) submission: Option<(Time, Duration)>,
    /// The time at which `pending` must be handled next, and the earliest time that pacing allows.
    pub(super) due: Time,
    pub(super) paused_until: Time,
}

/// The slots of one log above the sequence number `above`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Update {
    pub(super) above: u64,
    /// The sequence number up to which the current collector has been sent the log.
    pub(super) submitted: u64,
    pub(super) submitted_at: Time,
    pub(super) expires: Time,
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
    pub(super) fn remember_head(&mut self, now: Time, head: Head) {
        (self.recent).retain(|(expires, old)| old.actor != head.actor && now < *expires);
        self.recent.truncate(limits::BATCH_HEADS - 1);
        self.recent.push_front((now + BATCH_MEMORY, head));
    }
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
    let own_position = peers.partition_point(|peer| peer.actor.node < me);
    let below = peers.partition_point(|peer| peer.actor.node < author);
    let root = if author > me { below + 1 } else { below };
    let at = (own_position + ring - root % ring) % ring;
    (1..=limits::TREE_WIDTH)
        .map(move |child| at * limits::TREE_WIDTH + child)
        .take_while(move |&child| child < ring)
        .filter_map(move |child| {
            let position = (root + child) % ring;
            match position.cmp(&own_position) {
                core::cmp::Ordering::Less => Some(position),
                core::cmp::Ordering::Equal => None,
                core::cmp::Ordering::Greater => Some(position - 1),
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::tests::test_peer;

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
