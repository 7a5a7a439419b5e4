//! Overload scenarios (storms), which test that a POP recovers instead of sustaining its own
//! overload. All work costs simulated CPU time.
//!
//! Each scenario starts a POP, gives it time to converge, applies a disturbance, and records the
//! traffic, probes and CPU use until the end. Violations do not end the run early, so that the
//! whole course of an overload is visible.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::Serialize;
use watchfire_testkit::SeededRng;

use crate::action::{Action, OriginHealth, Phase, Plan};
use crate::clock::SECOND_US;
use crate::cpu::Cores;
use crate::driver;
use crate::faults::Fault;
use crate::load::{BrokenBound, MESSAGE_KINDS, Row};
use crate::options::{CpuOptions, Options};
use crate::oracle::{self, Violation};
use crate::trace::History;
use crate::world::World;

/// The disturbance that an overload scenario applies to the POP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StormScenario {
    /// The agents start one after another, as from a script, and nothing else happens.
    Start,
    /// All agents start within a tenth of a second.
    ColdStart,
    /// All agents run ten times slower for five seconds.
    SlowAll,
    /// Half of the agents run ten times slower for five seconds.
    SlowHalf,
    /// One agent runs ten times slower for five seconds.
    SlowOne,
    /// Busy loops compete for the cores for twenty seconds.
    Hogs,
    /// All agents are killed and restarted at once.
    RestartAll,
    /// All check definitions change on all agents at once.
    Reload,
    /// A third of the agents are killed.
    KillThird,
    /// Half of the origins refuse connections for twenty seconds.
    HalfDown,
    /// All check definitions change, and all replication requests (pulls) are lost for twenty
    /// seconds. The members stay alive, but cannot learn which member probes which check.
    PullsLost,
    /// All agents lack local ports for half of the checks for twenty seconds.
    NoPorts,
    /// The agents start on a network with a round-trip time of 60 ms.
    SlowNetwork,
}

impl StormScenario {
    /// All scenarios, in the order in which seeds select them.
    pub const ALL: [Self; 13] = [
        Self::Start,
        Self::ColdStart,
        Self::SlowAll,
        Self::SlowHalf,
        Self::SlowOne,
        Self::Hogs,
        Self::RestartAll,
        Self::Reload,
        Self::KillThird,
        Self::HalfDown,
        Self::PullsLost,
        Self::NoPorts,
        Self::SlowNetwork,
    ];

    const fn has_reload(self) -> bool {
        matches!(self, Self::Reload | Self::PullsLost)
    }

    /// Returns how long the run continues after the disturbance starts, in seconds. The time
    /// slightly exceeds the deadline for recovery.
    const fn observation_period_s(self) -> u64 {
        match self {
            Self::Start | Self::ColdStart | Self::SlowNetwork => 5,
            Self::SlowAll | Self::SlowHalf | Self::SlowOne | Self::Reload | Self::KillThird => 20,
            Self::Hogs | Self::RestartAll | Self::HalfDown | Self::PullsLost => 35,
            // An agent resumes a check that it gave up after 30 or 60 s.
            Self::NoPorts => 100,
        }
    }

    /// Returns the scenario's name on the command line.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::ColdStart => "cold-start",
            Self::SlowAll => "slow-all",
            Self::SlowHalf => "slow-half",
            Self::SlowOne => "slow-one",
            Self::Hogs => "hogs",
            Self::RestartAll => "restart-all",
            Self::Reload => "reload",
            Self::KillThird => "kill-third",
            Self::HalfDown => "half-down",
            Self::PullsLost => "pulls-lost",
            Self::NoPorts => "no-ports",
            Self::SlowNetwork => "slow-network",
        }
    }
}

impl fmt::Display for StormScenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for StormScenario {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|it| it.as_str() == text);
        known.ok_or_else(|| {
            let names = Self::ALL.map(Self::as_str).join(", ");
            format!("there is no such scenario; the names are {names}")
        })
    }
}

/// The parameters of one overload run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Storm {
    /// The disturbance to apply.
    pub scenario: StormScenario,
    /// The size of the POP and the timing of its checks.
    pub options: Options,
    /// The parameters of the CPU model.
    pub cpu: CpuOptions,
    /// The time between the starts of the first and the last agent, in microseconds.
    /// [`StormScenario::ColdStart`] ignores this value.
    pub start_within_us: u64,
    /// The virtual time at which the disturbance begins, in seconds.
    pub at_s: u64,
    /// The virtual time at which the run ends, in seconds.
    pub until_s: u64,
}

impl Storm {
    /// Derives the parameters of a run from `seed`. The POP size is drawn log-uniformly from
    /// `nodes`. Any 26 consecutive seeds cover every scenario, both with dedicated cores and with
    /// two shared cores.
    #[must_use]
    pub fn from_seed(seed: u64, nodes: RangeInclusive<usize>, checks_each: usize) -> Self {
        let mut rng = SeededRng::new(seed).fork(3);
        let (least, most) = (*nodes.start(), *nodes.end());
        let nodes = loop {
            let nodes = least + rng.index(most - least + 1);
            if rng.index(nodes) < least {
                break nodes;
            }
        };
        let scenario = StormScenario::ALL[(seed % StormScenario::ALL.len() as u64) as usize];
        let cores = [Cores::Own, Cores::Shared(2)][(seed % 2) as usize];
        let start_within_us = START_APART_US * nodes as u64;
        let at_s = start_within_us.div_ceil(SECOND_US) + FORMING_S;
        Self {
            scenario,
            options: Options {
                nodes,
                checks: nodes * checks_each,
                interval_us: 5 * SECOND_US,
                timeout_us: Some(SECOND_US / 2),
                fast_us: Some(SECOND_US),
                ..Options::default()
            },
            cpu: CpuOptions::with_cores(cores),
            start_within_us,
            at_s,
            until_s: at_s + scenario.observation_period_s(),
        }
    }
}

/// The time between the starts of two agents, which is typical of a script, in microseconds.
pub const START_APART_US: u64 = 50_000;
/// The time from the start of the last agent to the disturbance in an overload run that is derived
/// from a seed, in seconds.
const FORMING_S: u64 = 20;
/// The factor by which the `slow-*` scenarios slow agents down.
const SLOWDOWN_FACTOR: f64 = 10.0;
const SLOW_US: u64 = 5 * SECOND_US;
/// The time for which the busy loops run.
const HOG_US: u64 = 20 * SECOND_US;
/// The number of busy-looping threads in [`StormScenario::Hogs`].
pub(crate) const HOGS: usize = 100;
/// The inverse of the fraction of origins that fail in the scenarios with slow agents or busy
/// loops.
const FAILING_DIVISOR: usize = 200;
/// The one-way delay in [`StormScenario::SlowNetwork`].
const SLOW_DELAY_US: u64 = 30_000;
/// The duration of the fault in the `half-down`, `pulls-lost` and `no-ports` scenarios.
const FAULT_US: u64 = 20 * SECOND_US;

/// The result of one overload run.
#[derive(Clone, Debug, Serialize)]
pub struct StormResult {
    /// The time at which all members first knew each other, in seconds since the first start.
    pub formed_s: Option<f64>,
    /// The start of the steady state that lasted until the end of the run, in seconds. In the
    /// steady state, no member is suspected and exactly one agent probes each check.
    pub calm_since_s: Option<f64>,
    /// The time at which the disturbance ended, in seconds, if there was one.
    pub trial_ended_s: Option<f64>,
    /// The longest time from the first probe of an origin that failed under load until it was Down
    /// in every table, in seconds.
    pub down_within_s: Option<f64>,
    /// The statistics of each window of 10 s.
    pub rows: Vec<Row>,
    /// The load bounds that were exceeded.
    pub broken: Vec<BrokenBound>,
    /// The names of the other invariants that were violated, each with its number of violations.
    pub violations: Vec<(String, u64)>,
    /// The details of the first violations that [`StormResult::violations`] counts.
    pub first_violations: Vec<Violation>,
    /// The datagrams of each message kind per agent and second, averaged over the run.
    pub kinds: Vec<(&'static str, f64)>,
    /// The nodes' counters at the end of the run, summed over all agents.
    pub counters: Vec<(&'static str, u64)>,
    /// The number of events that the simulator processed.
    pub steps: u64,
    /// A hash of the run's events.
    pub fingerprint: u64,
}

impl StormResult {
    /// Returns whether all bounds and invariants held and the run ended in the steady state.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.broken.is_empty() && self.violations.is_empty() && self.calm_since_s.is_some()
    }

    /// Returns one message for each reason why the run failed.
    #[must_use]
    pub fn failure_messages(&self) -> Vec<String> {
        let bounds = self.broken.iter().map(|it| {
            format!(
                "bound broken: {} ({} times, first at {:.1} s, worst {:.1})",
                it.bound, it.times, it.first_s, it.worst
            )
        });
        let invariants = self.violations.iter().map(|(invariant, times)| {
            let first = self
                .first_violations
                .iter()
                .find(|it| it.invariant == invariant);
            let message = first.map_or("", |first| first.message.as_str());
            format!("invariant broken: {invariant} ({times} times): {message}")
        });
        let not_converged = self
            .calm_since_s
            .is_none()
            .then(|| "not calm at the end".to_owned());
        bounds.chain(invariants).chain(not_converged).collect()
    }
}

/// Runs `storm` with `seed`, and returns its result together with `trace`.
#[must_use]
pub fn run_storm(storm: &Storm, seed: u64, trace: History) -> (StormResult, History) {
    let options = Options {
        cpu: Some(storm.cpu),
        hogs: if storm.scenario == StormScenario::Hogs {
            HOGS
        } else {
            0
        },
        // A reload needs an old and a new definition for each origin.
        checks: storm.options.checks * (1 + usize::from(storm.scenario.has_reload())),
        names: Some(storm.options.checks),
        ..storm.options
    };
    let plan = plan_storm(storm, &mut SeededRng::new(seed).fork(2));
    let mut world = World::new(options, seed, trace);
    world.oracles.continues_after_violations = true;
    driver::run_plan(&mut world, plan);
    oracle::check_steady_state(&mut world);
    collect_result(world, storm)
}

fn collect_result(world: World, storm: &Storm) -> (StormResult, History) {
    let seconds = |us: u64| us as f64 / SECOND_US as f64;
    let load = &world.load;
    let agent_s = storm.until_s as f64 * storm.options.nodes as f64;
    let kinds = MESSAGE_KINDS.iter().zip(load.by_kind);
    let mut counters = std::collections::BTreeMap::<&'static str, u64>::new();
    for agent in world.agents() {
        for (name, count) in agent.node().counters() {
            *counters.entry(name).or_default() += count;
        }
    }
    let threads = world.hosts.iter().filter_map(|it| it.gossip.as_ref());
    counters.insert(
        "bulk_paced",
        threads.map(|it| it.cpu.throttled_count()).sum(),
    );
    let result = StormResult {
        formed_s: load.steady.formed_us.map(seconds),
        calm_since_s: load.steady.since_us.map(seconds),
        trial_ended_s: load
            .overload_period
            .and_then(|(_, ended)| ended)
            .map(seconds),
        down_within_s: load.slowest_down_us.map(seconds),
        rows: load.rows.clone(),
        broken: load.broken.clone(),
        violations: world
            .oracles
            .broken
            .iter()
            .map(|(name, times)| ((*name).to_owned(), *times))
            .collect(),
        first_violations: world.oracles.violations.clone(),
        kinds: kinds
            .map(|(&kind, count)| (kind, count as f64 / agent_s))
            .collect(),
        counters: counters.into_iter().collect(),
        steps: world.measures.steps,
        fingerprint: world.trace.fingerprint(),
    };
    (result, world.trace)
}

fn plan_storm(storm: &Storm, rng: &mut SeededRng) -> Plan {
    let nodes = storm.options.nodes;
    let mut plan = vec![(0, Action::Phase(Phase::Settle))];
    let within_us = match storm.scenario {
        StormScenario::ColdStart => SECOND_US / 10,
        _ => storm.start_within_us,
    };
    let checks = storm.options.checks as u32;
    for host in 0..nodes {
        if storm.scenario.has_reload() {
            let take = (checks..2 * checks).collect();
            let give = Vec::new();
            plan.push((0, Action::Reload { host, take, give }));
        }
        let boot_us = host as u64 * within_us / nodes as u64 + rng.below(2_000);
        plan.push((boot_us, Action::Boot { host }));
    }
    plan_disturbance(storm, rng, &mut plan);
    plan.push((storm.until_s * SECOND_US, Action::Phase(Phase::Faults)));
    plan.sort_by_key(|(at_us, _)| *at_us);
    plan
}

/// Appends the actions of the scenario's disturbance to `plan`.
fn plan_disturbance(storm: &Storm, rng: &mut SeededRng, plan: &mut Plan) {
    let nodes = storm.options.nodes;
    let at_us = storm.at_s * SECOND_US;
    let mut mark_overload = |from_us: u64, to_us: u64| {
        plan.push((from_us, Action::Load { on: true }));
        plan.push((to_us, Action::Load { on: false }));
    };
    match storm.scenario {
        StormScenario::Start | StormScenario::ColdStart => {}
        StormScenario::SlowAll | StormScenario::SlowHalf | StormScenario::SlowOne => {
            mark_overload(at_us, at_us + SLOW_US);
            let hosts: Vec<usize> = match storm.scenario {
                StormScenario::SlowAll => (0..nodes).collect(),
                StormScenario::SlowHalf => rng.sample(nodes, nodes / 2),
                _ => vec![rng.index(nodes)],
            };
            for (at_us, times) in [(at_us, SLOWDOWN_FACTOR), (at_us + SLOW_US, 1.0)] {
                let hosts = hosts.clone();
                plan.push((at_us, Action::Slow { hosts, times }));
            }
            plan_few_origin_failures(storm, rng, plan);
        }
        StormScenario::Hogs => {
            mark_overload(at_us, at_us + HOG_US);
            plan.push((
                at_us,
                Action::HogCpu {
                    duration_us: HOG_US,
                },
            ));
            plan_few_origin_failures(storm, rng, plan);
        }
        StormScenario::RestartAll => {
            // The agents have 15 s to rejoin.
            mark_overload(at_us, at_us + 15 * SECOND_US);
            for host in 0..nodes {
                let fault = Fault::PopRestart;
                let down_us = at_us + rng.below(100_000);
                plan.push((down_us, Action::Kill { host, fault }));
                let up_us = at_us + SECOND_US + rng.below(100_000);
                plan.push((up_us, Action::Boot { host }));
            }
        }
        StormScenario::Reload => {
            mark_overload(at_us, at_us + 100_000);
            plan_reload(storm, rng, plan);
        }
        StormScenario::PullsLost => {
            mark_overload(at_us, at_us + FAULT_US);
            plan.push((at_us, Action::LosePulls(true)));
            plan.push((at_us + FAULT_US, Action::LosePulls(false)));
            plan_reload(storm, rng, plan);
        }
        // The recovery bound does not apply, because an agent resumes a check that it gave up only
        // after 30 s.
        StormScenario::NoPorts => {
            plan.push((at_us, Action::NobodyMeasures(true)));
            plan.push((at_us + FAULT_US, Action::NobodyMeasures(false)));
        }
        StormScenario::SlowNetwork => {
            mark_overload(0, storm.start_within_us + storm.options.interval_us);
            plan.push((0, Action::Delay { us: SLOW_DELAY_US }));
        }
        StormScenario::KillThird => {
            mark_overload(at_us, at_us + 5 * SECOND_US);
            for host in rng.sample(nodes, nodes / 3) {
                let fault = Fault::Crash;
                plan.push((at_us, Action::Kill { host, fault }));
            }
        }
        StormScenario::HalfDown => {
            mark_overload(at_us, at_us + FAULT_US);
            plan_mass_failure(storm, rng, plan);
        }
    }
}

/// Schedules a change of all check definitions on all hosts within 100 ms.
fn plan_reload(storm: &Storm, rng: &mut SeededRng, plan: &mut Plan) {
    let (checks, at_us) = (storm.options.checks as u32, storm.at_s * SECOND_US);
    for host in 0..storm.options.nodes {
        let take = (0..checks).collect();
        let give = (checks..2 * checks).collect();
        let when_us = at_us + rng.below(100_000);
        plan.push((when_us, Action::Reload { host, take, give }));
    }
}

/// Schedules the failure of one in [`FAILING_DIVISOR`] origins at the start of the disturbance. The
/// failed origins alternate between hanging and refusing connections.
fn plan_few_origin_failures(storm: &Storm, rng: &mut SeededRng, plan: &mut Plan) {
    let checks = storm.options.checks;
    let dying = rng.sample(checks, checks.div_ceil(FAILING_DIVISOR));
    let failure_modes = [OriginHealth::Hanging, OriginHealth::Refusing];
    for (check, health) in dying.into_iter().zip(failure_modes.into_iter().cycle()) {
        let (checks, fault) = (vec![check as u32], None);
        let action = Action::Origins {
            checks,
            health,
            fault,
        };
        plan.push((storm.at_s * SECOND_US, action));
    }
}

/// Schedules a period in which half of the origins refuse connections.
fn plan_mass_failure(storm: &Storm, rng: &mut SeededRng, plan: &mut Plan) {
    let (checks, at_us) = (storm.options.checks as u32, storm.at_s * SECOND_US);
    let half: Vec<u32> = (0..checks).filter(|_| rng.chance(0.5)).collect();
    let states = [
        (at_us, OriginHealth::Refusing),
        (at_us + FAULT_US, OriginHealth::Good),
    ];
    for (at_us, health) in states {
        let (checks, fault) = (half.clone(), None);
        plan.push((
            at_us,
            Action::Origins {
                checks,
                health,
                fault,
            },
        ));
    }
}
