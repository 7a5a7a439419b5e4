//! Announces the updates that no [batch](super::batch) carries. A member pulls an announced update,
//! and then notifies its own children in the broadcast tree of the update's author.

use std::collections::BTreeMap;

use watchfire_wire::NodeId;
use watchfire_wire::message::replica::{Head, Replica};

use super::context::Ctx;
use super::output::{Peer, ReplicaOutput};
use crate::budget::Class;
use crate::limits;

impl Ctx<'_> {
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
                let (class, body) = (Class::News, Replica::Notify { heads, hops: 1 });
                self.counters.notifies += 1;
                self.out.push(ReplicaOutput::Send { class, to, body });
            }
        }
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
