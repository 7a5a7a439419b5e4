//! Finds the origins that a change can affect, so that a reload need not examine the others.
//!
//! Two origins affect each other only if they share a *key*: their name, a check, a host name or a
//! group. A tenant's origin also has the keys of the names that it could precede in a proxy. A scope that contains all keys of each of its origins is *closed*. Merging the origins of a
//! closed scope gives the same result for them as merging all origins. Keys are short hashes, because
//! a collision only makes a scope larger.

use std::collections::HashSet;

use watchfire_host::dns::check_addresses::NAMES;
use watchfire_wire::CheckId;
use xxhash_rust::xxh3::xxh3_64;

use super::parsed::FileOrigin;
use super::reserved::{MatchedServers, host_of, split_address};
use super::stored::StoredOrigins;
use crate::limits::ORIGINS;

/// The bit that marks the key of an origin's or a group's own name, which starts its list of keys.
const FIRST: u32 = 1;

/// The number of passes over all keys after which a scope that still grows includes everything.
const CLOSING_PASSES: usize = 8;

/// The size of the bitmap that answers most lookups without hashing, in words.
const FILTER_WORDS: usize = 1_024;

/// The keys of a sequence of origins or groups.
#[derive(Debug, Default)]
pub(super) struct KeyList(Box<[u32]>);

impl KeyList {
    pub(super) fn of_origins(origins: &[FileOrigin]) -> Self {
        let mut keys = Vec::with_capacity(2 * origins.len());
        for origin in origins {
            keys.push(name_key(&origin.name) | FIRST);
            keys.extend(origin.checks.ids().iter().map(check_key));
            let hosts = origin.specs.iter().filter_map(|it| it.name.as_ref());
            keys.extend(hosts.map(|it| name_key(it.as_str())));
            if origin.is_in_tenant_file() {
                let reach = MatchedServers::of(origin);
                keys.extend(reach.pool.map(name_key));
                keys.extend(reach.targets.iter().map(|target| name_key(target)));
            }
        }
        Self(keys.into())
    }

    pub(super) fn of_groups<'a>(
        groups: impl Iterator<Item = (&'a String, &'a Vec<String>)>,
    ) -> Self {
        let mut keys = Vec::new();
        for (name, members) in groups {
            let own = name_key(name);
            keys.push(own | FIRST);
            let members = members.iter().map(|it| name_key(it));
            keys.extend(members.filter(|it| *it != own));
        }
        Self(keys.into())
    }

    pub(super) fn concatenate<'a>(lists: impl Iterator<Item = &'a Self>) -> Self {
        Self(Vec::from_iter(lists.map(|it| &*it.0)).concat().into())
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = u32> {
        self.0.iter().map(|key| key & !FIRST)
    }

    /// Returns the keys of each origin or group.
    pub(super) fn items(&self) -> impl Iterator<Item = &[u32]> {
        self.0.chunk_by(|_, next| next & FIRST == 0)
    }
}

/// Returns the key of `name`, which is also that of every `name/ADDRESS`. A name that is only an
/// address has the key of its host.
fn name_key(mut name: &str) -> u32 {
    while let Some((stem, address)) = split_address(name) {
        name = if stem.is_empty() {
            host_of(address)
        } else {
            stem
        };
    }
    xxh3_64(name.as_bytes()) as u32 & !FIRST
}

fn check_key(id: &CheckId) -> u32 {
    xxh3_64(&id.0) as u32 & !FIRST
}

/// A selection of origins. The default selects none.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    is_everything: bool,
    keys: HashSet<u32>,
    /// One bit for each of `keys`, or empty if there is none.
    filter: Vec<u64>,
}

impl Scope {
    /// Returns the scope that selects all origins.
    #[must_use]
    pub fn everything() -> Self {
        Self {
            is_everything: true,
            ..Self::default()
        }
    }

    /// Returns the origins of `files` that cannot be merged with their segment alone: reference
    /// addresses, host names, groups, and origins that share a key with another segment.
    #[must_use]
    pub fn of_related<'a>(files: impl Iterator<Item = &'a StoredOrigins>) -> Self {
        let (mut scope, mut keys) = (Self::default(), Vec::new());
        let mut number = 0_u64;
        for file in files {
            file.special_key_lists().for_each(|it| scope.add_list(it));
            for list in file.key_lists() {
                keys.extend((list.0.iter()).map(|key| u64::from(key & !FIRST) << 32 | number));
                number += 1;
            }
        }
        keys.sort_unstable();
        for &[key, next] in keys.array_windows() {
            if key != next && key >> 32 == next >> 32 {
                scope.add_keys(&[(key >> 32) as u32]);
            }
        }
        scope
    }

    /// Returns whether this scope selects all origins.
    #[must_use]
    pub const fn is_everything(&self) -> bool {
        self.is_everything
    }

    /// Adds the origins called `name`.
    pub fn add_name(&mut self, name: &str) {
        self.add_keys(&[name_key(name)]);
    }

    /// Adds the origins that use the check `id`.
    pub fn add_check(&mut self, id: &CheckId) {
        self.add_keys(&[check_key(id)]);
    }

    /// Adds all origins of `file`.
    pub fn add_file(&mut self, file: &StoredOrigins) {
        self.add_list(&file.keys);
    }

    /// Closes the scope. `files_in` returns at least the files that are in a given scope. All files
    /// together have at most `entries` origins and `hosts` host names.
    pub(super) fn close_over<'a>(
        &mut self,
        (entries, hosts): (usize, usize),
        files_in: impl Fn(&Self) -> Vec<&'a StoredOrigins>,
    ) {
        // At the limit on entries or on host names, every origin competes with every other.
        let has_room = entries <= ORIGINS && hosts <= NAMES;
        for _ in 0..CLOSING_PASSES {
            if self.is_everything || !has_room {
                break;
            }
            let before = self.keys.len();
            for list in files_in(self).into_iter().map(|file| &file.keys) {
                if self.touches(list) {
                    for keys in list.items() {
                        if self.contains_any(keys) {
                            self.add_keys(keys);
                        }
                    }
                }
            }
            if self.keys.len() == before {
                return;
            }
        }
        *self = Self::everything();
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = u32> {
        self.keys.iter().copied()
    }

    pub(super) fn touches(&self, list: &KeyList) -> bool {
        self.contains_any(&list.0)
    }

    pub(super) fn contains_any(&self, keys: &[u32]) -> bool {
        let contains = |key: &u32| {
            let (word, bit) = filter_position(*key);
            self.filter.get(word).is_some_and(|it| it & bit != 0)
                && self.keys.contains(&(key & !FIRST))
        };
        self.is_everything || keys.iter().any(contains)
    }

    pub(super) fn add_list(&mut self, list: &KeyList) {
        self.add_keys(&list.0);
    }

    pub(super) fn add_keys(&mut self, keys: &[u32]) {
        if self.is_everything {
            return;
        }
        self.filter.resize(FILTER_WORDS, 0);
        for key in keys {
            let (word, bit) = filter_position(*key);
            self.filter[word] |= bit;
            self.keys.insert(key & !FIRST);
        }
    }
}

const fn filter_position(key: u32) -> (usize, u64) {
    ((key >> 7) as usize % FILTER_WORDS, 1 << (key >> 1 & 63))
}
