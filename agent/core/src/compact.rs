//! Memory-efficient building blocks for tables that have one row per check.

use core::hash::Hash;
use std::collections::HashSet;
use std::sync::Arc;

use hashbrown::HashTable;
use watchfire_wire::CheckId;
use xxhash_rust::xxh3::xxh3_64;

/// Appends `row`. A full vector grows by an eighth instead of doubling.
pub fn push_with_small_growth<T>(rows: &mut Vec<T>, row: T) {
    if rows.len() == rows.capacity() {
        rows.reserve_exact(rows.len() / 8 + 4);
    }
    rows.push(row);
}

/// Appends copies of `row` until `rows` has at least `len` rows.
pub(crate) fn extend_to_len<T: Copy>(rows: &mut Vec<T>, len: usize, row: T) {
    while rows.len() < len {
        push_with_small_growth(rows, row);
    }
}

/// Maps check IDs to row numbers without storing the IDs. Each method takes `id_of`, which returns
/// the ID in a row.
#[derive(Clone, Debug, Default)]
pub struct CheckIndex(HashTable<u32>);

impl CheckIndex {
    /// Returns the number of indexed rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether no row is indexed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the row of `id`.
    #[inline]
    pub fn get(&self, id: CheckId, id_of: impl Fn(u32) -> CheckId) -> Option<u32> {
        self.0
            .find(hash_check_id(id), |&row| id_of(row) == id)
            .copied()
    }

    /// Adds `row`, whose ID must not be in the index yet.
    pub fn insert(&mut self, row: u32, id_of: impl Fn(u32) -> CheckId) {
        let hash_of = |row: &u32| hash_check_id(id_of(*row));
        self.0.insert_unique(hash_of(&row), row, hash_of);
    }

    /// Removes `row`, which has the ID `id`.
    pub fn remove(&mut self, id: CheckId, row: u32) {
        if let Ok(entry) = self.0.find_entry(hash_check_id(id), |&other| other == row) {
            entry.remove();
        }
    }

    /// Returns all indexed rows, in an order that depends only on the preceding calls.
    pub fn rows(&self) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().copied()
    }
}

/// Hashes the whole ID, because a tenant can choose the first bits of an ID by brute force.
#[inline]
fn hash_check_id(id: CheckId) -> u64 {
    xxh3_64(&id.0)
}

/// Deduplicates values that many rows have in common.
#[derive(Clone, Debug)]
pub struct Interner<T> {
    values: HashSet<Arc<T>>,
    /// The size of `values` at which the next insertion first drops the unreferenced values.
    sweep_at: usize,
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self {
            values: HashSet::new(),
            sweep_at: 0,
        }
    }
}

impl<T: Hash + Eq> Interner<T> {
    /// Returns the shared copy of `value`.
    pub fn intern(&mut self, value: T) -> Arc<T> {
        if let Some(shared) = self.values.get(&value) {
            return Arc::clone(shared);
        }
        if self.values.len() >= self.sweep_at {
            self.values.retain(|value| Arc::strong_count(value) > 1);
            self.sweep_at = 2 * self.values.len() + 1;
        }
        let shared = Arc::new(value);
        self.values.insert(Arc::clone(&shared));
        shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_finds_exactly_the_inserted_rows() {
        let id_of = |row: u32| CheckId::from_canonical_bytes(&row.to_le_bytes());
        let mut index = CheckIndex::default();
        (0..1_000).for_each(|row| index.insert(row, id_of));
        (0..500).for_each(|row| index.remove(id_of(row), row));
        for row in 0..1_500 {
            let expected = (500..1_000).contains(&row).then_some(row);
            assert_eq!(index.get(id_of(row), id_of), expected);
        }
    }

    #[test]
    fn the_interner_shares_used_values_and_drops_unused_ones() {
        let mut interner = Interner::default();
        let held = interner.intern(0);
        (1..1_000).for_each(|value| drop(interner.intern(value)));
        assert!(Arc::ptr_eq(&held, &interner.intern(0)));
        assert!(interner.values.len() <= 3);
    }
}
