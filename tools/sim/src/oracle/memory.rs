//! What the oracles remember of a run, and what did not hold. The [world](crate::world) tells
//! them what happens.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::gate::GateOracle;
use super::reports::ReportMemory;
use watchfire_core::overrides::{Decision, DecisionId};
use watchfire_wire::Actor;

use crate::limits;
use crate::measure::{CrashWatch, SpreadWatch};
use crate::options::Options;

/// An invariant that did not hold.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Violation {
    /// When, microseconds of virtual time.
    pub at_us: u64,
    /// At which node, if it is one's.
    pub node: Option<usize>,
    /// Which invariant.
    pub invariant: &'static str,
    /// What happened.
    pub words: String,
}

/// All that the oracles remember.
#[derive(Debug)]
pub(crate) struct Oracles {
    pub(crate) violations: Vec<Violation>,
    pub(crate) coverage: Coverage,
    pub(crate) gate: GateOracle,
    pub(crate) reports: ReportMemory,
    /// When any table last changed its mind about each check.
    pub(crate) changed_us: Vec<u64>,
    pub(crate) overrides: Made,
    /// Since when no fault but the network's has happened.
    pub(crate) calm_since_us: u64,
    /// When all nodes last began at once.
    pub(crate) began_us: u64,
    pub(crate) sweeps: u64,
    /// What all nodes together had written when quiet began.
    pub(crate) written_before: u64,
    /// What processes that have ended had written.
    pub(crate) written_by_dead: u64,
    /// Starts, stops and transitions of all nodes.
    pub(crate) reasons_to_write: u64,
    /// Of all nodes together.
    pub(crate) probes_per_second: Vec<u32>,
    /// A crash that not everybody knows of, or has made good.
    pub(crate) crash: Option<CrashWatch>,
    /// By check, verdicts that not every table has.
    pub(crate) spreading: BTreeMap<u32, SpreadWatch>,
    /// Releases that were written beside another slot while the POP formed, and by whom.
    pub(crate) side_by_side: BTreeSet<(u32, Actor)>,
    /// Checks that more than one node probes, and since when.
    pub(crate) overlaps: BTreeMap<u32, u64>,
    /// How often each invariant was broken.
    pub(crate) broken: BTreeMap<&'static str, u64>,
    /// A run goes on whatever is broken.
    pub(crate) goes_on: bool,
    /// Several were made to probe the same checks, so that not every release is a handover.
    pub(crate) contested: bool,
}

impl Oracles {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            violations: Vec::new(),
            coverage: Coverage::new(options),
            gate: GateOracle::default(),
            reports: ReportMemory::default(),
            changed_us: vec![0; options.checks],
            overrides: Made::default(),
            calm_since_us: 0,
            began_us: 0,
            sweeps: 0,
            written_before: 0,
            written_by_dead: 0,
            reasons_to_write: 0,
            probes_per_second: Vec::new(),
            crash: None,
            spreading: BTreeMap::new(),
            side_by_side: BTreeSet::new(),
            overlaps: BTreeMap::new(),
            broken: BTreeMap::new(),
            goes_on: false,
            contested: false,
        }
    }

    /// Whether so much is broken that a run ends.
    pub(crate) fn is_full(&self) -> bool {
        !self.goes_on && self.violations.len() >= limits::VIOLATIONS_MAX
    }

    /// An invariant does not hold.
    pub(crate) fn record_violation(
        &mut self,
        at_us: u64,
        node: Option<usize>,
        invariant: &'static str,
        words: impl FnOnce() -> String,
    ) {
        *self.broken.entry(invariant).or_default() += 1;
        if self.violations.len() < limits::VIOLATIONS_MAX {
            self.violations.push(Violation {
                at_us,
                node,
                invariant,
                words: words(),
            });
        }
    }
}

/// A probe that comes sooner than this share of the interval after the one
/// before it is a second one.
const SECOND_WITHIN: f64 = 0.8;

/// When each check was last probed, in each component.
#[derive(Debug)]
pub(crate) struct Coverage {
    last: Vec<[Option<Probe>; 2]>,
    excused_us: Vec<u64>,
    second_within_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    at_us: u64,
}

impl Coverage {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            last: vec![[None; 2]; options.checks],
            excused_us: vec![0; options.checks],
            second_within_us: (options.interval_us as f64 * SECOND_WITHIN) as u64,
        }
    }

    /// A check was probed; whether that was the second time in its interval.
    pub(crate) fn probed(&mut self, check: u32, component: usize, now_us: u64) -> bool {
        let last = &mut self.last[check as usize][component];
        let second = last.is_some_and(|last| now_us - last.at_us < self.second_within_us);
        *last = Some(Probe { at_us: now_us });
        second
    }

    /// When a check was last probed in a component.
    pub(crate) fn last_probe(&self, check: u32, component: usize) -> Option<u64> {
        self.last[check as usize][component].map(|probe| probe.at_us)
    }

    /// Something happened to this check that a takeover may follow.
    pub(crate) fn excuse(&mut self, check: u32, now_us: u64) {
        self.excused_us[check as usize] = now_us;
    }

    /// Something happened to all checks.
    pub(crate) fn excuse_all(&mut self, now_us: u64) {
        self.excused_us.fill(now_us);
    }

    /// The POP falls into two components.
    pub(crate) fn split(&mut self, now_us: u64) {
        for last in &mut self.last {
            last[1] = last[0];
        }
        self.excuse_all(now_us);
    }

    /// How long a check has gone unprobed in a component, not counting what is
    /// excused.
    pub(crate) fn unprobed_us(&self, check: u32, component: usize, now_us: u64) -> u64 {
        let i = check as usize;
        let last_us = self.last[i][component].map_or(0, |probe| probe.at_us);
        now_us - last_us.max(self.excused_us[i]).min(now_us)
    }
}

/// What was decided so far.
#[derive(Debug, Default)]
pub(crate) struct Made {
    /// By name, the greatest decision, and when it was made.
    pub(crate) last: BTreeMap<&'static str, (Arc<Decision>, u64)>,
    /// By host, the last one that it took.
    pub(crate) by_host: BTreeMap<usize, DecisionId>,
}
