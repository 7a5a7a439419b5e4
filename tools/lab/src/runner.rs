//! Runs scenarios, and compares their metrics with the bounds.

pub(crate) mod series;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use serde::Serialize;

use self::series::Timelines;
use crate::analysis::lines::MemberEvent;
use crate::analysis::span::TimeSpan;
use crate::analysis::stats::{self, format_metric};
use crate::cleanup::{self, Reaper};
use crate::clock::{self, Micros};
use crate::lab::Lab;
use crate::run_paths::run_id;
use crate::sampler;
use crate::scenario::Scenario;
use crate::steps;
use crate::values::Bound;

/// The maximum number of times that a run is repeated because machine stalls invalidated it.
const REPEATS_MAX: usize = 4;

/// The result of one run of a scenario.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Run {
    /// The seed of the run's random choices.
    pub(crate) seed: u64,
    /// Whether the run completed and met every bound.
    pub(crate) passed: bool,
    /// The error that ended the run early, if any.
    pub(crate) error: Option<String>,
    /// Whether the run is inconclusive: some metrics were out of bounds, but only in steps during
    /// which the machine stalled.
    pub(crate) void: bool,
    /// The number of earlier attempts that were discarded because the machine stalled.
    pub(crate) replays: usize,
    /// The result of comparing each bound with its metric.
    pub(crate) verdicts: Vec<BoundResult>,
    /// All metrics of the run, by name.
    pub(crate) metrics: BTreeMap<String, f64>,
    /// The progress messages, each with its time in seconds since the start of the run.
    pub(crate) timeline: Vec<(f64, String)>,
    /// The periods during which the machine stalled.
    pub(crate) voids: Vec<TimeSpan>,
    /// The unexpected exits of agents: the agent's index, its exit status and its last log lines.
    pub(crate) exits: Vec<(usize, String, String)>,
    /// The time series for the plots.
    #[serde(skip)]
    pub(crate) series: Timelines,
}

impl Run {
    /// Returns a description of each bound that the run missed.
    pub(crate) fn describe_missed_bounds(&self) -> impl Iterator<Item = String> {
        let missed = self.verdicts.iter().filter(|verdict| !verdict.holds);
        missed.map(|it| {
            format!(
                "{} is {}, must be {}",
                it.metric,
                format_metric(it.value),
                it.bound
            )
        })
    }
}

/// The result of comparing one metric with its bound.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct BoundResult {
    /// The name of the metric.
    pub(crate) metric: String,
    /// The bound, formatted as text.
    pub(crate) bound: String,
    /// The measured value, or `None` if the run did not produce the metric.
    pub(crate) value: Option<f64>,
    /// Whether the value is within the bound.
    pub(crate) holds: bool,
}

/// The binaries and the log destination of a run.
#[derive(Clone, Debug)]
pub(crate) struct Options<'a> {
    /// The agent binary under test.
    pub(crate) program: &'a Path,
    /// The second agent binary, for scenarios that mix two builds.
    pub(crate) other: Option<&'a Path>,
    /// The nginx module, for scenarios that run nginx beside the agents.
    pub(crate) nginx_module: Option<&'a Path>,
    /// The directory in which the logs are saved, or `None` to discard them.
    pub(crate) keep: Option<&'a Path>,
}

/// Runs `scenario`, and repeats it up to [`REPEATS_MAX`] times if machine stalls invalidate the result.
pub(crate) fn run_scenario(scenario: &Scenario, options: &Options<'_>, seed: u64) -> Run {
    let mut run = run_once(scenario, options, seed);
    while run.void && run.replays < REPEATS_MAX {
        for missed in run.describe_missed_bounds() {
            eprintln!("  void: {missed}");
        }
        eprintln!("  the machine stood still: playing it again");
        run = Run {
            replays: run.replays + 1,
            ..run_once(scenario, options, seed)
        };
    }
    run
}

fn run_once(scenario: &Scenario, options: &Options<'_>, seed: u64) -> Run {
    with_lab(scenario, options, seed, |lab| run_steps(lab, scenario))
}

/// Sets up a lab for `scenario`, calls `act` on it, compares the metrics with the scenario's
/// expected ranges, and cleans up.
pub(crate) fn with_lab(
    scenario: &Scenario,
    options: &Options<'_>,
    seed: u64,
    act: impl FnOnce(&mut Lab) -> Result<()>,
) -> Run {
    static RUNS: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);
    let number = RUNS.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let id = run_id(number);
    let played = Reaper::start(&id).and_then(|reaper| {
        let programs = (options.program, options.other);
        let mut lab = Lab::set_up(scenario, programs, options.nginx_module, &id, seed)?;
        let failed = act(&mut lab).err();
        let run = evaluate_run(&mut lab, scenario, seed, failed.map(|e| format!("{e:#}")));
        if let Some(dir) = options.keep {
            save_logs(&lab, dir);
        }
        drop(lab);
        cleanup::remove_run(&id);
        drop(reaper);
        Ok(run)
    });
    played.unwrap_or_else(|error| Run {
        seed,
        passed: false,
        error: Some(format!("{error:#}")),
        void: false,
        replays: 0,
        verdicts: Vec::new(),
        metrics: BTreeMap::new(),
        timeline: Vec::new(),
        voids: Vec::new(),
        exits: Vec::new(),
        series: Timelines::default(),
    })
}

fn run_steps(lab: &mut Lab, scenario: &Scenario) -> Result<()> {
    for step in &scenario.steps {
        steps::run_step(lab, step)?;
        if let Some(missed) = lab.missed.take() {
            bail!("{missed}; the steps after it were not played");
        }
    }
    // Waits for the last log lines and a final scan of the tables.
    lab.sleep(Duration::from_millis(700))
}

fn evaluate_run(lab: &mut Lab, scenario: &Scenario, seed: u64, error: Option<String>) -> Run {
    record_run_metrics(lab);
    let verdicts = evaluate_bounds(&scenario.expect, &lab.metrics);
    let begun = lab.begun;
    Run {
        seed,
        passed: error.is_none() && verdicts.iter().all(|verdict| verdict.holds),
        void: error.is_none() && are_misses_due_to_stalls(&verdicts, &lab.stalled),
        error,
        replays: 0,
        verdicts,
        metrics: lab.metrics.clone(),
        timeline: lab
            .timeline
            .iter()
            .map(|(at, text)| (clock::seconds(at - begun), text.clone()))
            .collect(),
        voids: lab.canary.stalls(),
        exits: lab
            .exits
            .iter()
            .map(|exit| (exit.agent, exit.how.clone(), exit.last_log_lines.clone()))
            .collect(),
        series: Timelines::from_lab(lab),
    }
}

/// Compares `metrics` with each bound in `expect`.
fn evaluate_bounds(
    expect: &BTreeMap<String, Bound>,
    metrics: &BTreeMap<String, f64>,
) -> Vec<BoundResult> {
    let verdict = |(metric, bound): (&String, &Bound)| {
        let value = metrics.get(metric).copied();
        BoundResult {
            metric: metric.clone(),
            bound: bound.to_string(),
            value,
            holds: bound.contains(value),
        }
    };
    expect.iter().map(verdict).collect()
}

/// Returns whether at least one metric is out of bounds and all such metrics belong to the steps in
/// `stalled`, during which the machine stalled. A stall never excuses a `run.*` metric, so a false
/// Down verdict still fails the run.
fn are_misses_due_to_stalls(verdicts: &[BoundResult], stalled: &BTreeSet<String>) -> bool {
    let mut missed = verdicts.iter().filter(|it| !it.holds).peekable();
    missed.peek().is_some()
        && missed.all(|it| {
            let step = it.metric.split_once('.').map(|(step, _)| step);
            step.is_some_and(|step| stalled.contains(step))
        })
}

/// The maximum number of lost verdicts that a run logs.
const LOST_LOGGED_MAX: usize = 10;

/// Records the metrics that cover the whole run, such as `run.false_downs`.
fn record_run_metrics(lab: &mut Lab) {
    let end = clock::now();
    let length = clock::seconds(end - lab.begun);
    let (false_downs, lost) = {
        let board = lab.observer.lock_observations();
        (board.false_downs.len(), board.lost.clone())
    };
    for (origin, (at, table)) in lost.iter().take(LOST_LOGGED_MAX) {
        let at_s = clock::seconds(at - lab.begun);
        lab.log(format!(
            "o{origin} lost its verdict on n{table} at {at_s:.1} s"
        ));
    }
    lab.record_metric("run", "false_downs", false_downs as f64);
    lab.record_metric("run", "verdicts_lost", lost.len() as f64);
    lab.record_metric("run", "exits", lab.exits.len() as f64);
    lab.record_metric("run", "seconds", length);
    lab.record_metric("run", "voided", lab.voided as f64);
    let pop = &lab.scenario.pop;
    for (what, length) in [("interval_s", pop.interval), ("timeout_s", pop.timeout)] {
        lab.record_metric("run", what, length.0.as_secs_f64());
    }
    let path = lab.distance.as_ref().map(|path| path.meter.metrics());
    for (what, value) in path.unwrap_or_default() {
        lab.record_metric("distance", &what, value);
    }
    let still: Micros = lab.canary.stalls().iter().map(|void| void.length()).sum();
    lab.record_metric("run", "still_s", clock::seconds(still));
    let seconds = sampler::rates_per_second(&lab.sampler.samples());
    let worst = |of: fn(&sampler::UsageRates) -> &Vec<f64>| {
        let all: Vec<f64> = seconds
            .iter()
            .flat_map(|second| of(second).clone())
            .collect();
        stats::percentile(&all, 1.0).unwrap_or(0.0)
    };
    let (packets, bytes, bulk) = (
        worst(|second| &second.packets),
        worst(|second| &second.bytes),
        worst(|second| &second.bulk),
    );
    lab.record_metric("run", "packets_worst_s", packets);
    lab.record_metric("run", "bytes_worst_s", bytes);
    lab.record_metric("run", "bulk_worst_s", bulk);
    let observer = lab.observer.cpu_ns() as f64 / 1e9 / length * 100.0;
    lab.record_metric("run", "observer_percent", observer);
    let log_counts = {
        let record = lab.journal.lock_parsed_logs();
        let count = |word| {
            record
                .member_events
                .iter()
                .filter(|log_counts| log_counts.what == word)
                .count() as f64
        };
        [
            ("suspicions_told", count(MemberEvent::Suspected)),
            ("deaths_told", count(MemberEvent::Died)),
            ("downs_told", record.downs_logged as f64),
            ("probes", record.probes.len() as f64),
        ]
    };
    for (what, value) in log_counts {
        lab.record_metric("run", what, value);
    }
}

/// Copies the logs of the agents, the origins and the resolver into `dir`, which outlives the run.
fn save_logs(lab: &Lab, dir: &Path) {
    let copy = |from: &Path, to: String| {
        if let Err(error) = std::fs::copy(from, dir.join(&to)) {
            eprintln!("  cannot keep {to}: {error}");
        }
    };
    if let Err(error) = std::fs::create_dir_all(dir) {
        eprintln!("  cannot make {}: {error}", dir.display());
        return;
    }
    for agent in 0..lab.agents.len() {
        if lab.agents.dirs.log_path(agent).exists() {
            copy(&lab.agents.dirs.log_path(agent), format!("n{agent}.log"));
        }
    }
    copy(&lab.origins.access_log_path(), "access.log".to_owned());
    if let Some(resolver) = &lab.resolver {
        copy(resolver.log_path(), "queries.log".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_scenario(expect: &str) -> Scenario {
        let text = format!(
            "about = \"x\"\nstep = []\n[pop]\nagents = 1\nchecks = 1\ninterval = \"1s\"\n\
             [expect]\n{expect}\n"
        );
        Scenario::parse(&text, Path::new("x.toml")).unwrap()
    }

    #[test]
    fn an_expectation_can_fail() {
        let expect = build_scenario("\"steady.ratio\" = \"0.995..1.005\"").expect;
        let held = |value: f64| {
            let metrics = BTreeMap::from([("steady.ratio".to_owned(), value)]);
            evaluate_bounds(&expect, &metrics)[0].holds
        };
        assert!(held(1.0));
        assert!(!held(1.006));
        assert!(!held(0.99));
    }

    #[test]
    fn a_stall_excuses_only_the_step_that_it_overlaps() {
        let bounds = "\"calm.s\" = 0\n\"calm-after.s\" = 0\n\"run.false_downs\" = 0";
        let expect = build_scenario(bounds).expect;
        let void = |missed: &[&str]| {
            let value = |metric: &String| f64::from(missed.contains(&metric.as_str()));
            let metrics = expect.keys().map(|it| (it.clone(), value(it))).collect();
            let stalled = BTreeSet::from(["calm".to_owned()]);
            are_misses_due_to_stalls(&evaluate_bounds(&expect, &metrics), &stalled)
        };
        assert!(void(&["calm.s"]));
        assert!(
            !void(&[]),
            "a run that meets all bounds is valid despite a stall"
        );
        assert!(!void(&["calm-after.s"]));
        assert!(!void(&["calm.s", "run.false_downs"]));
    }

    #[test]
    fn a_bound_on_a_missing_metric_fails() {
        let expect = build_scenario("\"steady.ratio\" = \"0..\"").expect;
        let judged = evaluate_bounds(&expect, &BTreeMap::new());
        assert!(!judged[0].holds);
    }
}
