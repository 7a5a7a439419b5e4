//! What a test asks of a POP: who probes what, how often, and whether all agree.

use std::collections::BTreeSet;
use std::time::Duration;

use watchfire_wire::{CheckId, Time, Verdict};

use super::Pop;

impl Pop {
    /// Who probes a check, among running hosts.
    pub fn probers(&self, check: CheckId) -> Vec<usize> {
        self.running()
            .into_iter()
            .filter(|&host| self.node(host).is_probing(check))
            .collect()
    }

    pub fn converged(&self) -> bool {
        let running = self.running();
        let first = self.node(running[0]).digest();
        running
            .iter()
            .all(|&host| self.node(host).digest() == first)
    }

    /// Each configured check is probed by exactly one running host, the first
    /// in its order that knows it.
    pub fn assert_settled(&self) {
        let all: BTreeSet<CheckId> = self
            .running()
            .iter()
            .flat_map(|&host| self.hosts[host].checks.iter().copied())
            .collect();
        for check in all {
            let probers = self.probers(check);
            assert_eq!(probers.len(), 1, "{check} at {}: {probers:?}", self.now);
        }
        assert!(self.converged(), "digests differ at {}", self.now);
        let running = self.running();
        for &host in &running {
            for check in &self.hosts[host].checks {
                let first = self.node(running[0]).store().winner(*check);
                let here = self.node(host).store().winner(*check);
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

    /// The longest time between two probes of a check within a window.
    pub fn longest_gap(&self, check: CheckId, from: Time, to: Time) -> Duration {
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

    /// Since then, none of these checks went longer than this without a probe.
    #[track_caller]
    pub fn assert_gaps_within(&self, checks: &[CheckId], from: Time, most: Duration) {
        for &check in checks {
            let gap = self.longest_gap(check, from, self.now);
            assert!(gap <= most, "{check}: {gap:?}");
        }
    }

    pub fn probes_between(&self, from: Time, to: Time) -> usize {
        self.probes
            .iter()
            .filter(|probed| probed.at >= from && probed.at < to)
            .count()
    }

    /// The same of all that were started.
    pub fn tries_between(&self, from: Time, to: Time) -> usize {
        self.tries
            .iter()
            .filter(|tried| tried.at >= from && tried.at < to)
            .count()
    }

    /// The most hosts that probed one check at the same time while this long
    /// passed.
    pub fn most_probers(&mut self, time: Duration, checks: &[CheckId]) -> usize {
        let end = self.now + time;
        let mut most = 0;
        while self.now < end {
            self.run(Duration::from_millis(20));
            let probers = checks.iter().map(|&check| self.probers(check).len());
            most = most.max(probers.max().unwrap_or(0));
        }
        most
    }

    /// One counter of all running hosts together.
    pub fn counted(&self, name: &str) -> u64 {
        let of = |host| {
            let counters = self.node(host).counters();
            let found = counters.iter().find(|(known, _)| *known == name);
            found.expect("a counter of this name").1
        };
        self.running().into_iter().map(of).sum()
    }
}
