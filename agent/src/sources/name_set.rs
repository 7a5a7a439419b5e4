//! Tests whether a file defines an origin, without keeping its origins in memory.

use std::hash::{BuildHasher, RandomState};

use watchfire_config::FileOrigins;

/// The origin names of one file, as sorted 64-bit hashes with a random key.
#[derive(Debug)]
pub(crate) struct NameSet {
    hasher: RandomState,
    hashes: Box<[u64]>,
    origins: usize,
}

impl NameSet {
    pub(super) fn from_file(file: &FileOrigins) -> Self {
        let hasher = RandomState::new();
        let names = file.origins.iter().map(|origin| &*origin.name);
        let names = names.chain(file.group_names());
        let mut hashes: Box<[u64]> = names.map(|name| hasher.hash_one(name)).collect();
        hashes.sort_unstable();
        Self {
            hasher,
            hashes,
            origins: file.origins.len(),
        }
    }

    /// Returns the number of origins in the file. Names of origin groups are not counted.
    pub(crate) const fn origin_count(&self) -> usize {
        self.origins
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        let hash = self.hasher.hash_one(name);
        self.hashes.binary_search(&hash).is_ok()
    }
}
