//! Groups the table's entries into origins and pools.

use std::collections::{HashMap, HashSet};

use watchfire_api::RowRef;
use watchfire_table::{EntryName, TableVerdict};

#[derive(Default)]
pub(super) struct Census<'a> {
    /// The number of origins by the code of their verdict, without the entries of their addresses.
    pub(super) counts: [usize; 4],
    /// The entries that are not Up, except for addresses that share their origin's verdict.
    pub(super) failing: Vec<RowRef<'a>>,
    /// The pools whose entries `POOL/SERVER` are all Down or draining, sorted by name.
    pub(super) empty_pools: Vec<&'a str>,
}

impl<'a> Census<'a> {
    /// Ignores the rows of `groups`, whose targets would otherwise pass for the addresses of one origin.
    pub(super) fn new(rows: impl Iterator<Item = RowRef<'a>>, groups: &HashSet<&str>) -> Self {
        let rows = Vec::from_iter(rows.filter(|row| !groups.contains(row.name)));
        let rows = || rows.iter().copied();
        // Few rows are addresses or are unusable, so only their origins and pools are indexed.
        let origin_of = |row: RowRef<'a>| Some(EntryName::parse(row.name)?.origin);
        let origins = Vec::from_iter(rows().map(origin_of));
        let names: HashSet<_> = origins.iter().flatten().copied().collect();
        let with_addresses = rows().filter(|row| names.contains(row.name));
        let verdicts: HashMap<_, _> = with_addresses.map(|row| (row.name, row.verdict)).collect();
        let mut census = Self::default();
        for (row, origin) in rows().zip(origins) {
            let of_origin = origin.and_then(|origin| verdicts.get(origin));
            census.counts[row.verdict as usize] += usize::from(of_origin.is_none());
            if row.verdict != TableVerdict::Up && of_origin != Some(&row.verdict) {
                census.failing.push(row);
            }
        }
        let is_usable =
            |row: &RowRef<'_>| matches!(row.verdict, TableVerdict::Up | TableVerdict::Unknown);
        let pool_of = |row: RowRef<'a>| crate::outages::pool_of(row.name);
        let mut empty: HashSet<_> = rows()
            .filter(|it| !is_usable(it))
            .filter_map(pool_of)
            .collect();
        if !empty.is_empty() {
            for pool in rows().filter(is_usable).filter_map(pool_of) {
                empty.remove(pool);
            }
        }
        census.empty_pools.extend(empty);
        census.empty_pools.sort_unstable();
        census
    }
}

#[cfg(test)]
mod tests {
    use watchfire_api::Rows;

    use super::*;

    #[test]
    fn a_host_name_counts_once_and_a_url_is_no_pool() {
        let entries = [
            ("a/web", 1),
            ("a/web/192.0.2.1:80", 1),
            ("a/web/192.0.2.2:80", 2),
            ("b/web", 2),
            ("b/web/192.0.2.3:80", 2),
            ("b/192.0.2.4:80", 3),
            ("c/new", 0),
            ("http://d/", 2),
        ];
        let rows = Rows {
            name: entries.map(|(name, _)| name.to_owned()).into(),
            verdict: entries.map(|(_, verdict)| verdict).into(),
            flags: vec![0; 8],
            reason: vec![0; 8],
            owner: vec![0; 8],
            since_ms: vec![0; 8],
            latency_us: vec![0; 8],
            reasons: vec![String::new()],
            owners: vec![String::new()],
        };
        let census = Census::new(rows.iter(), &HashSet::new());
        assert_eq!(census.counts, [1, 1, 2, 1]);
        assert_eq!(census.empty_pools, ["b"]);
        assert_eq!(
            Vec::from_iter(census.failing.iter().map(|row| row.name)),
            [
                "a/web/192.0.2.2:80",
                "b/web",
                "b/192.0.2.4:80",
                "c/new",
                "http://d/"
            ]
        );
    }
}
