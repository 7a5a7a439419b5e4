//! The state that the oracles keep during a run, including the violations that they have found.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use watchfire_core::overrides::{Override, OverrideId};
use watchfire_wire::Actor;

use super::gate::GateOracle;
use crate::limits;
use crate::load::TokenBucket;
use crate::measure::{CrashWatch, SpreadWatch};
use crate::options::Options;

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Violation {
    /// The virtual time of the violation, in microseconds.
    pub at_us: u64,
    /// The index of the host at which the violation occurred, if it concerns a single host.
    pub node: Option<usize>,
    /// The name of the violated invariant.
    pub invariant: &'static str,
    /// A description of the violation.
    #[serde(rename = "words")]
    pub message: String,
}

/// The state of all oracles, which are the checks that detect invariant violations during a run.
#[derive(Debug)]
pub(crate) struct Oracles {
    pub(crate) violations: Vec<Violation>,
    pub(crate) coverage: Coverage,
    pub(crate) gate: GateOracle,
    pub(crate) reports: ReportMemory,
    pub(crate) local: LocalMemory,
    /// For each check, the last time at which its verdict changed in any table.
    pub(crate) changed_us: Vec<u64>,
    pub(crate) overrides: SubmittedOverrides,
    /// The time at which the last scheduled fault ended. Network impairments such as packet loss
    /// may continue after it.
    pub(crate) steady_since_us: u64,
    /// The last time at which all agents started at once.
    pub(crate) began_us: u64,
    pub(crate) sweeps: u64,
    /// The total number of writes by all running agents at the start of the idle phase.
    pub(crate) written_before: u64,
    /// The total number of writes by agent instances that have ended.
    pub(crate) written_by_dead: u64,
    /// The number of events that justify a write to the replicated state: an agent starts or stops
    /// probing a check, a failure is held back, or a verdict changes.
    pub(crate) reasons_to_write: u64,
    /// The number of probes by all nodes in each second of the run.
    pub(crate) probes_per_second: Vec<u32>,
    /// The crash whose detection and takeover are being measured.
    pub(crate) crash: Option<CrashWatch>,
    /// The transitions that have not reached every table yet, keyed by check.
    pub(crate) spreading: BTreeMap<u32, SpreadWatch>,
    /// The releases (final records of a former prober) that raced with another member's write while
    /// the POP formed, each as its check and its author.
    pub(crate) concurrent_releases: BTreeSet<(u32, Actor)>,
    /// The checks that several nodes are probing, each with the time at which the overlap began.
    pub(crate) overlaps: BTreeMap<u32, u64>,
    /// The number of violations of each invariant.
    pub(crate) broken: BTreeMap<&'static str, u64>,
    /// Whether the run continues regardless of the number of violations.
    pub(crate) continues_after_violations: bool,
    /// Whether a fault has made several nodes probe the same checks. A node may then stop probing a
    /// check without handing it over.
    pub(crate) contested: bool,
}

impl Oracles {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            violations: Vec::new(),
            coverage: Coverage::new(options),
            gate: GateOracle::default(),
            reports: ReportMemory::default(),
            local: LocalMemory::default(),
            changed_us: vec![0; options.checks],
            overrides: SubmittedOverrides::default(),
            steady_since_us: 0,
            began_us: 0,
            sweeps: 0,
            written_before: 0,
            written_by_dead: 0,
            reasons_to_write: 0,
            probes_per_second: Vec::new(),
            crash: None,
            spreading: BTreeMap::new(),
            concurrent_releases: BTreeSet::new(),
            overlaps: BTreeMap::new(),
            broken: BTreeMap::new(),
            continues_after_violations: false,
            contested: false,
        }
    }

    /// Returns whether the run must end because it has reached the limit on violations.
    pub(crate) fn has_reached_violation_limit(&self) -> bool {
        !self.continues_after_violations && self.violations.len() >= limits::VIOLATIONS_MAX
    }

    /// Counts a violation of `invariant`, and stores its details unless the limit has been reached.
    pub(crate) fn record_violation(
        &mut self,
        at_us: u64,
        node: Option<usize>,
        invariant: &'static str,
        message: impl FnOnce() -> String,
    ) {
        *self.broken.entry(invariant).or_default() += 1;
        if self.violations.len() < limits::VIOLATIONS_MAX {
            self.violations.push(Violation {
                at_us,
                node,
                invariant,
                message: message(),
            });
        }
    }
}

/// A probe is a duplicate if it follows the previous probe within this fraction of the interval.
const DUPLICATE_WITHIN: f64 = 0.8;

/// The time of the last probe of each check, tracked separately for each side of a network
/// partition.
#[derive(Debug)]
pub(crate) struct Coverage {
    last: Vec<[Option<Probe>; 2]>,
    deadline_reset_us: Vec<u64>,
    duplicate_within_us: u64,
    interval_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    at_us: u64,
    /// The start of the probe, or one interval after the previous probe if that is earlier.
    due_us: u64,
}

impl Coverage {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            last: vec![[None; 2]; options.checks],
            deadline_reset_us: vec![0; options.checks],
            interval_us: options.interval_us,
            duplicate_within_us: (options.interval_us as f64 * DUPLICATE_WITHIN) as u64,
        }
    }

    /// Records a probe of `check` in `component`, and returns whether it was a duplicate.
    pub(crate) fn record_probe(&mut self, check: u32, component: usize, now_us: u64) -> bool {
        let last = &mut self.last[check as usize][component];
        // A probe that a failure has delayed is close to the next one, but it is not an extra one.
        let second = last.is_some_and(|last| now_us - last.due_us < self.duplicate_within_us);
        let due_us = last.map_or(now_us, |last| now_us.min(last.at_us + self.interval_us));
        *last = Some(Probe {
            at_us: now_us,
            due_us,
        });
        second
    }

    /// Returns the time of the last probe of `check` in `component`.
    pub(crate) fn last_probe_us(&self, check: u32, component: usize) -> Option<u64> {
        self.last[check as usize][component].map(|probe| probe.at_us)
    }

    /// Restarts the deadline by which `check` must be probed, after an event that may move it to
    /// another agent.
    pub(crate) fn reset_deadline(&mut self, check: u32, now_us: u64) {
        self.deadline_reset_us[check as usize] = now_us;
    }

    /// Restarts, for every check, the deadline by which it must be probed.
    pub(crate) fn reset_all_deadlines(&mut self, now_us: u64) {
        self.deadline_reset_us.fill(now_us);
    }

    /// Starts tracking probes separately for the two sides of a network partition, and restarts the
    /// deadline by which each check must be probed.
    pub(crate) fn split_components(&mut self, now_us: u64) {
        for last in &mut self.last {
            last[1] = last[0];
        }
        self.reset_all_deadlines(now_us);
    }

    /// Returns the time since `check` was last probed in `component` or since its deadline was
    /// restarted, whichever is shorter.
    pub(crate) fn time_since_probe_us(&self, check: u32, component: usize, now_us: u64) -> u64 {
        let i = check as usize;
        let last_us = self.last[i][component].map_or(0, |probe| probe.at_us);
        now_us - last_us.max(self.deadline_reset_us[i]).min(now_us)
    }
}

/// The overrides that operators have submitted so far.
#[derive(Debug, Default)]
pub(crate) struct SubmittedOverrides {
    /// For each target name, the override with the highest ID and the time of its submission.
    pub(crate) last: BTreeMap<&'static str, (Arc<Override>, u64)>,
    /// For each host, the ID of the last override that it accepted.
    pub(crate) by_host: BTreeMap<usize, OverrideId>,
}

/// The origins that block single servers, and the history of the local probes.
#[derive(Debug, Default)]
pub(crate) struct LocalMemory {
    /// The hosts and checks between which no connection succeeds.
    pub(crate) blocked: BTreeSet<(usize, u32)>,
    /// For each host and check, the time of the last local probe and the number of those probes.
    pub(super) probes: BTreeMap<(usize, u32), (u64, usize)>,
    /// The number of local probes that each host had sent when it was last inspected.
    pub(super) counted: BTreeMap<usize, u64>,
    /// For each host and check, the start times of the probes that the network has lost.
    lost_us: BTreeMap<(usize, u32), Vec<u64>>,
}

impl LocalMemory {
    pub(crate) fn record_lost_probe(&mut self, host: usize, check: u32, now_us: u64) {
        self.lost_us.entry((host, check)).or_default().push(now_us);
    }

    /// Returns the number of probes of `check` from `host` that the network has lost.
    pub(super) fn count_lost_probes(&self, host: usize, check: u32, since_us: u64) -> usize {
        let lost_us = self.lost_us.get(&(host, check)).into_iter().flatten();
        lost_us.filter(|&&at_us| at_us >= since_us).count()
    }
}

/// The state needed to check the limits on the probes and gossip that proxies' failure reports
/// cause.
#[derive(Debug, Default)]
pub(crate) struct ReportMemory {
    /// The state of each process, by host and boot count.
    pub(super) processes: BTreeMap<(usize, u32), Process>,
    /// For each check, the time of the first failure report since its origin's health last changed.
    pub(super) first_report_us: BTreeMap<u32, u64>,
    /// For each host, the time of its last result that could be due to its path.
    pub(super) suspicion_us: BTreeMap<usize, u64>,
}

/// The rate limit state against which one agent process is checked. All times are readings of that
/// process's monotonic clock.
#[derive(Debug)]
pub(super) struct Process {
    /// For each check, the time of the last report-triggered probe, and the number of such probes
    /// that preceded it since the backoff was reset.
    pub(super) triggered: BTreeMap<u32, (u64, usize)>,
    pub(super) triggers: TokenBucket,
    pub(super) path_probes: [TokenBucket; 2],
    pub(super) report_datagrams: TokenBucket,
    pub(super) datagrams: TokenBucket,
}
