//! Computes the downtime and the availability of origins and pools.

use std::collections::{BTreeMap, HashMap, HashSet};

use watchfire_api::{OutageSummary, SpanKind};

use super::intervals::Intervals;
use super::merge::Episode;

/// The configured pools that the request covers completely, with their numbers of origins.
#[derive(Default)]
pub(crate) struct Pools {
    sizes: HashMap<String, usize>,
    /// The entries for single addresses of a pool's origin, which are no members of the pool.
    addresses: HashSet<String>,
}

impl Pools {
    /// Groups the table's entry `names`. Omits a pool unless all its origins are `selected`.
    pub(crate) fn new(names: &[&str], selected: impl Fn(&str) -> bool) -> Self {
        let known = HashSet::<&str>::from_iter(names.iter().copied());
        let (mut pools, mut sizes) = (Self::default(), HashMap::<&str, Option<usize>>::new());
        for &name in names {
            let Some(pool) = super::pool_of(name) else {
                continue;
            };
            let parent = name.rsplit_once('/').map(|it| it.0);
            if parent.is_some_and(|parent| parent != pool && known.contains(parent)) {
                pools.addresses.insert(name.to_owned());
            } else {
                let size = sizes.entry(pool).or_insert(Some(0));
                *size = size.filter(|_| selected(name)).map(|size| size + 1);
            }
        }
        let complete = sizes
            .into_iter()
            .filter_map(|(pool, size)| Some((pool.to_owned(), size?)));
        pools.sizes.extend(complete);
        pools
    }
}

#[derive(Default)]
struct PoolTimes {
    outages: usize,
    degraded: Vec<(u64, u64)>,
    /// The times at which the number of origins that no server uses changes, with the change.
    unused: Vec<(u64, isize)>,
}

pub(super) struct Summarizer<'a> {
    recorded: &'a Intervals,
    pools: &'a Pools,
    origins: Vec<OutageSummary>,
    times: BTreeMap<&'a str, PoolTimes>,
}

impl<'a> Summarizer<'a> {
    pub(super) const fn new(recorded: &'a Intervals, pools: &'a Pools) -> Self {
        Self {
            recorded,
            pools,
            origins: Vec::new(),
            times: BTreeMap::new(),
        }
    }

    pub(super) fn add_origin(&mut self, name: &'a str, episodes: &[Episode<'_>]) {
        let times = |filter: fn(&Episode<'_>) -> bool| -> Intervals {
            let selected = episodes.iter().filter(|it| filter(it));
            selected.map(|it| (it.start_ms, it.end_ms)).collect()
        };
        let drained = times(|it| it.kind() == SpanKind::Drained);
        let downtime = times(|_| true).subtract(&drained).intersect(self.recorded);
        let counts = |it: &&Episode<'_>| {
            it.kind() != SpanKind::Drained && !drained.covers((it.start_ms, it.end_ms))
        };
        let outages = episodes.iter().filter(counts).count();
        if outages > 0 {
            let summary = self.describe(name, 1, outages, (&downtime, &downtime));
            self.origins.push(summary);
        }
        if let Some(pool) = super::pool_of(name)
            && !self.pools.addresses.contains(name)
        {
            let pool = self.times.entry(pool).or_default();
            pool.outages += outages;
            pool.degraded.extend(downtime.as_slice());
            let unused = times(|it| it.servers.is_empty() && it.kind() != SpanKind::Avoided);
            let changes = unused
                .as_slice()
                .iter()
                .flat_map(|it| [(it.0, 1), (it.1, -1)]);
            pool.unused.extend(changes);
        }
    }

    /// Returns the summaries of the origins and of the pools, each with the worst first.
    pub(super) fn finish(mut self) -> (Vec<OutageSummary>, Vec<OutageSummary>) {
        let mut pools = Vec::new();
        for (name, mut times) in std::mem::take(&mut self.times) {
            let Some(&size) = self.pools.sizes.get(name).filter(|_| times.outages > 0) else {
                continue;
            };
            times.unused.sort_unstable();
            let mut count = 0_usize;
            let empty = times
                .unused
                .array_windows()
                .filter_map(|&[(start, change), (end, _)]| {
                    count = count.saturating_add_signed(change);
                    (count >= size).then_some((start, end))
                });
            let degraded = Intervals::from_iter(times.degraded);
            let downtime = Intervals::from_iter(empty).intersect(&degraded);
            pools.push(self.describe(name, size, times.outages, (&downtime, &degraded)));
        }
        for list in [&mut self.origins, &mut pools] {
            list.sort_by_key(|it| std::cmp::Reverse((it.downtime_ms, it.degraded_ms)));
        }
        (self.origins, pools)
    }

    fn describe(
        &self,
        name: &str,
        origins: usize,
        outages: usize,
        (downtime, degraded): (&Intervals, &Intervals),
    ) -> OutageSummary {
        let mut summary = OutageSummary {
            name: name.to_owned(),
            origins,
            outages,
            downtime_ms: downtime.total_ms(),
            degraded_ms: degraded.total_ms(),
            ..OutageSummary::default()
        };
        let recorded_ms = self.recorded.total_ms().max(1);
        summary.availability = 1.0 - summary.downtime_ms as f64 / recorded_ms as f64;
        summary
    }
}
