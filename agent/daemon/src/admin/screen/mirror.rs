//! Keeps a versioned copy of the table, so that a client receives only the origins that changed
//! since the version that it last saw.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use watchfire_table::{Entry, TableVerdict};

use crate::limits::{SCREEN_ORIGINS, SCREEN_REMOVED_ORIGINS};

/// A copy of the verdict table that records the version in which each entry last changed.
#[derive(Debug, Default)]
pub(super) struct TableMirror {
    /// The current version, which increases with each scan of the table that finds a change.
    pub(super) version: u64,
    /// The number of scans so far, used to detect rows that are missing from the latest scan.
    scan_count: u64,
    rows: HashMap<Arc<str>, Row>,
    /// The names of removed origins, each with the version that removed it, oldest first.
    removed: VecDeque<(u64, Arc<str>)>,
    /// The oldest version from which changes can be computed. A client with an older version
    /// receives a full snapshot.
    oldest_valid_version: u64,
    /// The number of origins in the table that are omitted because they exceed [`SCREEN_ORIGINS`].
    pub(super) omitted_count: usize,
    /// The names of the entries that belong to groups, which the table does not mark.
    groups: BTreeSet<Arc<str>>,
}

#[derive(Debug)]
struct Row {
    entry: Entry,
    /// The version in which this row last changed.
    changed_version: u64,
    /// The number of the last scan that found this origin in the table.
    last_scan: u64,
}

/// The rows that changed or were removed since a client's version of the mirror.
#[derive(Debug)]
pub(super) struct RowChanges<'a> {
    /// Whether `rows` contains all origins, so that the client must discard its previous state.
    pub(super) is_full_snapshot: bool,
    pub(super) rows: Vec<(&'a str, &'a Entry)>,
    pub(super) removed: Vec<&'a str>,
}

impl TableMirror {
    /// Updates the mirror to match `entries`, the table's current content. Increments the version
    /// if anything changed.
    pub(super) fn apply_scan(&mut self, mut entries: Vec<(Vec<u8>, Entry)>) {
        self.omitted_count = entries.len().saturating_sub(SCREEN_ORIGINS);
        if self.omitted_count > 0 {
            // Omit Up origins first, and sort by name so that each scan omits the same origins.
            entries.sort_unstable_by(|(a, x), (b, y)| {
                let is_up = |entry: &Entry| entry.verdict == TableVerdict::Up;
                (is_up(x), a).cmp(&(is_up(y), b))
            });
            entries.truncate(SCREEN_ORIGINS);
        }
        self.scan_count += 1;
        let (last_scan, changed_version) = (self.scan_count, self.version + 1);
        let mut has_changed = false;
        let count = entries.len();
        for (name, entry) in entries {
            let name = String::from_utf8_lossy(&name);
            match self.rows.get_mut(&*name) {
                Some(row) if row.entry == entry => row.last_scan = last_scan,
                known => {
                    has_changed = true;
                    let row = Row {
                        entry,
                        changed_version,
                        last_scan,
                    };
                    match known {
                        Some(known) => *known = row,
                        None => drop(self.rows.insert(name.into(), row)),
                    }
                }
            }
        }
        if self.rows.len() > count {
            has_changed = true;
            for (name, _) in self.rows.extract_if(|_, row| row.last_scan < last_scan) {
                self.removed.push_back((changed_version, name));
            }
        }
        let excess = self.removed.len().saturating_sub(SCREEN_REMOVED_ORIGINS);
        for (version, _) in self.removed.drain(..excess) {
            self.oldest_valid_version = version;
        }
        if has_changed {
            self.version = changed_version;
        }
    }

    /// Replaces the names of the groups. A row that becomes or ceases to be a group counts as changed,
    /// so that clients receive it again.
    pub(super) fn set_groups(&mut self, groups: BTreeSet<Arc<str>>) {
        let changed_version = self.version + 1;
        for name in self.groups.symmetric_difference(&groups) {
            if let Some(row) = self.rows.get_mut(name) {
                row.changed_version = changed_version;
                self.version = changed_version;
            }
        }
        self.groups = groups;
    }

    /// Returns the names of those `rows` that belong to groups.
    pub(super) fn find_groups(&self, rows: &[(&str, &Entry)]) -> Vec<String> {
        let names = rows.iter().map(|(name, _)| *name);
        let groups = names.filter(|name| self.groups.contains(*name));
        groups.map(str::to_owned).collect()
    }

    /// Frees all rows and invalidates all earlier versions, so that every client next receives a
    /// full snapshot.
    pub(super) fn clear(&mut self) {
        *self = Self {
            version: self.version + 1,
            oldest_valid_version: self.version + 1,
            scan_count: self.scan_count,
            ..Self::default()
        };
    }

    /// Returns the changes after `client_version`, or a full snapshot if that version is absent,
    /// too old or unknown.
    pub(super) fn changes_since(&self, client_version: Option<u64>) -> RowChanges<'_> {
        let valid = self.oldest_valid_version..=self.version;
        let client_version = client_version.filter(|version| valid.contains(version));
        let after = client_version.unwrap_or(0);
        let rows = self.rows.iter();
        let rows = rows.filter(|(_, row)| row.changed_version > after);
        // An origin that was removed and added again is not reported as removed.
        let removed = self.removed.iter().filter(|(version, name)| {
            client_version.is_some() && *version > after && !self.rows.contains_key(name)
        });
        RowChanges {
            is_full_snapshot: client_version.is_none(),
            rows: rows.map(|(name, row)| (&**name, &row.entry)).collect(),
            removed: removed.map(|(_, name)| &**name).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table_entries(names: &[(&str, TableVerdict)]) -> Vec<(Vec<u8>, Entry)> {
        let entry = |verdict| Entry {
            verdict,
            ..Entry::default()
        };
        names
            .iter()
            .map(|(name, verdict)| (name.as_bytes().to_vec(), entry(*verdict)))
            .collect()
    }

    fn sorted_names<'a>(changes: &RowChanges<'a>) -> Vec<&'a str> {
        let mut names: Vec<_> = changes.rows.iter().map(|(name, _)| *name).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn client_receives_only_changes_after_its_version() {
        use TableVerdict::{Down, Up};
        let mut mirror = TableMirror::default();
        mirror.apply_scan(table_entries(&[("a", Up), ("b", Up)]));
        let all = mirror.changes_since(None);
        assert!(all.is_full_snapshot && sorted_names(&all) == ["a", "b"]);
        let first = mirror.version;
        mirror.apply_scan(table_entries(&[("a", Up), ("b", Up)]));
        assert_eq!(
            mirror.version, first,
            "an identical scan changed the version"
        );
        mirror.apply_scan(table_entries(&[("a", Down), ("c", Up)]));
        let changes = mirror.changes_since(Some(first));
        assert!(
            !changes.is_full_snapshot
                && sorted_names(&changes) == ["a", "c"]
                && changes.removed == ["b"]
        );
        let second = mirror.version;
        mirror.apply_scan(table_entries(&[("a", Down), ("b", Up), ("c", Up)]));
        let changes = mirror.changes_since(Some(first));
        assert!(
            sorted_names(&changes) == ["a", "b", "c"] && changes.removed.is_empty(),
            "b was added again, so it is not reported as removed"
        );
        assert_eq!(sorted_names(&mirror.changes_since(Some(second))), ["b"]);
        assert!(
            mirror.changes_since(Some(99)).is_full_snapshot,
            "an unknown version requires a snapshot"
        );
    }

    #[test]
    fn removals_are_bounded_and_outdated_clients_get_a_snapshot() {
        let mut mirror = TableMirror::default();
        let many: Vec<String> = (0..SCREEN_REMOVED_ORIGINS + 1)
            .map(|n| format!("o{n}"))
            .collect();
        let many: Vec<_> = many.iter().map(|it| (&**it, TableVerdict::Up)).collect();
        mirror.apply_scan(table_entries(&many));
        let first = mirror.version;
        mirror.apply_scan(table_entries(&[("left", TableVerdict::Up)]));
        assert_eq!(mirror.removed.len(), SCREEN_REMOVED_ORIGINS);
        let all = mirror.changes_since(Some(first));
        assert!(all.is_full_snapshot && sorted_names(&all) == ["left"] && all.removed.is_empty());
        assert!(!mirror.changes_since(Some(mirror.version)).is_full_snapshot);
    }

    #[test]
    fn client_gets_a_snapshot_after_the_mirror_is_cleared() {
        let mut mirror = TableMirror::default();
        mirror.apply_scan(table_entries(&[
            ("a", TableVerdict::Up),
            ("b", TableVerdict::Up),
        ]));
        let before = mirror.version;
        mirror.clear();
        mirror.apply_scan(table_entries(&[("a", TableVerdict::Up)]));
        let all = mirror.changes_since(Some(before));
        assert!(all.is_full_snapshot && sorted_names(&all) == ["a"]);
    }

    #[test]
    fn up_origins_beyond_the_limit_are_omitted_and_counted() {
        let mut mirror = TableMirror::default();
        let many = (0..SCREEN_ORIGINS + 5).map(|n| {
            let verdict = match n % 100_000 {
                7 => TableVerdict::Down,
                _ => TableVerdict::Up,
            };
            let entry = Entry {
                verdict,
                ..Entry::default()
            };
            (format!("o{n:06}").into_bytes(), entry)
        });
        mirror.apply_scan(many.collect());
        assert_eq!(
            (mirror.rows.len(), mirror.omitted_count),
            (SCREEN_ORIGINS, 5)
        );
        assert!(mirror.rows.contains_key("o100007") && mirror.rows.contains_key("o000007"));
    }
}
