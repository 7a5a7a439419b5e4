//! Exposes the counters of a node and its components for metrics.

use super::Node;
use crate::budget::Class;
use crate::counters::{Counter, MetricFamily};
use crate::replica::ReplicaCounters;

impl Node {
    /// Returns the numbers of the first probes of checks without a slot, the first probes after a
    /// handover, the probes as a backup, those as a shadow, and those that a report brought forward.
    #[must_use]
    pub const fn unscheduled_probe_counts(&self) -> [u64; 5] {
        self.ownership.unscheduled_probe_counts()
    }

    /// Returns all counters since the start, each with its metric name and help text.
    #[must_use]
    pub fn counters_with_help(&self) -> Vec<Counter> {
        let withheld = self.transport.budget.withheld_counts();
        let withheld = Class::ALL.map(|class| Counter {
            family: Some(MetricFamily {
                name: "datagrams_withheld",
                label: "class",
                value: class.as_str(),
            }),
            ..Counter::new(
                class.withheld_counter_name(),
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
                self.transport.budget.bulk_deferred_count(),
            ),
            Counter::new(
                "late_episodes",
                "Episodes in which this agent's gossip loop ran 50 ms or more behind \
                 schedule, counted at most once per second.",
                self.load.late_episode_count(),
            ),
            Counter::new(
                "reports_in_background",
                "Failure reports that did not exceed their origin's usual errors.",
                self.reports.in_background,
            ),
        ];
        self.transport
            .counters()
            .iter_counters()
            .chain(self.counters.iter_counters())
            .chain(withheld)
            .chain(own)
            .chain(self.transport.gate.counters().iter_counters())
            .chain(self.swim.counters().iter_counters())
            .chain(self.replicator.counters().iter_counters())
            .chain(self.ownership_counters.iter_counters())
            .chain(self.ownership.holdings().counters().iter_counters())
            .chain(self.overrides.counters().iter_counters())
            .chain(self.reports.counters().iter_counters())
            .collect()
    }

    /// Returns the replication counters since the start.
    #[must_use]
    pub const fn replica_counters(&self) -> ReplicaCounters {
        self.replicator.counters()
    }

    /// Returns the number of received frames that used a known key ID but failed authentication.
    #[must_use]
    pub const fn forged_frame_count(&self) -> u64 {
        self.transport.gate.counters().forged
    }

    /// Returns the name and value of each counter since the start.
    #[must_use]
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        let all = self.counters_with_help().into_iter();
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
    fn each_counter_has_a_unique_name_and_help_text() {
        let config = NodeConfig::new("me".into(), ([127, 0, 0, 1], 7_946).into());
        let all = Node::new(config, Time::ZERO).counters_with_help();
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
