//! Keeps the probe rates of all declared checks, from which the rate limits of their destinations follow.

use std::collections::BTreeMap;

use watchfire_probe_core::demand::{Demand, DemandSums, Limits, ThrottledDestinations};
use watchfire_table::link::pools::bucket_of;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Default)]
pub(super) struct Demands {
    /// The demands with the hashes of their pools' names, by the buckets of those pools.
    buckets: BTreeMap<u8, Vec<(u64, Demand)>>,
    sums: Option<DemandSums>,
    /// Whether the result of [`throttle`](Self::throttle) may have changed since its last call.
    pub(super) has_changed: bool,
}

impl Demands {
    /// Replaces the `demands` of `pool`.
    pub(super) fn replace(&mut self, pool: &str, demands: &[Demand]) {
        let key = xxh3_64(pool.as_bytes());
        let bucket = self.buckets.entry(bucket_of(pool)).or_default();
        let before = Vec::from_iter(bucket.extract_if(.., |it| it.0 == key).map(|it| it.1));
        bucket.reserve_exact(demands.len());
        bucket.extend(demands.iter().map(|demand| (key, *demand)));
        self.has_changed |= before != demands;
        if let Some(sums) = &mut self.sums {
            before.iter().for_each(|demand| sums.subtract(*demand));
            demands.iter().for_each(|demand| sums.add(*demand));
        }
    }

    /// Returns the destinations at which these demands and the `configured` ones exceed `limits`.
    pub(super) fn throttle(
        &mut self,
        configured: impl Iterator<Item = Demand> + Clone,
        limits: &Limits,
    ) -> ThrottledDestinations {
        self.has_changed = false;
        let declared = self.buckets.values().flatten().map(|it| it.1);
        self.sums.take_if(|sums| sums.limits() != limits);
        let own = self.sums.get_or_insert_with(|| {
            let mut sums = DemandSums::new(limits);
            declared.clone().for_each(|demand| sums.add(demand));
            sums
        });
        let mut sums = own.clone();
        configured.clone().for_each(|demand| sums.add(demand));
        ThrottledDestinations::from_sums(&sums, configured.chain(declared))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use watchfire_core::rng::Rng;
    use watchfire_probe_core::Tenant;

    use super::*;

    #[test]
    fn the_result_equals_that_of_all_demands_after_any_changes() {
        let mut rng = Rng::from_seed([1; 32]);
        let (mut demands, mut pools) = (Demands::default(), BTreeMap::new());
        let mut throttled = 0;
        for step in 0..500 {
            let mut draw = || Demand {
                addr: [192, 0, rng.random_below(3) as u8, rng.random_below(3) as u8].into(),
                tenant: Tenant::from_name(["a", "b"][rng.random_below(2)]),
                interval: Duration::from_millis(300 + rng.random_below(900) as u64),
            };
            let (configured, servers) = (draw(), [draw(), draw()]);
            let (pool, count) = (rng.random_below(8).to_string(), rng.random_below(3));
            demands.replace(&pool, &servers[..count]);
            pools.insert(pool, servers[..count].to_vec());
            let limits = Limits {
                per_address: Some(5),
                per_prefix: Some(10),
                len_v4: [24, 23][step / 100 % 2],
                len_v6: 48,
            };
            let all = pools.values().flatten().copied().chain([configured]);
            let expected = ThrottledDestinations::from_demands(all, &limits);
            assert_eq!(
                demands.throttle([configured].into_iter(), &limits),
                expected
            );
            throttled += usize::from(!expected.is_empty());
        }
        assert!((50..450).contains(&throttled), "{throttled}");
    }
}
