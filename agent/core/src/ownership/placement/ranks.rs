//! Maintains the ranking of the members for each check as members join and leave.
//!
//! The top few ranks of every check are cached. A join costs one score per check. A departure costs
//! a scan of the cached ranks, and a full ranking only where too few remain. Callers pass a
//! predicate to exclude members that lack a check or have declined it.

use watchfire_wire::{CheckId, NodeId};

use super::hrw;
use crate::compact;
use crate::limits::RANKS;
use crate::node_map::NodeMap;
pub use crate::ownership::checks::CheckIx;
use crate::prefetch::prefetch;

/// The rendezvous hashing order of the eligible members for each configured check.
#[derive(Clone, Debug, Default)]
pub struct Ranks {
    /// The ranked nodes. An index is not reused while the cached ranks of a check refer to it.
    nodes: Vec<Node>,
    /// The index in `nodes` of each eligible node.
    node_indices: NodeMap<u16>,
    /// The sum of the capacities of all eligible nodes.
    capacities: u64,
    free: Vec<u16>,
    checks: Vec<TopRanks>,
    ids: Vec<CheckId>,
}

#[derive(Clone, Copy, Debug)]
struct Node {
    id: NodeId,
    /// The node's weight, or 0 if the entry is free or the node is not eligible.
    capacity: u16,
}

impl Node {
    /// Returns the value by which this node is ranked for `check`.
    fn sort_key(self, check: CheckId) -> (u64, NodeId) {
        (hrw::score(self.id, self.capacity, check), self.id)
    }
}

/// The cached highest-ranked nodes for one check, best first. Scores are recomputed when needed.
#[derive(Clone, Copy, Debug)]
struct TopRanks {
    nodes: [u16; RANKS],
    len: u8,
    used: bool,
}

const UNUSED: TopRanks = TopRanks {
    nodes: [0; RANKS],
    len: 0,
    used: false,
};

impl Ranks {
    /// Adds `check` at the free index `ix`, and ranks the eligible nodes for it.
    pub fn insert(&mut self, ix: CheckIx, check: CheckId) {
        let at = ix as usize;
        compact::extend_to_len(&mut self.checks, at + 1, UNUSED);
        compact::extend_to_len(&mut self.ids, at + 1, check);
        self.ids[at] = check;
        self.checks[at] = TopRanks {
            used: true,
            ..UNUSED
        };
        self.recompute_top_ranks(at);
    }

    /// Removes the check at `ix`.
    pub(crate) fn remove(&mut self, ix: CheckIx) {
        self.checks[ix as usize] = UNUSED;
    }

    /// Sets the capacities in `changes` in one pass. Capacity 0 makes a node ineligible. Calls
    /// `moved` with each check whose top ranks have changed, and with its first-ranked node.
    pub fn update_capacities(
        &mut self,
        changes: &[(NodeId, u16)],
        mut moved: impl FnMut(CheckIx, Option<NodeId>),
    ) {
        let mut gone = Vec::new();
        let mut come = Vec::new();
        for &(id, capacity) in changes {
            let known = self.node_index_of(id);
            let before = known.map_or(0, |at| self.nodes[usize::from(at)].capacity);
            if before == capacity {
                continue;
            }
            if let Some(at) = known {
                self.nodes[usize::from(at)].capacity = 0;
                gone.push(at);
                if capacity == 0 {
                    self.node_indices.remove(id);
                }
            }
            if capacity > 0 {
                let at = known.unwrap_or_else(|| self.allocate_node_index(id));
                come.push((at, Node { id, capacity }));
            }
        }
        if gone.is_empty() && come.is_empty() {
            return;
        }
        // Store all new capacities first, because a full ranking of a check must see all of them.
        for &(at, node) in &come {
            self.nodes[usize::from(at)] = node;
        }
        self.capacities = self.nodes.iter().map(|it| u64::from(it.capacity)).sum();
        // A departure changes the top ranks of few checks, and this test skips the others quickly.
        let is_unaffected = |top: &TopRanks| {
            come.is_empty()
                && usize::from(top.len) >= MIN_CACHED_RANKS
                && !gone.iter().any(|node| top.nodes.contains(node))
        };
        for at in 0..self.checks.len() {
            let top = &self.checks[at];
            if top.used && !is_unaffected(top) && self.update_top_ranks(at, &gone, &come) {
                moved(to_check_index(at), self.cached_nodes(at).next());
            }
        }
        let freed = gone.into_iter();
        self.free
            .extend(freed.filter(|&at| self.nodes[usize::from(at)].capacity == 0));
    }

    /// Loads the cached ranks at `indices` into the CPU cache.
    pub(crate) fn prefetch(&self, indices: &[CheckIx]) {
        prefetch(indices, |&ix| self.checks[ix as usize].nodes);
    }

    /// Returns the number of eligible nodes.
    #[must_use]
    pub(crate) fn eligible_count(&self) -> usize {
        self.node_indices.len()
    }

    /// Returns whether the node `id` takes part in the ranking.
    #[must_use]
    pub(crate) fn is_eligible(&self, id: NodeId) -> bool {
        self.capacity(id) > 0
    }

    /// Returns the score of the node `id` for `check`, or 0 if the node is not eligible.
    #[must_use]
    pub(crate) fn score(&self, id: NodeId, check: CheckId) -> u64 {
        hrw::score(id, self.capacity(id), check)
    }

    /// Returns whether `first` ranks above `second` for `check`.
    #[must_use]
    pub(crate) fn outranks(&self, first: NodeId, second: NodeId, check: CheckId) -> bool {
        (self.score(first, check), first) > (self.score(second, check), second)
    }

    /// Returns whether the node `id` is among the cached top ranks of the check at `ix`.
    #[must_use]
    pub(crate) fn is_in_top_ranks(&self, ix: CheckIx, id: NodeId) -> bool {
        let top = &self.checks[ix as usize];
        let node_index = self.node_index_of(id);
        node_index.is_some_and(|node_index| top.nodes[..usize::from(top.len)].contains(&node_index))
    }

    /// Calls `pred` on the eligible nodes in rank order, and returns the first that it accepts.
    #[must_use]
    pub fn find_first(&self, ix: CheckIx, mut pred: impl FnMut(NodeId) -> bool) -> Option<NodeId> {
        if let Some(id) = self.cached_nodes(ix as usize).find(|&id| pred(id)) {
            return Some(id);
        }
        let cached = usize::from(self.checks[ix as usize].len);
        if cached < self.eligible_count().min(RANKS) || cached == RANKS {
            return self
                .ranked_nodes(ix)
                .into_iter()
                .skip(cached)
                .find(|&id| pred(id));
        }
        None
    }

    /// Returns the highest-ranked eligible node that satisfies `holds`, without sorting the nodes.
    #[must_use]
    pub(crate) fn highest_ranked(
        &self,
        ix: CheckIx,
        holds: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let top = &self.checks[ix as usize];
        let first = self.cached_nodes(ix as usize).find(|&id| holds(id));
        if first.is_some() || usize::from(top.len) == self.eligible_count() {
            return first;
        }
        let check = self.ids[ix as usize];
        self.nodes
            .iter()
            .filter(|node| node.capacity > 0 && holds(node.id))
            .max_by_key(|node| node.sort_key(check))
            .map(|node| node.id)
    }

    /// Counts the eligible nodes that rank above `id` and satisfy `holds`, up to `most`.
    #[must_use]
    pub(crate) fn count_ranked_above(
        &self,
        ix: CheckIx,
        id: NodeId,
        most: usize,
        holds: impl Fn(NodeId) -> bool,
    ) -> usize {
        let mut count = 0;
        for other in self.cached_nodes(ix as usize) {
            if other == id || count == most {
                return count;
            }
            count += usize::from(holds(other));
        }
        if count >= most {
            return most;
        }
        let check = self.ids[ix as usize];
        let mine = (self.score(id, check), id);
        self.nodes
            .iter()
            .filter(|node| node.capacity > 0 && node.id != id)
            .filter(|node| node.sort_key(check) > mine)
            .filter(|node| holds(node.id))
            .take(most)
            .count()
    }

    /// Returns all eligible nodes in rank order. This scores every node, so call it rarely.
    #[must_use]
    pub(crate) fn ranked_nodes(&self, ix: CheckIx) -> Vec<NodeId> {
        let check = self.ids[ix as usize];
        let mut order: Vec<(u64, NodeId)> = self
            .nodes
            .iter()
            .filter(|node| node.capacity > 0)
            .map(|node| node.sort_key(check))
            .collect();
        order.sort_unstable_by(|a, b| b.cmp(a));
        order.into_iter().map(|(_, id)| id).collect()
    }

    /// Iterates over the cached top ranks of the check at `at`, best first.
    fn cached_nodes(&self, at: usize) -> impl Iterator<Item = NodeId> {
        let top = &self.checks[at];
        let cached = top.nodes[..usize::from(top.len)].iter();
        cached.map(|&node| self.nodes[usize::from(node)].id)
    }

    fn capacity(&self, id: NodeId) -> u16 {
        self.node_index_of(id)
            .map_or(0, |at| self.nodes[usize::from(at)].capacity)
    }

    fn node_index_of(&self, id: NodeId) -> Option<u16> {
        self.node_indices.get(id).copied()
    }

    fn allocate_node_index(&mut self, id: NodeId) -> u16 {
        let node = Node { id, capacity: 0 };
        let at = if let Some(at) = self.free.pop() {
            self.nodes[usize::from(at)] = node;
            at
        } else {
            self.nodes.push(node);
            u16::try_from(self.nodes.len() - 1).expect("the limit on members is below 2^16")
        };
        self.node_indices.insert(id, at);
        at
    }

    /// Removes the nodes `gone` from the cached ranks of the check at `at`, and inserts the nodes
    /// `come`. Returns `true` if the cached ranks changed.
    fn update_top_ranks(&mut self, at: usize, gone: &[u16], come: &[(u16, Node)]) -> bool {
        let mut moved = false;
        let top = &mut self.checks[at];
        for &node in gone {
            let len = usize::from(top.len);
            let Some(rank) = top.nodes[..len].iter().position(|&n| n == node) else {
                continue;
            };
            top.nodes.copy_within(rank + 1..len, rank);
            top.len -= 1;
            moved = true;
        }
        let others = self.node_indices.len() - come.len();
        if usize::from(top.len) < others.min(MIN_CACHED_RANKS) || come.len() > others.max(2 * RANKS)
        {
            self.recompute_top_ranks(at);
            return true;
        }
        if come.is_empty() {
            return moved;
        }
        // If the cache is full, a node must reach the score of the last entry to get in.
        let last = (usize::from(top.len) == RANKS).then_some(top.nodes[RANKS - 1]);
        let check = self.ids[at];
        let least = last.map_or(0, |last| self.nodes[usize::from(last)].sort_key(check).0);
        for (so_far, &(node_index, node)) in come.iter().enumerate() {
            if let Some(score) = hrw::score_at_least(least, node.id, node.capacity, check) {
                moved |= self.insert_into_top_ranks(at, node_index, score, others + so_far);
            }
        }
        moved
    }

    /// Inserts `node` into a check's cached ranks if it belongs there, and returns whether it did.
    /// `others` is the number of nodes that were ranked before this one.
    fn insert_into_top_ranks(&mut self, at: usize, node: u16, score: u64, others: usize) -> bool {
        let key = (score, self.nodes[usize::from(node)].id);
        let (mut top, check) = (self.checks[at], self.ids[at]);
        let len = usize::from(top.len);
        let is_above = |&other: &u16| self.nodes[usize::from(other)].sort_key(check) > key;
        let last_above = top.nodes[..len].iter().rposition(is_above);
        let rank = last_above.map_or(0, |above| above + 1);
        // If uncached nodes follow the last cached one, the new node's rank among them is unknown.
        if len > 0 && rank == len && (len == RANKS || len < others) {
            return false;
        }
        let end = (len + 1).min(RANKS);
        top.nodes.copy_within(rank..end - 1, rank + 1);
        top.nodes[rank] = node;
        top.len = u8::try_from(end).expect("RANKS is small");
        self.checks[at] = top;
        true
    }

    fn recompute_top_ranks(&mut self, at: usize) {
        // Only the few nodes that reach the estimated threshold cost a logarithm and a division.
        let guess = hrw::estimate_score_threshold(2 * RANKS as u64, self.capacities);
        let mut top = self.compute_top_ranks(guess, self.ids[at]);
        if usize::from(top.len) < RANKS.min(self.eligible_count()) {
            top = self.compute_top_ranks(0, self.ids[at]);
        }
        self.checks[at] = top;
    }

    /// Returns the top ranks for `check` among the nodes whose score is at least `least`.
    fn compute_top_ranks(&self, mut least: u64, check: CheckId) -> TopRanks {
        let mut top = TopRanks {
            used: true,
            ..UNUSED
        };
        let mut scores = [0; RANKS];
        for (node_index, node) in self.nodes.iter().enumerate() {
            if node.capacity == 0 {
                continue;
            }
            let Some(score) = hrw::score_at_least(least, node.id, node.capacity, check) else {
                continue;
            };
            let len = usize::from(top.len);
            let key = (score, node.id);
            let above = |rank: &usize| {
                let other: u16 = top.nodes[*rank];
                key > (scores[*rank], self.nodes[usize::from(other)].id)
            };
            let rank = (0..len).find(above).unwrap_or(len);
            if rank == RANKS {
                continue;
            }
            let end = (len + 1).min(RANKS);
            top.nodes.copy_within(rank..end - 1, rank + 1);
            scores.copy_within(rank..end - 1, rank + 1);
            top.nodes[rank] =
                u16::try_from(node_index).expect("the limit on members is below 2^16");
            scores[rank] = score;
            top.len = u8::try_from(end).expect("RANKS is small");
            least = least.max(scores[RANKS - 1]);
        }
        top
    }
}

/// The number of cached ranks below which a check is ranked again from scratch.
const MIN_CACHED_RANKS: usize = 2;

fn to_check_index(at: usize) -> CheckIx {
    CheckIx::try_from(at).expect("the limit on checks is below 2^32")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn cached_ranks_equal_a_full_ranking_after_any_change() {
        let mut rng = Rng::from_seed([3; 32]);
        let mut ranks = Ranks::default();
        let checks: Vec<CheckId> = (0..200_u32)
            .map(|n| CheckId::from_canonical_bytes(&n.to_le_bytes()))
            .collect();
        for (at, &check) in checks.iter().enumerate() {
            ranks.insert(to_check_index(at), check);
        }
        for _ in 0..600 {
            let node = NodeId(rng.random_below(24) as u64);
            let capacity = if rng.random_below(3) == 0 {
                0
            } else {
                100 + 50 * u16::try_from(rng.random_below(3)).unwrap()
            };
            let before: Vec<Option<NodeId>> = (0..checks.len())
                .map(|at| ranks.find_first(to_check_index(at), |_| true))
                .collect();
            let mut moved = Vec::new();
            let other = (NodeId(rng.random_below(24) as u64), 100);
            let changes = [(node, capacity), other];
            let alone = usize::from(other.0 != node && rng.random_below(2) == 0);
            ranks.update_capacities(&changes[..=alone], |ix, first| moved.push((ix, first)));
            for (at, &first_before) in before.iter().enumerate() {
                let ix = to_check_index(at);
                let order = ranks.ranked_nodes(ix);
                let first = ranks.find_first(ix, |_| true);
                assert_eq!(first, order.first().copied());
                if first != first_before {
                    assert!(moved.contains(&(ix, first)));
                }
                for (rank, &id) in order.iter().enumerate() {
                    assert_eq!(ranks.count_ranked_above(ix, id, 24, |_| true), rank);
                    let even = |node: NodeId| node.0.is_multiple_of(2);
                    let above = order[..rank].iter().filter(|&&id| even(id)).count();
                    assert_eq!(ranks.count_ranked_above(ix, id, 3, even), above.min(3));
                }
                let skip = order.first().copied();
                assert_eq!(
                    ranks.find_first(ix, |id| Some(id) != skip),
                    order.get(1).copied()
                );
                let odd = |node: NodeId| node.0 % 2 == 1;
                let best = order.iter().copied().find(|&id| odd(id));
                assert_eq!(ranks.highest_ranked(ix, odd), best);
            }
        }
    }
}
