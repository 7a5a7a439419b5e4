//! A map by node, in the order of ids.
//!
//! An agent sleeps most of the time and wakes with cold caches, so a lookup costs the cache
//! lines that it touches. Ids are hashes: their first byte leaves one or two to look at, where
//! a tree reads a dozen lines. Ids that were chosen to lie together cost a binary search.

use watchfire_wire::NodeId;

/// Values by node. To put one in or take one out moves those behind it.
#[derive(Clone, Debug)]
pub(crate) struct NodeMap<V> {
    /// How many ids have a first byte below each, and how many there are.
    below: Box<[u32; 257]>,
    ids: Vec<NodeId>,
    values: Vec<V>,
}

impl<V> Default for NodeMap<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V> NodeMap<V> {
    pub(crate) fn new() -> Self {
        Self {
            below: Box::new([0; 257]),
            ids: Vec::new(),
            values: Vec::new(),
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.ids.len()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&V> {
        Some(&self.values[self.position(node).ok()?])
    }

    /// Gives what was there before.
    pub(crate) fn insert(&mut self, node: NodeId, value: V) -> Option<V> {
        match self.position(node) {
            Ok(at) => Some(core::mem::replace(&mut self.values[at], value)),
            Err(at) => {
                self.counts_above(node).for_each(|count| *count += 1);
                self.ids.insert(at, node);
                self.values.insert(at, value);
                None
            }
        }
    }

    pub(crate) fn remove(&mut self, node: NodeId) -> Option<V> {
        let at = self.position(node).ok()?;
        self.counts_above(node).for_each(|count| *count -= 1);
        self.ids.remove(at);
        Some(self.values.remove(at))
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        let gone = self.ids.iter().copied().filter(|&id| !keeps(id));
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

    /// Where a node is among [the ids](Self::ids), or where it would be.
    pub(crate) fn position(&self, node: NodeId) -> Result<usize, usize> {
        let byte = first_byte(node);
        let (from, to) = (self.below[byte] as usize, self.below[byte + 1] as usize);
        let found = self.ids[from..to].binary_search(&node);
        found.map(|at| from + at).map_err(|at| from + at)
    }

    fn counts_above(&mut self, node: NodeId) -> impl Iterator<Item = &mut u32> {
        self.below[first_byte(node) + 1..].iter_mut()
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
        fn it_holds_what_a_tree_holds_however_ids_lie(
            shift in prop_oneof![Just(0_u32), Just(56)],
            steps in prop::collection::vec((any::<u8>(), any::<Option<u8>>()), 0..400),
        ) {
            let (mut map, mut tree) = (NodeMap::new(), BTreeMap::new());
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
