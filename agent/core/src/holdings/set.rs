//! The set of checks that are configured on this node, and its hash.
//!
//! The hash is a sum, so it can be updated incrementally and does not depend on the order of
//! changes. The leading bits of a check's ID prefix select its bucket. Two nodes compare the sums
//! of their buckets to find where their sets differ.

use std::collections::BTreeMap;

use watchfire_wire::CheckId;
use xxhash_rust::xxh3::xxh3_64;

use crate::limits::SET_BUCKETS;

/// The set of checks that are configured on this node, with an incrementally updated hash.
#[derive(Clone, Debug)]
pub(super) struct OwnSet {
    sums: [u64; SET_BUCKETS],
    /// Maps the first 8 bytes of each check ID to its last 8 bytes.
    by_prefix: BTreeMap<u64, [u8; 8]>,
    /// The number of checks that were added since the B-tree was last rebuilt.
    added: usize,
}

impl Default for OwnSet {
    fn default() -> Self {
        Self {
            sums: [0; SET_BUCKETS],
            by_prefix: BTreeMap::new(),
            added: 0,
        }
    }
}

impl OwnSet {
    /// Adds `check` to the set. Returns `false` if it was already present.
    pub(super) fn insert(&mut self, check: CheckId) -> bool {
        let suffix = *check.0.last_chunk().expect("8 of 16 bytes");
        let new = self.by_prefix.insert(check.prefix(), suffix).is_none();
        if new {
            let sum = &mut self.sums[bucket_index(check.prefix())];
            *sum = sum.wrapping_add(hash_check_id(check));
        }
        new
    }

    /// Removes `check` from the set. Returns `false` if it was not present.
    pub(super) fn remove(&mut self, check: CheckId) -> bool {
        let known = self.by_prefix.remove(&check.prefix()).is_some();
        if known {
            let sum = &mut self.sums[bucket_index(check.prefix())];
            *sum = sum.wrapping_sub(hash_check_id(check));
        }
        known
    }

    /// Rebuilds the B-tree compactly once the `added` checks amount to a quarter of the set.
    /// Insertions in random order leave a third of each tree node empty.
    pub(super) fn repack_after_bulk_insert(&mut self, added: usize) {
        self.added += added;
        if self.added > self.by_prefix.len() / 4 {
            self.added = 0;
            self.by_prefix = core::mem::take(&mut self.by_prefix).into_iter().collect();
        }
    }

    /// Returns the hash of the set, which is 0 if and only if the set is empty.
    pub(super) fn hash(&self) -> u64 {
        if self.by_prefix.is_empty() {
            return 0;
        }
        let sum = self
            .sums
            .iter()
            .fold(0_u64, |all, &sum| all.wrapping_add(sum));
        sum.max(1)
    }

    /// Returns the sum of the check hashes in each bucket.
    pub(super) const fn bucket_sums(&self) -> &[u64; SET_BUCKETS] {
        &self.sums
    }

    pub(super) fn contains(&self, prefix: u64) -> bool {
        self.by_prefix.contains_key(&prefix)
    }

    pub(super) fn find_by_prefix(&self, prefix: u64) -> Option<CheckId> {
        let halves = [prefix.to_le_bytes(), *self.by_prefix.get(&prefix)?];
        halves.as_flattened().try_into().ok().map(CheckId)
    }

    /// Iterates over the check ID prefixes from `from` to `last` inclusive, in ascending order.
    pub(super) fn prefixes_in_range(&self, from: u64, last: u64) -> impl Iterator<Item = u64> + '_ {
        self.by_prefix.range(from..=last).map(|(&prefix, _)| prefix)
    }
}

/// Returns the index of the bucket for the check ID `prefix`. Buckets cover consecutive ranges of
/// prefixes.
pub(super) const fn bucket_index(prefix: u64) -> usize {
    (prefix >> (u64::BITS - SET_BUCKETS.trailing_zeros())) as usize
}

/// Hashes the ID of `check` for use in a bucket's sum. The author of a check controls its ID, and
/// could otherwise construct sets with colliding sums.
fn hash_check_id(check: CheckId) -> u64 {
    xxh3_64(&check.0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check_id(n: u16) -> CheckId {
        CheckId::from_canonical_bytes(&n.to_le_bytes())
    }

    proptest! {
        #[test]
        fn hash_is_independent_of_the_order_of_changes(changes in prop::collection::vec((any::<bool>(), 0_u16..40), 0..200)) {
            let mut by_changes = OwnSet::default();
            let mut present = std::collections::BTreeSet::new();
            for (add, n) in changes {
                if add {
                    prop_assert_eq!(by_changes.insert(check_id(n)), present.insert(n));
                } else {
                    prop_assert_eq!(by_changes.remove(check_id(n)), present.remove(&n));
                }
            }
            let mut at_once = OwnSet::default();
            for &n in present.iter().rev() {
                at_once.insert(check_id(n));
            }
            for &n in &present {
                prop_assert_eq!(by_changes.find_by_prefix(check_id(n).prefix()), Some(check_id(n)));
            }
            prop_assert_eq!(by_changes.hash(), at_once.hash());
            prop_assert_eq!(by_changes.hash() == 0, present.is_empty());
            at_once.insert(check_id(40));
            prop_assert_ne!(by_changes.hash(), at_once.hash());
        }
    }
}
