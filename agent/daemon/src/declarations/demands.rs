//! Stores the probe rates of all declared checks contiguously, because each review of the rate limits reads them all.

use std::collections::BTreeMap;

use watchfire_probe_core::demand::Demand;
use watchfire_table::link::pools::bucket_of;
use xxhash_rust::xxh3::xxh3_64;

/// The demands with the hashes of their pools' names, by the buckets of those pools.
#[derive(Default)]
pub(super) struct Demands(BTreeMap<u8, Vec<(u64, Demand)>>);

impl Demands {
    /// Replaces the `demands` of `pool`, and returns whether they have changed.
    pub(super) fn replace(&mut self, pool: &str, demands: &[Demand]) -> bool {
        let (bucket, key) = (
            self.0.entry(bucket_of(pool)).or_default(),
            xxh3_64(pool.as_bytes()),
        );
        let before = bucket.iter().filter(|it| it.0 == key).map(|it| &it.1);
        let has_changed = before.ne(demands);
        if has_changed {
            bucket.retain(|it| it.0 != key);
            bucket.reserve_exact(demands.len());
            bucket.extend(demands.iter().map(|demand| (key, *demand)));
        }
        has_changed
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Demand> + Clone {
        self.0.values().flatten().map(|it| it.1)
    }
}
