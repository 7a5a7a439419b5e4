//! Plays the workload of the lab's `full-size` scenario through a shortage of CPU time.
//!
//! All agents share two cores. The run measures their demand, then slows the cores until they supply
//! only a part of it, and finally restores their speed.

mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use self::workload::Workload;
use crate::action::Phase;
use crate::clock::SECOND_US;
use crate::cpu::Cores;
use crate::driver::{self, command, process};
use crate::load::{MESSAGE_KINDS, Totals};
use crate::options::{CpuOptions, Options};
use crate::oracle::bounds::collect_totals;
use crate::reports::{ReportOptions, ReportScenario};
use crate::trace::History;
use crate::world::World;
use crate::world::catalog::Catalog;

const CORES: usize = 2;

/// The probes per second and agent of `full-size`.
const PROBES_PER_AGENT_S: u64 = 10;

/// The length of the normal period, of the recovery, and of the period after the recovery.
const PERIOD_S: u64 = 30;

/// The greatest gossip during the shortage, relative to the normal period.
const GOSSIP_GROWTH: f64 = 1.5;

/// The greatest p99 of the time to the last table after the recovery, in milliseconds.
const SPREAD_P99_MS: f64 = 1_000.0;

/// The slowness of the cores in a cold start. The formed POP then needs three quarters of them.
const COLD_START_SLOWNESS: f64 = 3.0;

/// The parameters of a run.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Shortage {
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 168, value_parser = clap::value_parser!(u16).range(4..=1_024))]
    pub nodes: u16,
    /// Check interval, in seconds. The number of checks follows from 10 probes per second and agent.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(3..=90))]
    pub interval_s: u64,
    /// CPU time that the agents get during the shortage, as a percentage of their normal demand.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u8).range(5..))]
    pub supply_percent: u8,
    /// Length of the shortage, in seconds. One agent crashes halfway through it.
    #[arg(long, default_value_t = 180, value_parser = clap::value_parser!(u64).range(2..=3_600))]
    pub seconds: u64,
}

/// The measurements of one period. The rates are per agent and second.
#[derive(Clone, Debug, Serialize)]
pub struct Period {
    /// The period's name.
    pub name: &'static str,
    /// The bytes of datagrams and of streams.
    pub bytes_per_s: f64,
    /// The streams' part of that.
    pub stream_bytes_per_s: f64,
    /// The datagrams of each kind.
    pub datagrams_per_s: Vec<(&'static str, f64)>,
    /// The scheduled probes.
    pub probes_per_s: f64,
    /// The probes for votes and for tests of the path.
    pub extra_probes_per_s: f64,
    /// The used share of the cores.
    pub busy_percent: f64,
    /// The gossip threads' part of that.
    pub gossip_percent: f64,
    /// The suspicions that an agent has learned of.
    pub suspicions_per_s: f64,
    /// The verdicts that have reached all tables.
    pub changes: usize,
    /// The median time from their write to the last table.
    pub spread_p50_ms: Option<f64>,
    /// The p99 of that time.
    pub spread_p99_ms: Option<f64>,
    /// The growth of the agents' counters.
    pub counters_per_s: BTreeMap<&'static str, f64>,
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct ShortageResult {
    /// The normal period, the shortage, the recovery, and the period after it.
    pub periods: [Period; 4],
    /// The checks whose verdict has become Unknown in any table.
    pub lost_verdicts: usize,
    /// The running members that were declared dead, counted once by each observer.
    pub false_deaths: u64,
    /// The Down verdicts of healthy origins.
    pub false_downs: u64,
    /// The time until all agents had declared the crashed one dead, if they did during the shortage.
    pub crash_detected_s: Option<u64>,
}

/// The result of a cold start on saturated cores.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct ColdStartResult {
    /// The suspicions, counted once by each observer.
    pub suspicions: u64,
    /// The running members that were declared dead, counted once by each observer.
    pub false_deaths: u64,
    /// Whether each agent lists all others as living at the end.
    pub has_formed: bool,
}

impl ShortageResult {
    /// Returns the gossip during the shortage, relative to the normal period.
    #[must_use]
    pub fn gossip_ratio(&self) -> f64 {
        self.periods[1].bytes_per_s / self.periods[0].bytes_per_s
    }

    /// Returns whether the shortage has only slowed the POP down.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        let has_recovered = self.periods[3]
            .spread_p99_ms
            .is_some_and(|ms| ms <= SPREAD_P99_MS);
        (self.lost_verdicts, self.false_deaths, self.false_downs) == (0, 0, 0)
            && self.gossip_ratio() <= GOSSIP_GROWTH
            && has_recovered
    }
}

impl Shortage {
    /// Plays the run with `seed`, and writes its events to `trace`.
    #[must_use]
    pub fn run(&self, seed: u64, trace: History) -> (ShortageResult, History) {
        let (mut world, mut workload) = self.start_pop(seed, trace);
        world.phase = Phase::Single;
        let before = collect_totals(&world);
        let normal = measure(&mut world, "normal", |world| {
            workload.run_for(world, PERIOD_S)
        });
        set_slowness(
            &mut world,
            1e4 / normal.busy_percent / f64::from(self.supply_percent),
        );
        let mut crash_detected_s = None;
        let shortage = measure(&mut world, "shortage", |world| {
            workload.run_for(world, self.seconds / 2);
            process::kill_agent(world, seed as usize % usize::from(self.nodes));
            for second in 1..=self.seconds.div_ceil(2) {
                workload.run_for(world, 1);
                if crash_detected_s.is_none() && do_all_know_of_a_death(world) {
                    crash_detected_s = Some(second);
                }
            }
        });
        set_slowness(&mut world, 1.0);
        let recovery = measure(&mut world, "recovery", |world| {
            workload.run_for(world, PERIOD_S)
        });
        // A verdict that is still missing somewhere counts for the next period.
        let after = measure(&mut world, "after", |world| {
            workload.run_for(world, PERIOD_S)
        });
        let result = ShortageResult {
            periods: [normal, shortage, recovery, after],
            lost_verdicts: world.load.lost.len(),
            false_deaths: world.load.died - before.died,
            false_downs: world.load.false_downs - before.false_downs,
            crash_detected_s,
        };
        (result, world.trace)
    }

    /// Starts all agents at once on slow cores, where datagrams wait in sockets for up to half a minute.
    #[must_use]
    pub fn run_cold_start(&self, seed: u64, trace: History) -> (ColdStartResult, History) {
        let mut world = self.start_agents(seed, trace, COLD_START_SLOWNESS);
        driver::run_events_until(&mut world, self.seconds * SECOND_US);
        let living_counts = world.agents().map(|agent| {
            let members = agent.node().members();
            members.filter(|member| member.state.is_living()).count()
        });
        let result = ColdStartResult {
            suspicions: world.load.suspected,
            false_deaths: world.load.died,
            has_formed: living_counts.min() >= Some(usize::from(self.nodes) - 1),
        };
        (result, world.trace)
    }

    /// Returns a POP that has formed, and whose workload has reached its usual rate.
    fn start_pop(&self, seed: u64, trace: History) -> (World, Workload) {
        // The start is not the subject, so the cores are faster until the POP has formed.
        let mut world = self.start_agents(seed, trace, 0.05);
        driver::run_events_until(&mut world, (15 + 2 * self.interval_s) * SECOND_US);
        let mut workload = Workload::new(&mut world, self.check_count(), seed);
        workload.run_for(&mut world, self.warm_up_s() / 2);
        set_slowness(&mut world, 1.0);
        workload.run_for(&mut world, self.warm_up_s() / 2);
        (world, workload)
    }

    fn check_count(&self) -> usize {
        usize::from(self.nodes) * (PROBES_PER_AGENT_S * self.interval_s) as usize
    }

    const fn warm_up_s(&self) -> u64 {
        8 * self.interval_s
    }

    fn start_agents(&self, seed: u64, trace: History, slowness: f64) -> World {
        let (nodes, checks) = (usize::from(self.nodes), self.check_count());
        let edits =
            (self.warm_up_s() + 3 * PERIOD_S + self.seconds).div_ceil(workload::EDIT_PERIOD_S);
        let options = Options {
            nodes,
            checks: checks + edits as usize,
            interval_us: self.interval_s * SECOND_US,
            timeout_us: Some(2 * SECOND_US),
            cpu: Some(CpuOptions::with_cores(Cores::Shared(CORES))),
            // This scenario has HTTP checks in many networks.
            reports: Some(ReportOptions::new(ReportScenario::SingleHttp)),
            ..Options::default()
        };
        let mut world = World::new(options, seed, trace);
        world.oracles.continues_after_violations = true;
        let specs = world
            .catalog
            .specs
            .iter()
            .map(|spec| watchfire_probe_core::CheckDraft {
                avoids: true,
                ..spec.to_draft()
            })
            .map(|draft| Arc::new(draft.build().expect("the check was valid")));
        let names = (0..).map(|number: u32| format!("origin-{number}").into());
        world.catalog = Catalog::from_specs(names.zip(specs));
        world.script.configure = Some(Box::new(|config| {
            config.join_timeout = Duration::from_secs(600)
        }));
        set_slowness(&mut world, slowness);
        for host in 0..nodes {
            world.hosts[host].config[checks..].fill(false);
            command::start_agent(&mut world, host);
        }
        world
    }
}

fn do_all_know_of_a_death(world: &World) -> bool {
    (world.agents()).all(|agent| agent.node().members().any(|it| !it.state.is_living()))
}

fn set_slowness(world: &mut World, factor: f64) {
    world
        .hosts
        .iter_mut()
        .for_each(|host| host.slowness = factor);
}

fn sum_counters(world: &World) -> BTreeMap<&'static str, u64> {
    let mut sums = BTreeMap::new();
    for (name, count) in world.agents().flat_map(|agent| agent.node().counters()) {
        *sums.entry(name).or_default() += count;
    }
    sums
}

/// Measures the period that `run` plays.
fn measure(world: &mut World, name: &'static str, run: impl FnOnce(&mut World)) -> Period {
    let (began_us, before, kinds) = (world.now_us, collect_totals(world), world.load.by_kind);
    let counters_before = sum_counters(world);
    run(world);
    let after = collect_totals(world);
    let seconds = (world.now_us - began_us) as f64 / SECOND_US as f64;
    let agent_seconds = seconds * world.hosts.len() as f64;
    let grown = |select: fn(&Totals) -> u64| (select(&after) - select(&before)) as f64;
    let to_percent = |ns: f64| ns / 1e7 / seconds / CORES as f64;
    let datagrams = (0..kinds.len()).map(|kind| {
        let sent = world.load.by_kind[kind] - kinds[kind];
        (MESSAGE_KINDS[kind], sent as f64 / agent_seconds)
    });
    let counters = sum_counters(world).into_iter().map(|(name, count)| {
        let grown = count.saturating_sub(counters_before[name]);
        (name, grown as f64 / agent_seconds)
    });
    let counters_per_s = counters.collect();
    let spread_ms = std::mem::take(&mut world.measures.spread_ms);
    Period {
        name,
        bytes_per_s: grown(|totals| totals.bytes + totals.bulk) / agent_seconds,
        stream_bytes_per_s: grown(|totals| totals.bulk) / agent_seconds,
        datagrams_per_s: datagrams.filter(|(_, rate)| *rate > 0.0).collect(),
        probes_per_s: grown(|totals| totals.probes) / agent_seconds,
        extra_probes_per_s: grown(|totals| totals.asked) / agent_seconds,
        busy_percent: to_percent(grown(|totals| totals.gossip_ns + totals.probe_ns)),
        gossip_percent: to_percent(grown(|totals| totals.gossip_ns)),
        suspicions_per_s: grown(|totals| totals.suspected) / agent_seconds,
        changes: spread_ms.len(),
        spread_p50_ms: spread_ms.median(),
        spread_p99_ms: spread_ms.percentile(0.99),
        counters_per_s,
    }
}
