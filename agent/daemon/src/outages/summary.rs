//! Computes the downtime and the availability of origins and pools.

use std::collections::{HashMap, HashSet};

use watchfire_api::{OutageReport, OutageSummary, SpanKind};

use super::intervals::Intervals;
use super::merge::Episode;

/// The configured pools that the request covers completely, with their numbers of origins.
#[derive(Default)]
pub(crate) struct Pools {
    sizes: HashMap<String, usize>,
    /// The entries for single addresses of a pool's origin, which are no members of the pool.
    addresses: HashSet<String>,
    /// The entries from which each combined entry is derived.
    parts: HashMap<String, Vec<Box<str>>>,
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
            let parent = parent.filter(|parent| known.contains(parent));
            let has_port = name
                .rsplit_once(':')
                .is_some_and(|it| it.1.parse::<u16>().is_ok());
            if let Some(parent) = parent.filter(|_| has_port && selected(name)) {
                pools
                    .parts
                    .entry(parent.to_owned())
                    .or_default()
                    .push(name.into());
            }
            if parent.is_some_and(|parent| parent != pool) {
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

    /// Returns the selected entries of the addresses or targets that the entry `name` combines.
    pub(super) fn parts_of(&self, name: &str) -> &[Box<str>] {
        self.parts.get(name).map_or(&[], Vec::as_slice)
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
    limit: usize,
    /// The worst origins and pools so far, and the number of all origins.
    origins: Vec<OutageSummary>,
    pool_summaries: Vec<OutageSummary>,
    origin_count: usize,
    /// The pool of the last origin.
    current: Option<(String, PoolTimes)>,
}

/// Keeps the `limit` worst of `summaries`, and sorts them so.
fn keep_worst(summaries: &mut Vec<OutageSummary>, limit: usize) {
    summaries.sort_by_key(|it| std::cmp::Reverse((it.downtime_ms, it.degraded_ms)));
    summaries.truncate(limit);
}

impl<'a> Summarizer<'a> {
    pub(super) const fn new(recorded: &'a Intervals, pools: &'a Pools, limit: usize) -> Self {
        Self {
            recorded,
            pools,
            limit,
            origins: Vec::new(),
            pool_summaries: Vec::new(),
            origin_count: 0,
            current: None,
        }
    }

    /// Adds the origin `name`. The origins must come in the order of their names.
    pub(super) fn add_origin(&mut self, name: &str, episodes: &[Episode<'_>]) {
        for summaries in [&mut self.origins, &mut self.pool_summaries] {
            if summaries.len() > 2 * self.limit {
                keep_worst(summaries, self.limit);
            }
        }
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
            self.origin_count += 1;
        }
        if let Some(pool) = super::pool_of(name)
            && !self.pools.addresses.contains(name)
        {
            if self.current.as_ref().is_some_and(|it| it.0 != pool) {
                self.finish_pool();
            }
            let (_, pool) = self
                .current
                .get_or_insert_with(|| (pool.to_owned(), PoolTimes::default()));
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

    fn finish_pool(&mut self) {
        let Some((name, mut times)) = self.current.take() else {
            return;
        };
        let Some(&size) = self.pools.sizes.get(&name).filter(|_| times.outages > 0) else {
            return;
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
        let summary = self.describe(&name, size, times.outages, (&downtime, &degraded));
        self.pool_summaries.push(summary);
    }

    /// Adds the summaries of the origins and of the pools to `report`, each with the worst first.
    pub(super) fn finish(mut self, report: &mut OutageReport) {
        self.finish_pool();
        (report.origins, report.pools) = (self.origins, self.pool_summaries);
        keep_worst(&mut report.origins, self.limit);
        keep_worst(&mut report.pools, self.limit);
        report.origins_omitted = self.origin_count - report.origins.len();
    }

    fn describe(
        &self,
        name: &str,
        origins: usize,
        outages: usize,
        (downtime, degraded): (&Intervals, &Intervals),
    ) -> OutageSummary {
        let (downtime_ms, recorded_ms) = (downtime.total_ms(), self.recorded.total_ms().max(1));
        OutageSummary {
            name: name.to_owned(),
            origins,
            outages,
            downtime_ms,
            degraded_ms: degraded.total_ms(),
            availability: 1.0 - downtime_ms as f64 / recorded_ms as f64,
        }
    }
}
