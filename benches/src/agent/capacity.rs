//! Finds the highest rate that an agent sustains on schedule, and overloads the agent.

use std::fmt::Write as _;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use super::kind::Kind;
use super::origins::{Latency, Origins};
use super::process::{Agent, AgentConfig, CHECKS_MAX, Observation};
use super::report::{Report, Target};
use super::testbed::{Testbed, run_to_end};
use super::window::Timeline;
use super::{Part, Result};
use crate::probe::pairs::{median, ratio};
use crate::progress;

/// The number of origins that `watchfire bench probe` cycles through.
const ENGINE_TARGETS: u32 = 10_000;
/// The number of load steps into which the capacity search divides the bare probe engine's maximum
/// rate. The resolution is therefore 2.5 %.
const STEPS: u32 = 40;
/// The initial load and initial increment of the first capacity search, in units of `1 / STEPS` of
/// the probe engine's maximum rate.
const FIRST_SEARCH: (u32, u32) = (24, 4);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The agent's measured capacity for each check kind: the highest rate that it sustains on
/// schedule, in probes per second.
#[derive(Default)]
pub(super) struct Capacities(Vec<(Kind, u32)>);

impl Capacities {
    /// Runs the `capacity` and `overload` benchmarks for `kind`. Each round derives its overload
    /// from the capacity that the same round measured.
    pub(super) fn measure(
        &mut self,
        testbed: &Testbed,
        kind: Kind,
        report: &mut Report,
    ) -> Result<()> {
        let options = &testbed.options;
        let mut origins = Origins::start(testbed, kind, Latency::Immediate)?;
        let mut searches: Vec<Search> = Vec::new();
        let mut overloads = Vec::new();
        for round in 1..=options.rounds {
            progress::log(format_args!(
                "{}: round {round} of {}",
                kind.word(),
                options.rounds
            ));
            if options.includes(Part::Capacity) || options.capacity.is_none() {
                let start = searches.last().map_or(FIRST_SEARCH, |last| (last.steps, 1));
                searches.push(search(testbed, &mut origins, start)?);
            }
            let capacity = options
                .capacity
                .or(searches.last().map(|last| last.capacity));
            if let Some(capacity) = capacity.filter(|_| options.includes(Part::Overload)) {
                overloads.push(overload(testbed, &mut origins, capacity)?);
            }
        }
        if let Some(capacity) = median(column(&searches, |it| it.capacity.into())) {
            self.0.push((kind, capacity as u32));
            report_searches(kind, &searches, report);
        }
        if !overloads.is_empty() {
            report_overloads(kind, &overloads, report);
        }
        Ok(())
    }

    /// Returns the value of `--capacity`, or else the capacity already measured for `kind`. If
    /// neither exists, measures the capacity once.
    pub(super) fn get_or_search(&mut self, testbed: &Testbed, kind: Kind) -> Result<u32> {
        let measured = self.0.iter().find(|it| it.0 == kind).map(|it| it.1);
        if let Some(capacity) = testbed.options.capacity.or(measured) {
            return Ok(capacity);
        }
        let mut origins = Origins::start(testbed, kind, Latency::Immediate)?;
        let capacity = search(testbed, &mut origins, FIRST_SEARCH)?.capacity;
        self.0.push((kind, capacity));
        Ok(capacity)
    }
}

/// The result of one search for the highest probe rate that the agent sustains on schedule.
struct Search {
    engine_rate: f64,
    capacity: u32,
    /// The capacity in units of `engine_rate` divided by [`STEPS`].
    steps: u32,
    /// The measurement of the agent at the highest load that it sustained on schedule.
    observation: Observation,
}

fn search(testbed: &Testbed, origins: &mut Origins, start: (u32, u32)) -> Result<Search> {
    let kind = origins.kind.word();
    let engine_rate = measure_engine(testbed, origins)?;
    progress::log(format_args!("  {kind} bench probe: {engine_rate:.0}/s"));
    let load = |steps| ((engine_rate * f64::from(steps) / f64::from(STEPS)) as u32).min(CHECKS_MAX);
    let mut reusable: Option<Agent> = None;
    let mut best = None;
    let steps = find_highest(start, |steps| {
        let checks = load(steps);
        let mut agent = match reusable.take() {
            Some(mut agent) => agent.reload(origins, checks).map(|()| agent)?,
            None => Agent::start(testbed, &AgentConfig::new(testbed), origins, checks)?,
        };
        agent.settle()?;
        let observation = agent.observe(origins, testbed.window())?;
        progress::log(format_args!("  {kind} offered {checks}/s: {observation}"));
        let is_on_schedule = observation.window.is_on_schedule(checks);
        // An agent that fell behind is replaced, so that its backlog cannot affect the next load.
        if is_on_schedule {
            (reusable, best) = (Some(agent), Some(observation));
        }
        Ok(is_on_schedule)
    })?;
    let observation = best.ok_or_else(|| {
        format!(
            "the agent is not on schedule even at {} {kind} probes per second; \
             use a release build on an idle machine",
            load(1)
        )
    })?;
    Ok(Search {
        engine_rate,
        capacity: load(steps),
        steps,
        observation,
    })
}

/// Returns the highest value up to twice [`STEPS`] for which `passes` returns `true`, or 0 if there
/// is none.
pub(super) fn find_highest(
    (start, increment): (u32, u32),
    passes: impl FnMut(u32) -> Result<bool>,
) -> Result<u32> {
    let search = watchfire_sweep::Search {
        start,
        increment,
        max: 2 * STEPS,
        tolerance_percent: 0,
    };
    search.find_highest(passes)
}

/// Returns the maximum rate of `watchfire bench probe` against `origins`.
fn measure_engine(testbed: &Testbed, origins: &Origins) -> Result<f64> {
    let kind = origins.kind.word();
    let mut targets = String::new();
    for origin in 0..ENGINE_TARGETS {
        let address = origins.address(origin);
        match origins.kind {
            Kind::Tcp => writeln!(targets, "{address}")?,
            _ => writeln!(targets, "http://{address}/health")?,
        }
    }
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, targets)?;
    let mut command = Command::new(&testbed.watchfire);
    command
        .args(["bench", "probe", "--json", "--rate", "max", "--kind", kind])
        .args(["--backend", &testbed.options.backend])
        .args(["--duration", &testbed.options.seconds.to_string()])
        .arg("--targets")
        .arg(file.path());
    let output = testbed.on_prober_core(|| run_to_end(&mut command))??;
    let result: Value = serde_json::from_str(output.lines().last().unwrap_or_default())?;
    let is_valid = result["failed"] == 0 && result["not_measured"] == 0;
    let rate = result["rate_per_s"].as_f64().filter(|_| is_valid);
    Ok(rate.ok_or_else(|| format!("`watchfire bench probe` failed on healthy origins: {result}"))?)
}

/// The result of one run that offers the agent twice the probe rate that it can sustain.
struct Overload {
    capacity: u32,
    observation: Observation,
    /// The seconds from the end of the overload until the agent was on schedule again, or infinity
    /// if it did not recover.
    recovery_s: f64,
}

fn overload(testbed: &Testbed, origins: &mut Origins, capacity: u32) -> Result<Overload> {
    let kind = origins.kind.word();
    let (high, low) = (capacity * 2, capacity * 4 / 5);
    let mut agent = Agent::start(testbed, &AgentConfig::new(testbed), origins, low)?;
    agent.settle()?;
    progress::log(format_args!("  {kind} reload from {low} to {high} checks"));
    agent.reload(origins, high)?;
    // New origins are Unknown until they have been probed, but they must never be Down.
    let down = agent.settle()?;
    let mut observation = agent.observe(origins, testbed.window() * 2)?;
    observation.verdicts.down = observation.verdicts.down.max(down);
    progress::log(format_args!("  {kind} offered {high}/s: {observation}"));

    agent.reload(origins, low)?;
    let mut timeline = Timeline::start();
    while timeline.seconds_until_on_schedule(low).is_none() && timeline.elapsed() < RECOVERY_TIMEOUT
    {
        timeline.sample(origins)?;
        observation.verdicts.raise_to(agent.read_verdicts()?);
    }
    progress::log(format_args!(
        "  {kind} offered {low}/s again: {}",
        timeline.format_rates()
    ));
    Ok(Overload {
        capacity,
        observation,
        recovery_s: timeline
            .seconds_until_on_schedule(low)
            .unwrap_or(f64::INFINITY),
    })
}

fn column<T>(runs: &[T], value: impl Fn(&T) -> f64) -> Vec<f64> {
    runs.iter().map(value).collect()
}

fn report_searches(kind: Kind, searches: &[Search], report: &mut Report) {
    let capacities = column(searches, |it| it.capacity.into());
    let engine_rates = column(searches, |it| it.engine_rate);
    let cpu = column(searches, |it| it.observation.window.cpu_us_per_probe());
    let origin_core = column(searches, |it| it.observation.window.origin_utilization);
    let mut section = report.section(format!("capacity_{}", kind.word()));
    section.check(
        "vs_engine",
        ratio(&capacities, &engine_rates),
        Target::AtLeast(0.65),
    );
    section.add("rate_per_s", median(capacities));
    section.add("engine_rate_per_s", median(engine_rates));
    section.add("cpu_us", median(cpu));
    section.add("origin_core_utilization", median(origin_core));
    let others = column(searches, |it| it.observation.window.other_utilization);
    section.add("other_utilization", median(others));
}

fn report_overloads(kind: Kind, runs: &[Overload], report: &mut Report) {
    let rates = column(runs, |it| it.observation.window.rate);
    let capacities = column(runs, |it| it.capacity.into());
    let worst = |value: fn(&Overload) -> f64| runs.iter().map(value).reduce(f64::max);
    let typical =
        |value: fn(&Overload) -> Option<f64>| median(runs.iter().filter_map(value).collect());
    let unknown = worst(|it| it.observation.verdicts.unknown.into());
    let down = worst(|it| it.observation.verdicts.down.into());
    let origin_core = typical(|it| Some(it.observation.window.origin_utilization));
    let mut section = report.section(format!("overload_{}", kind.word()));
    section.check(
        "rate_vs_capacity",
        ratio(&rates, &capacities),
        Target::AtLeast(0.9),
    );
    section.check("unknown_max", unknown, Target::AtMost(0.0));
    section.check("down_max", down, Target::AtMost(0.0));
    section.check(
        "recovery_s_max",
        worst(|it| it.recovery_s),
        Target::AtMost(5.0),
    );
    section.add("rate_per_s", median(rates));
    section.add(
        "reported_connect_ms",
        typical(|it| it.observation.connect_ms),
    );
    section.add("interval_stretch", typical(|it| it.observation.stretch));
    section.add("origin_core_utilization", origin_core);
}
