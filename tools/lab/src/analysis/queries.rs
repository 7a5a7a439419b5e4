//! Counts the queries in the resolver's log by record type and name.

use std::collections::{BTreeMap, HashSet};

use crate::names::zone;

/// Counts of the DNS queries that the resolver logged during one measurement period.
#[derive(Debug, Default)]
pub(crate) struct QueryTally {
    /// The queries for the origins' names, by lowercase record type.
    by_type: BTreeMap<String, TypeTally>,
    /// The origins for which at least one name was queried.
    origins: HashSet<usize>,
    /// The number of queries for names that belong to no origin. They are counted separately,
    /// because such names would lower the average.
    pub(crate) foreign: u64,
}

#[derive(Debug, Default)]
struct TypeTally {
    queries: u64,
    names: HashSet<String>,
}

impl QueryTally {
    /// Counts `line` if it is a query, such as
    /// `[1795655337] unbound[7:0] info: 127.0.0.1 o1.origins.example. A IN`.
    pub(crate) fn count_log_line(&mut self, line: &str) {
        let line = line.to_ascii_lowercase();
        let mut fields = line.rsplit(' ');
        let (Some("in"), Some(kind), Some(name)) = (fields.next(), fields.next(), fields.next())
        else {
            return;
        };
        let Some(origin) = zone::origin_of_name(name) else {
            self.foreign += 1;
            return;
        };
        self.origins.insert(origin);
        let tally = self.by_type.entry(kind.to_owned()).or_default();
        tally.queries += 1;
        tally.names.insert(name.to_owned());
    }

    /// Returns the total number of DNS queries that were counted.
    pub(crate) fn total_queries(&self) -> u64 {
        self.foreign + self.by_type.values().map(|it| it.queries).sum::<u64>()
    }

    /// Returns the number of origins for which at least one name was queried.
    pub(crate) fn queried_origin_count(&self) -> usize {
        self.origins.len()
    }

    /// Returns, for each DNS record type, how often a queried name was queried per TTL on average.
    /// `ttls` is the length of the measurement, as a multiple of the TTL.
    pub(crate) fn queries_per_name_and_ttl(&self, ttls: f64) -> Vec<(&str, f64)> {
        let mean = |tally: &TypeTally| tally.queries as f64 / tally.names.len() as f64 / ttls;
        let types = self.by_type.iter();
        types.map(|(kind, it)| (kind.as_str(), mean(it))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_is_averaged_over_the_names_that_were_queried_with_it() {
        let mut tally = QueryTally::default();
        for (query, times) in [
            ("o0.origins.example. A", 5),
            ("O0.Origins.Example. A", 1),
            ("h3.origins.example. A", 2),
            ("o0.origins.example. AAAA", 20),
            ("_http._tcp.o3.origins.example. SRV", 6),
            ("o0.origins.example.corp.example. AAAA", 1),
        ] {
            for _ in 0..times {
                tally.count_log_line(&format!("[1] unbound[7:0] info: 127.0.0.1 {query} IN"));
            }
        }
        tally.count_log_line("[1] unbound[7:0] info: start of service (unbound 1.17.1).");
        assert_eq!(
            tally.queries_per_name_and_ttl(2.0),
            [("a", 2.0), ("aaaa", 10.0), ("srv", 3.0)]
        );
        assert_eq!(
            (
                tally.total_queries(),
                tally.foreign,
                tally.queried_origin_count()
            ),
            (35, 1, 2)
        );
    }
}
