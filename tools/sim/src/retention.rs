//! Measures how many slots the agents store during and after a long series of faults.
//!
//! Crashes, partitions and configuration changes leave released slots and the replication logs of
//! former agent instances behind. Garbage collection must remove all of them once the faults stop.

use watchfire_testkit::SeededRng;

use crate::action::{Action, Phase, Plan};
use crate::clock::SECOND_US;
use crate::driver;
use crate::faults::Fault;
use crate::options::Options;
use crate::oracle::Violation;
use crate::trace::History;
use crate::world::World;

/// The time after the last fault, in minutes, within which every agent must again store only one
/// replicated record (slot) per check.
pub const IDLE_MINUTES: u64 = 25;

const MINUTE_US: u64 = 60 * SECOND_US;

/// The time from one fault to the next.
const FAULT_PERIOD_US: u64 = 20 * SECOND_US;

/// The number of replicated records (slots) that the agents stored over the course of one run.
#[derive(Clone, Debug)]
pub struct SlotHistory {
    /// The number of checks that each agent has in its configuration.
    pub checks: usize,
    /// The minutes during which faults were injected.
    pub fault_minutes: u64,
    /// For each minute of the run, the highest number of replicated records on any agent at its
    /// end.
    pub slots: Vec<usize>,
    /// The invariants that were violated during the run.
    pub violations: Vec<Violation>,
}

impl SlotHistory {
    /// Returns the highest number of replicated records that any agent stored at the end of a
    /// minute.
    #[must_use]
    pub fn peak_slots(&self) -> usize {
        self.slots.iter().copied().max().unwrap_or(0)
    }

    /// Returns the minutes from the last fault until every agent stored exactly one replicated
    /// record per check for the rest of the run, or `None` if that did not happen.
    #[must_use]
    pub fn recovery_minutes(&self) -> Option<usize> {
        let idle = self.slots.get(self.fault_minutes as usize..)?;
        let excess = idle.iter().rposition(|&slots| slots != self.checks);
        Some(excess.map_or(1, |minute| minute + 2)).filter(|&minutes| minutes <= idle.len())
    }

    /// Returns whether no invariant was violated and every agent returned to one replicated record
    /// per check.
    #[must_use]
    pub fn is_bounded(&self) -> bool {
        self.violations.is_empty() && self.recovery_minutes().is_some()
    }
}

/// Injects faults for `fault_minutes`, and then leaves the POP idle for [`IDLE_MINUTES`].
#[must_use]
pub fn measure_retention(options: Options, fault_minutes: u64, seed: u64) -> SlotHistory {
    let plan = plan_faults(&options, fault_minutes, &mut SeededRng::new(seed).fork(2));
    // Each origin has two definitions, of which one is configured at a time.
    let both = Options {
        checks: 2 * options.checks,
        names: Some(options.checks),
        faults: [Fault::Crash, Fault::Partition].into_iter().collect(),
        ..options
    };
    let mut world = World::new(both, seed, History::default());
    let mut slots = Vec::new();
    driver::run_plan_with_observer(&mut world, plan, &mut |world| {
        if world.now_us.is_multiple_of(MINUTE_US) {
            let stored = world.agents().map(|agent| agent.node().store().len());
            slots.push(stored.max().unwrap_or(0));
        }
    });
    SlotHistory {
        checks: options.checks,
        fault_minutes,
        slots,
        violations: world.oracles.violations,
    }
}

/// Plans one random fault in every [`FAULT_PERIOD_US`], followed by the idle period.
fn plan_faults(options: &Options, fault_minutes: u64, rng: &mut SeededRng) -> Plan {
    let (nodes, checks) = (options.nodes, options.checks as u32);
    let mut definitions: [Vec<u32>; 2] = [(0..checks).collect(), (checks..2 * checks).collect()];
    let mut plan = vec![(0, Action::Phase(Phase::Faults))];
    for host in 0..nodes {
        let (take, give) = (definitions[1].clone(), Vec::new());
        plan.push((0, Action::Reload { host, take, give }));
        plan.push((rng.below(SECOND_US / 2), Action::Boot { host }));
    }
    let end_us = fault_minutes * MINUTE_US;
    for at_us in (FAULT_PERIOD_US..end_us).step_by(FAULT_PERIOD_US as usize) {
        let until_us = at_us + rng.range(SECOND_US / 2, 12 * SECOND_US);
        let count = 1 + rng.index(nodes / 2);
        let hosts = rng.sample(nodes, count);
        match rng.index(4) {
            0 => {
                let one_way = rng.chance(0.5);
                plan.push((at_us, Action::Cut { hosts, one_way }));
                plan.push((until_us, Action::Heal));
            }
            1 => {
                definitions.swap(0, 1);
                for host in 0..nodes {
                    let [give, take] = definitions.clone();
                    plan.push((
                        at_us + rng.below(SECOND_US),
                        Action::Reload { host, take, give },
                    ));
                }
            }
            kind => {
                for host in hosts {
                    let fault = Fault::Crash;
                    let stop = if kind == 2 {
                        Action::Kill { host, fault }
                    } else {
                        Action::Leave { host }
                    };
                    plan.push((at_us, stop));
                    plan.push((until_us + 4 * SECOND_US, Action::Boot { host }));
                }
            }
        }
    }
    plan.push((
        end_us + IDLE_MINUTES * MINUTE_US,
        Action::Phase(Phase::Faults),
    ));
    plan.sort_by_key(|(at_us, _)| *at_us);
    plan
}
