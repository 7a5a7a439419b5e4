//! Finds the files that a change can affect, without examining the others.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::scope::Scope;
use super::stored::StoredOrigins;

/// The number of keys above which a file is always examined instead of indexed. Such a file's keys
/// are contiguous, so scanning them costs less than updating the index.
const INDEXED_KEYS_MAX: usize = 512;

/// An index of the active origins files by the keys of their origins.
#[derive(Debug, Default)]
pub struct FileIndex {
    files: Vec<Option<Arc<StoredOrigins>>>,
    unused: Vec<u32>,
    /// Each key with the position of a file that has it. Key 0 lists the files that are not indexed.
    by_key: BTreeSet<(u32, u32)>,
    entries: usize,
    hosts: usize,
}

impl FileIndex {
    /// Replaces `old`, which this index must contain, with `new`.
    pub fn replace(&mut self, old: Option<&Arc<StoredOrigins>>, new: Option<&Arc<StoredOrigins>>) {
        if old.map(Arc::as_ptr) == new.map(Arc::as_ptr) {
            return;
        }
        if let Some(old) = old {
            let keys = index_keys(old);
            let is_old = |(_, file): &(_, &Arc<_>)| Arc::ptr_eq(file, old);
            let found = self.files_with(keys[0]).find(is_old);
            let (position, _) = found.expect("the index contains the old file");
            keys.iter()
                .for_each(|&key| _ = self.by_key.remove(&(key, position)));
            self.files[position as usize] = None;
            self.unused.push(position);
            self.entries -= old.size.entries;
            self.hosts -= old.size.hosts;
        }
        if let Some(new) = new {
            let position = self.unused.pop().unwrap_or_else(|| {
                self.files.push(None);
                self.files.len() as u32 - 1
            });
            self.by_key
                .extend(index_keys(new).into_iter().map(|key| (key, position)));
            self.files[position as usize] = Some(Arc::clone(new));
            self.entries += new.size.entries;
            self.hosts += new.size.hosts;
        }
    }

    /// Closes `scope`, and returns the indexed files that are in it, other than those that `is_changed`
    /// accepts. `changed` has the old and the new version of each of those.
    pub fn close_scope(
        &self,
        scope: &mut Scope,
        changed: &[[Option<&StoredOrigins>; 2]],
        is_changed: impl Fn(&StoredOrigins) -> bool,
    ) -> Vec<&StoredOrigins> {
        let growth = |count: fn(&StoredOrigins) -> usize| -> usize {
            let of_file = |[old, new]: &[Option<_>; 2]| {
                new.map_or(0, count).saturating_sub(old.map_or(0, count))
            };
            changed.iter().map(of_file).sum()
        };
        let size = (
            self.entries + growth(|file| file.size.entries),
            self.hosts + growth(|file| file.size.hosts),
        );
        let others = |scope: &Scope| {
            let mut files = self.find_candidates(scope);
            files.retain(|file| file.is_in(scope) && !is_changed(file));
            files
        };
        scope.close_over(size, |scope| {
            let changed = changed.iter().flatten().flatten().copied();
            others(scope).into_iter().chain(changed).collect()
        });
        others(scope)
    }

    /// Returns a superset of the files that are in `scope`.
    fn find_candidates(&self, scope: &Scope) -> Vec<&StoredOrigins> {
        if scope.is_everything() || scope.keys().len() > self.by_key.len() {
            return self.files.iter().flatten().map(|file| &**file).collect();
        }
        let keys = scope.keys().chain([0]);
        let mut found: Vec<_> = keys.flat_map(|key| self.files_with(key)).collect();
        found.sort_unstable_by_key(|(position, _)| *position);
        found.dedup_by_key(|(position, _)| *position);
        found.into_iter().map(|(_, file)| &**file).collect()
    }

    fn files_with(&self, key: u32) -> impl Iterator<Item = (u32, &Arc<StoredOrigins>)> {
        let positions = self.by_key.range((key, 0)..=(key, u32::MAX));
        positions.filter_map(|&(_, at)| Some((at, self.files[at as usize].as_ref()?)))
    }
}

/// Returns the keys under which `file` is indexed, of which there is at least one.
fn index_keys(file: &StoredOrigins) -> Vec<u32> {
    let keys = file.keys.keys();
    match (1..=INDEXED_KEYS_MAX).contains(&keys.len()) && !file.lists_pools() {
        true => keys.collect(),
        false => vec![0],
    }
}
