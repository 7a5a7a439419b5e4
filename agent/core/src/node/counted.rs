//! All that a node and its parts count, for metrics.

use super::Node;
use crate::budget::Class;
use crate::counters::{Counter, MetricFamily};
use crate::replica::ReplicaCounters;

impl Node {
    /// All counters, since the start.
    #[must_use]
    pub fn counted(&self) -> Vec<Counter> {
        let withheld = self.transport.budget.withheld();
        let withheld = Class::ALL.map(|class| Counter {
            family: Some(MetricFamily {
                name: "datagrams_withheld",
                label: "class",
                value: class.as_str(),
            }),
            ..Counter::new(
                class.counter(),
                "Gossip datagrams that were not sent because the send rate limit was \
                 reached, by traffic class.",
                withheld[class as usize],
            )
        });
        let own = [
            Counter::new(
                "bulk_frames_deferred",
                "Replication frames over TCP that were delayed because the bandwidth \
                 limit was reached.",
                self.transport.budget.bulk_deferred(),
            ),
            Counter::new(
                "late_episodes",
                "Episodes in which this agent's gossip loop ran 50 ms or more behind \
                 schedule, counted at most once per second.",
                self.load.episodes(),
            ),
        ];
        self.transport
            .counters()
            .each()
            .chain(self.counters.each())
            .chain(withheld)
            .chain(own)
            .chain(self.transport.gate.counters().each())
            .chain(self.swim.counters().each())
            .chain(self.replicator.counters().each())
            .chain(self.ownership_counters.each())
            .chain(self.ownership.holdings().counters().each())
            .chain(self.overrides.counters().each())
            .chain(self.reports.counters().each())
            .collect()
    }

    /// What replication has counted.
    #[must_use]
    pub const fn replica_counters(&self) -> ReplicaCounters {
        self.replicator.counters()
    }

    /// Frames that do not authenticate though their key is known.
    #[must_use]
    pub const fn forged(&self) -> u64 {
        self.transport.gate.counters().forged
    }

    /// All counters by name, since the start.
    #[must_use]
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        let all = self.counted().into_iter();
        all.map(|counter| (counter.name, counter.count)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use watchfire_wire::Time;

    use super::*;
    use crate::node::NodeConfig;

    #[test]
    fn each_counter_has_a_name_of_its_own_and_a_sentence() {
        let config = NodeConfig::new("me".into(), ([127, 0, 0, 1], 7_946).into());
        let all = Node::new(config, Time::ZERO).counted();
        let names: BTreeSet<_> = all.iter().map(|counter| counter.name).collect();
        assert_eq!(names.len(), all.len());
        for Counter { name, help, .. } in all {
            let lower = |c: char| c.is_ascii_lowercase() || c == '_';
            assert!(name.chars().all(lower), "{name}");
            assert!(
                help.ends_with('.') && !help.contains(['`', '[']),
                "{name}: {help}"
            );
        }
    }
}
