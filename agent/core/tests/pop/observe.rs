//! Queries and assertions about a simulated POP: which hosts probe a check, how often, and whether
//! all hosts agree.

use std::collections::BTreeSet;
use std::time::Duration;

use watchfire_wire::{CheckId, Time, Verdict};

use super::Pop;

impl Pop {
    /// Returns the running hosts that currently probe `check`.
    pub fn probing_hosts(&self, check: CheckId) -> Vec<usize> {
        self.running_hosts()
            .into_iter()
            .filter(|&host| self.node(host).is_probing(check))
            .collect()
    }

    pub fn has_converged(&self) -> bool {
        let running = self.running_hosts();
        let first = self.node(running[0]).digest();
        running
            .iter()
            .all(|&host| self.node(host).digest() == first)
    }

    /// Asserts that exactly one running host probes each configured check, that all digests agree,
    /// and that every table has the correct verdicts.
    pub fn assert_steady_state(&self) {
        let all: BTreeSet<CheckId> = self
            .running_hosts()
            .iter()
            .flat_map(|&host| self.hosts[host].checks.iter().copied())
            .collect();
        for check in all {
            let probers = self.probing_hosts(check);
            assert_eq!(probers.len(), 1, "{check} at {}: {probers:?}", self.now);
        }
        assert!(self.has_converged(), "digests differ at {}", self.now);
        let running = self.running_hosts();
        for &host in &running {
            for check in &self.hosts[host].checks {
                let first = self.node(running[0]).store().winning_slot(*check);
                let here = self.node(host).store().winning_slot(*check);
                assert_eq!(first, here);
                let verdict = self.hosts[host].table.get(check).map(|p| p.verdict);
                let expected = if self.down.contains(check) {
                    Verdict::Down
                } else {
                    Verdict::Up
                };
                assert_eq!(verdict, Some(expected), "{check} at host {host}");
            }
        }
    }

    /// Returns the longest time without a probe of `check` between `from` and `to`.
    pub fn longest_probe_gap(&self, check: CheckId, from: Time, to: Time) -> Duration {
        let mut last = from;
        let mut gap = Duration::ZERO;
        for probed in self.probes.iter().filter(|probed| probed.check == check) {
            if probed.at >= from && probed.at <= to {
                gap = gap.max(probed.at.since(last));
                last = probed.at;
            }
        }
        gap.max(to.since(last))
    }

    /// Asserts that since `from`, none of `checks` has gone longer than `most` without a probe.
    #[track_caller]
    pub fn assert_probe_gaps_within(&self, checks: &[CheckId], from: Time, most: Duration) {
        for &check in checks {
            let gap = self.longest_probe_gap(check, from, self.now);
            assert!(gap <= most, "{check}: {gap:?}");
        }
    }

    pub fn count_probes_between(&self, from: Time, to: Time) -> usize {
        self.probes
            .iter()
            .filter(|probed| probed.at >= from && probed.at < to)
            .count()
    }

    /// Counts the probes started between `from` and `to`, including those that measured nothing.
    pub fn count_probe_attempts_between(&self, from: Time, to: Time) -> usize {
        self.tries
            .iter()
            .filter(|tried| tried.at >= from && tried.at < to)
            .count()
    }

    /// Runs the POP for `time`, and returns the greatest number of hosts that probed any one of
    /// `checks` concurrently.
    pub fn measure_peak_probers(&mut self, time: Duration, checks: &[CheckId]) -> usize {
        let end = self.now + time;
        let mut most = 0;
        while self.now < end {
            self.run_for(Duration::from_millis(20));
            let probers = checks.iter().map(|&check| self.probing_hosts(check).len());
            most = most.max(probers.max().unwrap_or(0));
        }
        most
    }

    /// Returns the sum of the counter `name` over all running hosts.
    pub fn sum_counter(&self, name: &str) -> u64 {
        let of = |host| {
            let counters = self.node(host).counters();
            let found = counters.iter().find(|(known, _)| *known == name);
            found.expect("a counter of this name").1
        };
        self.running_hosts().into_iter().map(of).sum()
    }
}
