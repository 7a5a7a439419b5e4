//! Measures a list before it is converted, because each target gets its own copy of its group's labels.

use std::collections::{HashMap, HashSet};

use watchfire_config::generated::origin_keys;
use watchfire_config::limits::{FILE_BYTES, ORIGINS};
use xxhash_rust::xxh3::xxh3_64;

use super::labels::{Rules, group_name, measure_keys};
use super::response::Document;
use crate::limits::DISCOVERY_POOL_PERCENT;
use crate::sources::notices::Notices;

/// The text that an origins file needs for each origin, apart from the values.
const ORIGIN_SYNTAX: &str = "\n[[origin]]\nname = \"\"\naddress = \"\"\n";

pub(super) const SHRINK_LIST: &str =
    "list fewer targets, or move long labels to [defaults] in agent.toml";

/// The pools that must be refused so that the rest of their list fits, by the hashes of their names.
#[derive(Default)]
pub(super) struct OversizedPools(HashSet<u64>);

#[derive(Clone, Copy, Default)]
struct Size {
    targets: u64,
    bytes: u64,
}

impl Size {
    const fn add(&mut self, other: Self) {
        self.targets += other.targets;
        self.bytes += other.bytes;
    }

    const fn exceeds(self, percent: u64) -> bool {
        self.targets * 100 > ORIGINS as u64 * percent || self.bytes * 100 > FILE_BYTES * percent
    }
}

impl OversizedPools {
    /// Finds the large pools of `documents`, if the list is too large.
    ///
    /// # Errors
    ///
    /// Fails if the list is too large even without them.
    pub(super) fn find(documents: &[Document<'_>], rules: Rules<'_>) -> Result<Self, String> {
        let (known_keys, mut ignored) = (origin_keys(), Notices::default());
        let (mut pools, mut rest) = (HashMap::<_, Size>::new(), Size::default());
        for document in documents {
            document.for_each_group(|group| {
                rest.targets += u64::from(group.defect.is_some());
                if !group.has_targets() {
                    return;
                }
                let name = group_name(&group.labels, rules, &mut ignored);
                // A target appears in its origin's name and address, and among its group's members.
                let copies = 2 + usize::from(name.is_some());
                let names = name.as_ref().map_or(0, |it| 2 * it.len() + "/\"/\",".len());
                let keys = measure_keys(&group.labels, &known_keys, rules);
                let shared = ORIGIN_SYNTAX.len() + names + keys;
                let size = match name {
                    Some(name) => pools.entry(xxh3_64(name.as_bytes())).or_default(),
                    None => &mut rest,
                };
                group.for_each_target(|target| {
                    let bytes = (shared + copies * target.map_or(0, str::len)) as u64;
                    size.add(Size { targets: 1, bytes });
                });
            });
        }
        let mut total = rest;
        pools.values().for_each(|size| total.add(*size));
        if !total.exceeds(100) {
            return Ok(Self::default());
        }
        let small = pools.extract_if(|_, size| !size.exceeds(DISCOVERY_POOL_PERCENT));
        small.for_each(|(_, size)| rest.add(size));
        if rest.exceeds(100) {
            return Err(describe_excess());
        }
        Ok(Self(pools.into_keys().collect()))
    }

    pub(super) fn contains(&self, pool: &str) -> bool {
        self.0.contains(&xxh3_64(pool.as_bytes()))
    }
}

pub(super) fn describe_excess() -> String {
    format!(
        "the list has more than {ORIGINS} targets, or needs more than {} MiB once each target has \
         its group's labels",
        FILE_BYTES >> 20
    )
}
