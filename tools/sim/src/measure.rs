//! The measurements of a run: crash detection and takeover times, propagation delays, idle traffic
//! and incorrect results. Measuring does not affect the run.

use crate::stats::Sample;

/// The measurements of one run, or the combined measurements of several runs.
#[derive(Clone, Debug, Default)]
pub struct Measures {
    /// The time from an agent's crash until the first member declares it dead, in milliseconds.
    pub detect_first_ms: Sample,
    /// The time from an agent's crash until the last live member declares it dead, in milliseconds.
    pub detect_all_ms: Sample,
    /// The extra time for which a check went unprobed when its owner crashed, in milliseconds. It
    /// is the gap between the probes before and after the crash, minus the check interval.
    pub takeover_gap_ms: Sample,
    /// The time from the write of a single transition until it is in the table of every running
    /// agent, in milliseconds.
    pub spread_ms: Sample,
    /// The propagation time of each transition during the mass failure, in milliseconds.
    pub mass_spread_ms: Sample,
    /// The number of times that a member declared a running, reachable member dead.
    pub false_positives: u64,
    /// The number of Down verdicts that were written for healthy origins.
    pub false_downs: u64,
    /// The number of Down verdicts for healthy origins that a member wrote while it could reach
    /// neither the origins nor the other members. They are not counted in `false_downs`.
    pub isolated_downs: u64,
    /// The number of probes in the idle phase.
    pub quiet_probes: u64,
    /// The number of probes in the idle phase that duplicated another probe in the same interval.
    pub quiet_duplicates: u64,
    /// The bytes sent in the idle phase, including headers.
    pub quiet_bytes: u64,
    /// The packets sent in the idle phase.
    pub quiet_packets: u64,
    /// The duration of the idle phase in seconds, multiplied by the number of nodes.
    pub quiet_node_s: u64,
    /// The bytes sent during the mass failure, including headers.
    pub mass_bytes: u64,
    /// The number of transitions written during the mass failure.
    pub mass_transitions: u64,
    /// The duration of the mass failure in seconds, multiplied by the number of nodes.
    pub mass_node_s: u64,
    /// The number of failed-request reports that agents received from their proxies.
    pub proxy_reports: u64,
    /// The number of gossip datagrams that carried proxies' failure reports.
    pub report_datagrams: u64,
    /// The number of probes that ran early because a proxy reported a failed request.
    pub triggered_probes: u64,
    /// The number of probes with which agents tested their own network paths.
    pub control_probes: u64,
    /// The time from a proxy's first failure report about an origin until the origin is Down in all
    /// tables, in milliseconds.
    pub report_to_down_ms: Sample,
    /// The time from a proxy's first failure report about an origin to each later probe of that
    /// origin, in milliseconds.
    pub report_to_probe_ms: Sample,
    /// The number of events that the simulator processed.
    pub steps: u64,
}

impl Measures {
    /// Adds the measurements of `other` to these measurements.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.detect_first_ms.extend(&other.detect_first_ms);
        self.detect_all_ms.extend(&other.detect_all_ms);
        self.takeover_gap_ms.extend(&other.takeover_gap_ms);
        self.spread_ms.extend(&other.spread_ms);
        self.mass_spread_ms.extend(&other.mass_spread_ms);
        self.false_positives += other.false_positives;
        self.false_downs += other.false_downs;
        self.isolated_downs += other.isolated_downs;
        self.quiet_probes += other.quiet_probes;
        self.quiet_duplicates += other.quiet_duplicates;
        self.quiet_bytes += other.quiet_bytes;
        self.quiet_packets += other.quiet_packets;
        self.quiet_node_s += other.quiet_node_s;
        self.mass_bytes += other.mass_bytes;
        self.mass_transitions += other.mass_transitions;
        self.mass_node_s += other.mass_node_s;
        self.proxy_reports += other.proxy_reports;
        self.report_datagrams += other.report_datagrams;
        self.triggered_probes += other.triggered_probes;
        self.control_probes += other.control_probes;
        self.report_to_down_ms.extend(&other.report_to_down_ms);
        self.report_to_probe_ms.extend(&other.report_to_probe_ms);
        self.steps += other.steps;
    }

    /// Returns the fraction of probes in the idle phase that were duplicates.
    #[must_use]
    pub(crate) fn duplicate_ratio(&self) -> f64 {
        divide_or_zero(self.quiet_duplicates as f64, self.quiet_probes as f64)
    }

    /// Returns the bytes per second that an idle node sends.
    #[must_use]
    pub fn idle_bytes_per_node_s(&self) -> f64 {
        divide_or_zero(self.quiet_bytes as f64, self.quiet_node_s as f64)
    }

    /// Returns the packets per second that an idle node sends.
    #[must_use]
    pub fn idle_packets_per_node_s(&self) -> f64 {
        divide_or_zero(self.quiet_packets as f64, self.quiet_node_s as f64)
    }

    /// Returns the traffic of the mass failure in excess of idle traffic, in bytes per transition
    /// and replica.
    #[must_use]
    pub fn mass_bytes_per_slot(&self, nodes: usize) -> f64 {
        let idle = self.idle_bytes_per_node_s() * self.mass_node_s as f64;
        let slots = self.mass_transitions as f64 * nodes.saturating_sub(1) as f64;
        divide_or_zero(self.mass_bytes as f64 - idle, slots)
    }
}

fn divide_or_zero(a: f64, b: f64) -> f64 {
    if b > 0.0 { a / b } else { 0.0 }
}

/// Tracks the detection of a crash and the takeover of the crashed agent's checks.
#[derive(Debug)]
pub(crate) struct CrashWatch {
    /// The virtual time of the crash, in microseconds.
    pub at_us: u64,
    /// The index of the host that crashed.
    pub victim: usize,
    /// For each host, whether it has yet to detect the crash.
    pub undetected: Vec<bool>,
    /// Whether at least one host has detected the crash.
    pub first_detected: bool,
    /// The time of the last probe of each check that only the crashed agent was probing.
    pub orphans: std::collections::BTreeMap<u32, u64>,
}

/// Tracks the propagation of a transition to all tables.
#[derive(Clone, Debug)]
pub(crate) struct SpreadWatch {
    /// The virtual time at which the transition was written, in microseconds.
    pub at_us: u64,
    /// The verdict after the transition.
    pub verdict: watchfire_wire::Verdict,
    /// Whether the transition is part of the mass failure.
    pub mass: bool,
    /// A bit set of the hosts whose tables do not show the verdict yet.
    pub missing: Vec<u64>,
    /// The number of bits that are set in `missing`.
    pub missing_hosts: u32,
}

impl SpreadWatch {
    /// Records that `host` has the verdict. Returns `true` if no host is missing it any more.
    pub(crate) fn mark_seen(&mut self, host: usize) -> bool {
        let bit = 1 << (host % 64);
        let word = &mut self.missing[host / 64];
        if *word & bit != 0 {
            *word &= !bit;
            self.missing_hosts -= 1;
        }
        self.missing_hosts == 0
    }
}
