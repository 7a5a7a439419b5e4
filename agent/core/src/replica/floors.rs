//! Tracks the actors whose logs are rejected: former agent instances whose logs were deleted, and
//! nodes that an operator removed from the POP.

use std::collections::{BTreeMap, BTreeSet};

use watchfire_wire::message::replica::{Cover, Floor};
use watchfire_wire::{Actor, NodeId};

/// The floor (the lowest epoch whose logs are still accepted) of each node that has one, and the
/// set of blocked nodes.
#[derive(Clone, Debug, Default)]
pub struct Floors {
    by_node: BTreeMap<NodeId, u64>,
    /// The nodes whose logs are rejected regardless of their epoch.
    blocked: BTreeSet<NodeId>,
}

impl Floors {
    /// Returns the number of nodes that have a floor (minimum accepted epoch).
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_node.len()
    }

    /// Returns whether no node has a floor (minimum accepted epoch).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    /// Returns the lowest epoch whose logs are accepted from `node`, or `None` if `node` has no
    /// floor.
    #[must_use]
    pub(crate) fn min_epoch(&self, node: NodeId) -> Option<u64> {
        self.by_node.get(&node).copied()
    }

    /// Returns whether the epoch of `actor` is below the minimum for its node, so that its log is
    /// rejected permanently.
    #[must_use]
    pub(crate) fn is_below_floor(&self, actor: Actor) -> bool {
        self.min_epoch(actor.node)
            .is_some_and(|floor| actor.epoch < floor)
    }

    /// Returns whether the logs of `node` are rejected because an operator removed it from the POP.
    #[must_use]
    pub(crate) fn is_blocked(&self, node: NodeId) -> bool {
        self.blocked.contains(&node)
    }

    /// Returns up to `at_most` floors of the nodes within `cover`, sorted by node ID.
    #[must_use]
    pub(crate) fn floors_in_range(&self, cover: Cover, at_most: usize) -> Vec<Floor> {
        if cover.first > cover.last {
            return Vec::new();
        }
        let floors = self.by_node.range(cover.first.node..=cover.last.node);
        let floors = floors.map(|(&node, &epoch)| Floor { node, epoch });
        floors.take(at_most).collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.by_node.iter().map(|(&node, &epoch)| (node, epoch))
    }

    /// Raises the floor of `node` to at least `epoch`, and returns the resulting floor.
    pub(super) fn raise_floor(&mut self, node: NodeId, epoch: u64) -> u64 {
        let floor = self.by_node.entry(node).or_insert(0);
        *floor = epoch.max(*floor);
        *floor
    }

    /// Removes the floor with the lowest epoch, which belongs to the node that has been inactive
    /// the longest.
    pub(crate) fn remove_lowest_floor(&mut self) {
        let floors = self.by_node.iter();
        let oldest = floors.min_by_key(|&(_, &epoch)| epoch);
        if let Some(node) = oldest.map(|(&node, _)| node) {
            self.by_node.remove(&node);
        }
    }

    pub(super) fn block_node(&mut self, node: NodeId) {
        self.by_node.remove(&node);
        self.blocked.insert(node);
    }

    pub(crate) fn unblock_node(&mut self, node: NodeId) {
        self.blocked.remove(&node);
    }
}
