//! A sorted map that is keyed by node ID and optimized for cold caches.
//!
//! An agent is mostly idle, so the cost of a lookup is the number of cache lines that it touches.
//! Node IDs are hashes, so indexing by their first byte leaves one or two candidates, whereas a
//! tree reads about a dozen cache lines. If IDs were chosen to share their first byte, a lookup
//! falls back to a binary search.

use watchfire_wire::NodeId;

/// A map from node IDs to values, stored in sorted vectors. Insertion and removal take linear time.
#[derive(Clone, Debug)]
pub(crate) struct NodeMap<V> {
    /// For each byte value, the number of IDs with a lower first byte. The last entry is the total.
    bucket_starts: Box<[u32; 257]>,
    ids: Vec<NodeId>,
    values: Vec<V>,
}

impl<V> Default for NodeMap<V> {
    fn default() -> Self {
        Self {
            bucket_starts: Box::new([0; 257]),
            ids: Vec::new(),
            values: Vec::new(),
        }
    }
}

impl<V> NodeMap<V> {
    pub(crate) const fn len(&self) -> usize {
        self.ids.len()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&V> {
        Some(&self.values[self.position(node).ok()?])
    }

    /// Inserts `value` for `node`, and returns the previous value if there was one.
    pub(crate) fn insert(&mut self, node: NodeId, value: V) -> Option<V> {
        match self.position(node) {
            Ok(at) => Some(core::mem::replace(&mut self.values[at], value)),
            Err(at) => {
                self.later_bucket_starts_mut(node)
                    .for_each(|count| *count += 1);
                self.ids.insert(at, node);
                self.values.insert(at, value);
                None
            }
        }
    }

    pub(crate) fn remove(&mut self, node: NodeId) -> Option<V> {
        let at = self.position(node).ok()?;
        self.later_bucket_starts_mut(node)
            .for_each(|count| *count -= 1);
        self.ids.remove(at);
        Some(self.values.remove(at))
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        let gone = self.ids.iter().copied().filter(|&id| !keep(id));
        for id in gone.collect::<Vec<_>>() {
            self.remove(id);
        }
    }

    pub(crate) fn ids(&self) -> &[NodeId] {
        &self.ids
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.values.iter()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &V)> {
        self.ids.iter().copied().zip(&self.values)
    }

    /// Returns the index of `node` in [`ids`](Self::ids), or its insertion index as the error.
    pub(crate) fn position(&self, node: NodeId) -> Result<usize, usize> {
        let byte = first_byte(node);
        let (from, to) = (
            self.bucket_starts[byte] as usize,
            self.bucket_starts[byte + 1] as usize,
        );
        let found = self.ids[from..to].binary_search(&node);
        found.map(|at| from + at).map_err(|at| from + at)
    }

    fn later_bucket_starts_mut(&mut self, node: NodeId) -> impl Iterator<Item = &mut u32> {
        self.bucket_starts[first_byte(node) + 1..].iter_mut()
    }
}

const fn first_byte(node: NodeId) -> usize {
    (node.0 >> 56) as usize
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_a_btree_map_for_any_id_distribution(
            shift in prop_oneof![Just(0_u32), Just(56)],
            steps in prop::collection::vec((any::<u8>(), any::<Option<u8>>()), 0..400),
        ) {
            let (mut map, mut tree) = (NodeMap::default(), BTreeMap::new());
            for (id, value) in steps {
                let id = NodeId(u64::from(id) << shift);
                prop_assert_eq!(map.get(id), tree.get(&id));
                match value {
                    Some(value) => prop_assert_eq!(map.insert(id, value), tree.insert(id, value)),
                    None => prop_assert_eq!(map.remove(id), tree.remove(&id)),
                }
            }
            map.retain(|id| id.0 % 3 != 0);
            tree.retain(|id, _| id.0 % 3 != 0);
            prop_assert!(map.iter().eq(tree.iter().map(|(&id, value)| (id, value))));
        }
    }
}
