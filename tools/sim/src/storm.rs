//! Loads that once kept themselves alive: a POP on processors that cost time,
//! tried in one way, and what became of it.
//!
//! Each scenario starts a POP, lets it become calm if it can, tries it, and
//! watches what it sends, probes and spends until the end. Nothing ends it
//! early: a storm is to be seen.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::Serialize;

use watchfire_testkit::SeededRng;

use crate::action::{Action, Phase, Plan};
use crate::clock::SECOND_US;
use crate::course;
use crate::cpu::Cores;
use crate::faults::Fault;
use crate::load::{BrokenBound, MESSAGE_KINDS, Row};
use crate::options::{CpuOptions, Options};
use crate::oracle::{self, Violation};
use crate::trace::History;
use crate::world::origin::OriginHealth;

use crate::world::World;

/// How a POP is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trial {
    /// Not at all: agents start one after another, as a script starts them.
    Start,
    /// All agents start within a tenth of a second.
    ColdStart,
    /// Everybody does everything ten times slower for five seconds.
    SlowAll,
    /// Half of all agents do.
    SlowHalf,
    /// One does.
    SlowOne,
    /// Busy loops share the cores for twenty seconds.
    Hogs,
    /// All are killed and started at once.
    RestartAll,
    /// All definitions change on all at once.
    Reload,
    /// A third of all agents is killed.
    KillThird,
    /// Half of all origins refuse for twenty seconds.
    HalfDown,
    /// All definitions change, and for twenty seconds no pull arrives: members live, and
    /// nobody learns who probes what.
    PullsLost,
    /// For twenty seconds nobody can measure half of the checks.
    NoPorts,
    /// Agents start on a network whose round trip takes 60 ms.
    SlowNetwork,
}

impl Trial {
    /// All of them.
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

    const fn reloads(self) -> bool {
        matches!(self, Self::Reload | Self::PullsLost)
    }

    /// For how long it is watched, seconds: until calm is due, and a little more.
    const fn watched_s(self) -> u64 {
        match self {
            Self::Start | Self::ColdStart | Self::SlowNetwork => 5,
            Self::SlowAll | Self::SlowHalf | Self::SlowOne | Self::Reload | Self::KillThird => 20,
            Self::Hogs | Self::RestartAll | Self::HalfDown | Self::PullsLost => 35,
            // What was given up is taken back after half a minute or a whole one.
            Self::NoPorts => 100,
        }
    }

    /// Its name.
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

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Trial {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|it| it.as_str() == text);
        known.ok_or_else(|| {
            let names = Self::ALL.map(Self::as_str).join(", ");
            format!("there is no such scenario; the names are {names}")
        })
    }
}

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Storm {
    /// How the POP is tried.
    pub scenario: Trial,
    /// Nodes, checks, interval, fast interval, timeout.
    pub options: Options,
    /// How the processors are.
    pub cpu: CpuOptions,
    /// From the first start to the last in [`Trial::Start`] and before
    /// every other trial, microseconds.
    pub start_within_us: u64,
    /// When the trial begins, seconds.
    pub at_s: u64,
    /// When all ends, seconds.
    pub until_s: u64,
}

impl Storm {
    /// The storm of a seed, in a POP of one of these sizes: 26 seeds in a row are every trial
    /// on cores of their own and on two that all share. Each doubling of the size is as likely
    /// as any other.
    #[must_use]
    pub fn drawn(seed: u64, nodes: RangeInclusive<usize>, checks_each: usize) -> Self {
        let mut rng = SeededRng::new(seed).fork(3);
        let (least, most) = (*nodes.start(), *nodes.end());
        let nodes = loop {
            let nodes = least + rng.index(most - least + 1);
            if rng.index(nodes) < least {
                break nodes;
            }
        };
        let scenario = Trial::ALL[(seed % Trial::ALL.len() as u64) as usize];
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
            until_s: at_s + scenario.watched_s(),
        }
    }
}

/// From one start of an agent to the next, as a script takes.
pub const START_APART_US: u64 = 50_000;
/// From the last start to a drawn trial, seconds.
const FORMING_S: u64 = 20;
/// How many times slower the slow are, and for how long.
const SLOW_TIMES: f64 = 10.0;
const SLOW_US: u64 = 5 * SECOND_US;
/// How long busy loops run, and how many there are.
const HOG_US: u64 = 20 * SECOND_US;
/// How many there are.
pub const HOGS: usize = 100;
/// While agents are slow or beside busy loops, one origin in so many dies.
const DYING_DIVISOR: usize = 200;
/// One way through a slow network.
const SLOW_DELAY_US: u64 = 30_000;
/// How long origins are down, pulls lost, or ports used up.
const TROUBLE_US: u64 = 20 * SECOND_US;

/// What became of it.
#[derive(Clone, Debug, Serialize)]
pub struct StormResult {
    /// When everybody knew everybody, seconds after the first start.
    pub formed_s: Option<f64>,
    /// Since when all is calm, to the end: nobody suspected, one prober per
    /// check.
    pub calm_since_s: Option<f64>,
    /// When the trial ended, if there was one.
    pub trial_ended_s: Option<f64>,
    /// From the first probe of an origin that died under load to its Down in every table,
    /// seconds at most.
    pub down_within_s: Option<f64>,
    /// Windows of ten seconds.
    pub rows: Vec<Row>,
    /// Bounds that did not hold.
    pub broken: Vec<BrokenBound>,
    /// Other invariants that did not hold, how often each, and the first of
    /// them.
    pub violations: Vec<(String, u64)>,
    /// See [`StormResult::violations`].
    pub first_violations: Vec<Violation>,
    /// Datagrams of each kind, per agent and second over the whole run.
    pub kinds: Vec<(&'static str, f64)>,
    /// The node's counters with the greatest sums over all agents, at the end.
    pub counters: Vec<(&'static str, u64)>,
    /// Events that the simulator carried out.
    pub steps: u64,
    /// Of the whole history.
    pub fingerprint: u64,
}

impl StormResult {
    /// No bound was broken, and all was calm in the end.
    #[must_use]
    pub fn is_well(&self) -> bool {
        self.broken.is_empty() && self.violations.is_empty() && self.calm_since_s.is_some()
    }

    /// What is not well, a line each.
    #[must_use]
    pub fn complaints(&self) -> Vec<String> {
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
            let words = first.map_or("", |first| first.words.as_str());
            format!("invariant broken: {invariant} ({times} times): {words}")
        });
        let restless = self
            .calm_since_s
            .is_none()
            .then(|| "not calm at the end".to_owned());
        bounds.chain(invariants).chain(restless).collect()
    }
}

/// Runs one.
#[must_use]
pub fn run(storm: &Storm, seed: u64, trace: History) -> (StormResult, History) {
    let options = Options {
        cpu: Some(storm.cpu),
        hogs: if storm.scenario == Trial::Hogs {
            HOGS
        } else {
            0
        },
        // The old definitions and the new ones.
        checks: storm.options.checks * (1 + usize::from(storm.scenario.reloads())),
        names: Some(storm.options.checks),
        ..storm.options
    };
    let plan = plan(storm, &mut SeededRng::new(seed).fork(2));
    let mut world = World::new(options, seed, trace);
    world.oracles.goes_on = true;
    course::run(&mut world, plan);
    oracle::judge_rest(&mut world);
    weathered(world, storm)
}

fn weathered(world: World, storm: &Storm) -> (StormResult, History) {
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
    let weathered = StormResult {
        formed_s: load.calm.formed_us.map(seconds),
        calm_since_s: load.calm.since_us.map(seconds),
        trial_ended_s: load.loaded.and_then(|(_, ended)| ended).map(seconds),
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
    (weathered, world.trace)
}

fn plan(storm: &Storm, rng: &mut SeededRng) -> Plan {
    let nodes = storm.options.nodes;
    let mut plan = vec![(0, Action::Phase(Phase::Settle))];
    let within_us = match storm.scenario {
        Trial::ColdStart => SECOND_US / 10,
        _ => storm.start_within_us,
    };
    let checks = storm.options.checks as u32;
    for host in 0..nodes {
        if storm.scenario.reloads() {
            let take = (checks..2 * checks).collect();
            let give = Vec::new();
            plan.push((0, Action::Reload { host, take, give }));
        }
        let boot_us = host as u64 * within_us / nodes as u64 + rng.below(2_000);
        plan.push((boot_us, Action::Boot { host }));
    }
    try_pop(storm, rng, &mut plan);
    plan.push((storm.until_s * SECOND_US, Action::Phase(Phase::Turmoil)));
    plan.sort_by_key(|(at_us, _)| *at_us);
    plan
}

/// Lays out what the POP is tried by.
fn try_pop(storm: &Storm, rng: &mut SeededRng, plan: &mut Plan) {
    let nodes = storm.options.nodes;
    let at_us = storm.at_s * SECOND_US;
    let mut trial = |from_us: u64, to_us: u64| {
        plan.push((from_us, Action::Load { on: true }));
        plan.push((to_us, Action::Load { on: false }));
    };
    match storm.scenario {
        Trial::Start | Trial::ColdStart => {}
        Trial::SlowAll | Trial::SlowHalf | Trial::SlowOne => {
            trial(at_us, at_us + SLOW_US);
            let hosts: Vec<usize> = match storm.scenario {
                Trial::SlowAll => (0..nodes).collect(),
                Trial::SlowHalf => rng.sample(nodes, nodes / 2),
                _ => vec![rng.index(nodes)],
            };
            for (at_us, times) in [(at_us, SLOW_TIMES), (at_us + SLOW_US, 1.0)] {
                let hosts = hosts.clone();
                plan.push((at_us, Action::Slow { hosts, times }));
            }
            kill_few(storm, rng, plan);
        }
        Trial::Hogs => {
            trial(at_us, at_us + HOG_US);
            plan.push((at_us, Action::Hog { for_us: HOG_US }));
            kill_few(storm, rng, plan);
        }
        Trial::RestartAll => {
            // Fifteen seconds are for the joining.
            trial(at_us, at_us + 15 * SECOND_US);
            for host in 0..nodes {
                let why = Fault::PopRestart;
                let down_us = at_us + rng.below(100_000);
                plan.push((down_us, Action::Kill { host, why }));
                let up_us = at_us + SECOND_US + rng.below(100_000);
                plan.push((up_us, Action::Boot { host }));
            }
        }
        Trial::Reload => {
            trial(at_us, at_us + 100_000);
            reload(storm, rng, plan);
        }
        Trial::PullsLost => {
            trial(at_us, at_us + TROUBLE_US);
            plan.push((at_us, Action::LosePulls(true)));
            plan.push((at_us + TROUBLE_US, Action::LosePulls(false)));
            reload(storm, rng, plan);
        }
        // No bound on calm: who gave a check up takes it back half a minute later.
        Trial::NoPorts => {
            plan.push((at_us, Action::NobodyMeasures(true)));
            plan.push((at_us + TROUBLE_US, Action::NobodyMeasures(false)));
        }
        Trial::SlowNetwork => {
            trial(0, storm.start_within_us + storm.options.interval_us);
            plan.push((0, Action::Delay { us: SLOW_DELAY_US }));
        }
        Trial::KillThird => {
            trial(at_us, at_us + 5 * SECOND_US);
            for host in rng.sample(nodes, nodes / 3) {
                let why = Fault::Crash;
                plan.push((at_us, Action::Kill { host, why }));
            }
        }
        Trial::HalfDown => {
            trial(at_us, at_us + TROUBLE_US);
            turn_half(storm, rng, plan);
        }
    }
}

/// All definitions change on all, within a tenth of a second.
fn reload(storm: &Storm, rng: &mut SeededRng, plan: &mut Plan) {
    let (checks, at_us) = (storm.options.checks as u32, storm.at_s * SECOND_US);
    for host in 0..storm.options.nodes {
        let take = (0..checks).collect();
        let give = (checks..2 * checks).collect();
        let when_us = at_us + rng.below(100_000);
        plan.push((when_us, Action::Reload { host, take, give }));
    }
}

/// One origin in [`DYING_DIVISOR`] dies as the load begins; every other one of them hangs.
fn kill_few(storm: &Storm, rng: &mut SeededRng, plan: &mut Plan) {
    let checks = storm.options.checks;
    let dying = rng.sample(checks, checks.div_ceil(DYING_DIVISOR));
    let ways = [OriginHealth::Hanging, OriginHealth::Refusing];
    for (check, health) in dying.into_iter().zip(ways.into_iter().cycle()) {
        let (checks, why) = (vec![check as u32], None);
        let action = Action::Origins {
            checks,
            health,
            why,
        };
        plan.push((storm.at_s * SECOND_US, action));
    }
}

/// Half of all origins refuse for a while.
fn turn_half(storm: &Storm, rng: &mut SeededRng, plan: &mut Plan) {
    let (checks, at_us) = (storm.options.checks as u32, storm.at_s * SECOND_US);
    let half: Vec<u32> = (0..checks).filter(|_| rng.chance(0.5)).collect();
    let states = [
        (at_us, OriginHealth::Refusing),
        (at_us + TROUBLE_US, OriginHealth::Good),
    ];
    for (at_us, health) in states {
        let (checks, why) = (half.clone(), None);
        plan.push((
            at_us,
            Action::Origins {
                checks,
                health,
                why,
            },
        ));
    }
}
