//! Stores the catalogue's records, and finds them by check ID and by origin name.
//!
//! Most origins have one check of their own. Such an origin needs no storage besides the record of
//! its check and an index entry.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use hashbrown::HashTable;
use watchfire_core::compact::{self, CheckIndex};
use watchfire_table::layout::hash_name;
use watchfire_wire::CheckId;

use super::check_record::CheckRecord;
use super::combine::OriginChecks;

#[derive(Debug, Default)]
pub(super) struct Records {
    rows: Vec<Option<CheckRecord>>,
    free: Vec<u32>,
    by_id: CheckIndex,
    /// An index into `rows`, keyed by the name of each record's first
    /// [origin](CheckRecord::single_check_origins).
    by_first_name: HashTable<u32>,
    name_hasher: NameHasher,
    /// The checks of each origin that is not indexed in `by_first_name`.
    other_names: HashMap<Arc<str>, OriginChecks>,
}

/// Hashes origin names like the table, with a secret seed.
#[derive(Debug)]
struct NameHasher(u64);

impl Default for NameHasher {
    fn default() -> Self {
        Self(RandomState::new().hash_one(()))
    }
}

impl NameHasher {
    fn hash(&self, name: &str) -> u64 {
        hash_name(self.0, name.as_bytes())
    }
}

impl Records {
    pub(super) fn check_count(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn origin_count(&self) -> usize {
        self.by_first_name.len() + self.other_names.len()
    }

    pub(super) fn get(&self, id: CheckId) -> Option<&CheckRecord> {
        Some(record_at(&self.rows, self.row_of(id)?))
    }

    pub(super) fn get_mut(&mut self, id: CheckId) -> Option<&mut CheckRecord> {
        let row = self.row_of(id)?;
        self.rows[row as usize].as_mut()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &CheckRecord> {
        self.rows.iter().flatten()
    }

    /// Returns all records, in an order that is unrelated to that of the configuration.
    pub(super) fn iter_by_hash(&self) -> impl Iterator<Item = &CheckRecord> {
        self.by_id.rows().map(|row| record_at(&self.rows, row))
    }

    pub(super) fn origin_names(&self) -> impl Iterator<Item = &Arc<str>> {
        let first = self.by_first_name.iter();
        let first = first.map(|&row| first_name(&self.rows, row));
        first.chain(self.other_names.keys())
    }

    pub(super) fn checks_of(&self, name: &str) -> Option<&OriginChecks> {
        let is_match = |&row: &u32| **first_name(&self.rows, row) == *name;
        let hash = self.name_hasher.hash(name);
        match self.by_first_name.find(hash, is_match) {
            Some(&row) => Some(&record_at(&self.rows, row).checks),
            None => self.other_names.get(name),
        }
    }

    /// Adds the record of a new check.
    pub(super) fn insert(&mut self, record: CheckRecord) {
        let row = self.free.pop().unwrap_or_else(|| {
            compact::push_with_small_growth(&mut self.rows, None);
            u32::try_from(self.rows.len() - 1).expect("the limit on checks is below 2^32")
        });
        self.rows[row as usize] = Some(record);
        self.by_id
            .insert(row, |row| record_at(&self.rows, row).id());
    }

    /// Removes the record of the check `id`, but does not remove the origins that refer to it.
    pub(super) fn remove(&mut self, id: CheckId) {
        let Some(row) = self.row_of(id) else { return };
        if let Some(name) = record_at(&self.rows, row).names.as_slice().first().cloned()
            && self.remove_from_name_index(&name)
        {
            self.other_names.insert(name, id.into());
        }
        self.by_id.remove(id, row);
        self.rows[row as usize] = None;
        self.free.push(row);
    }

    /// Adds the origin `name`, which must not exist yet.
    pub(super) fn insert_origin(&mut self, name: Arc<str>, checks: &OriginChecks) {
        match checks {
            OriginChecks::One(id) => {
                if let Some(row) = self.row_of(*id)
                    && let Some(record) = &mut self.rows[row as usize]
                {
                    record.names.push(Arc::clone(&name));
                    if record.single_check_origins().len() == 1 {
                        let hash = |&row: &u32| self.name_hasher.hash(first_name(&self.rows, row));
                        self.by_first_name.insert_unique(hash(&row), row, hash);
                        return;
                    }
                }
            }
            OriginChecks::Several(several) => {
                for id in &several.checks {
                    if let Some(record) = self.get_mut(*id) {
                        record.push_multi_check_origin(Arc::clone(&name));
                    }
                }
            }
        }
        self.other_names.insert(name, checks.clone());
    }

    pub(super) fn remove_origin(&mut self, name: &str) {
        let Some(checks) = self.checks_of(name).cloned() else {
            return;
        };
        if !self.remove_from_name_index(name) {
            self.other_names.remove(name);
        }
        for id in checks.ids() {
            match (self.get_mut(*id), &checks) {
                (None, _) => {}
                (Some(record), OriginChecks::One(_)) => record.names.remove(name),
                (Some(record), OriginChecks::Several(_)) => record.remove_multi_check_origin(name),
            }
        }
    }

    /// Removes `name` from the `by_first_name` index. Returns whether the index contained it.
    fn remove_from_name_index(&mut self, name: &str) -> bool {
        let hash = self.name_hasher.hash(name);
        let is_match = |&row: &u32| **first_name(&self.rows, row) == *name;
        let entry = self.by_first_name.find_entry(hash, is_match);
        entry.map(|entry| entry.remove().0).is_ok()
    }

    fn row_of(&self, id: CheckId) -> Option<u32> {
        self.by_id.get(id, |row| record_at(&self.rows, row).id())
    }
}

fn record_at(rows: &[Option<CheckRecord>], row: u32) -> &CheckRecord {
    rows[row as usize].as_ref().expect("indexed rows are used")
}

fn first_name(rows: &[Option<CheckRecord>], row: u32) -> &Arc<str> {
    &record_at(rows, row).single_check_origins()[0]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use watchfire_core::rng::Rng;
    use watchfire_probe_core::CheckDraft;

    use super::*;
    use crate::{Combine, CombinedChecks};

    #[test]
    fn lookups_match_a_plain_map_after_any_changes() {
        let spec = CheckDraft::tcp(([192, 0, 2, 1], 80).into()).build();
        let spec = Arc::new(spec.unwrap());
        let id = |number: usize| CheckId::from_canonical_bytes(&number.to_le_bytes());
        let mut rng = Rng::from_seed([1; 32]);
        let (mut records, mut expected) = (Records::default(), BTreeMap::new());
        for _ in 0..20_000 {
            let (check, name) = (rng.random_below(8), rng.random_below(16).to_string());
            let checks = match rng.random_below(8) {
                0 => {
                    records.remove(id(check));
                    continue;
                }
                1 | 2 if records.get(id(check)).is_none() => {
                    records.insert(CheckRecord::new(id(check), Arc::clone(&spec).into()));
                    continue;
                }
                3 => None,
                4 => Some(OriginChecks::Several(Arc::new(CombinedChecks {
                    combine: Combine::All,
                    checks: [id(check), id(check + 1)].into(),
                    check_names: ["a".into(), "b".into()].into(),
                }))),
                _ => Some(id(check).into()),
            };
            records.remove_origin(&name);
            expected.remove(&name);
            if let Some(checks) = checks {
                records.insert_origin(name.clone().into(), &checks);
                expected.insert(name, checks);
            }
            let entry =
                |name: &Arc<str>| Some((name.to_string(), records.checks_of(name)?.clone()));
            let actual: Option<BTreeMap<_, _>> = records.origin_names().map(entry).collect();
            assert_eq!(actual.as_ref(), Some(&expected));
            assert_eq!(records.origin_count(), expected.len());
            for record in records.iter() {
                for name in record
                    .single_check_origins()
                    .iter()
                    .chain(record.multi_check_origins())
                {
                    assert!(expected[&**name].ids().contains(&record.id()));
                }
            }
        }
    }

    #[test]
    fn a_row_stays_small() {
        assert!(size_of::<Option<CheckRecord>>() <= 112);
    }
}
