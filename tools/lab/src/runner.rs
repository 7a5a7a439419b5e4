//! Plays scenarios and judges them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use serde::Serialize;

use crate::analysis::lines::MemberEvent;
use crate::analysis::span::Stretch;
use crate::analysis::stats::{self, figure};
use crate::cleanup::{self, Reaper};
use crate::clock::{self, Us};
use crate::lab::Lab;
use crate::places::run_id;
use crate::report::series::Timelines;
use crate::sampler;
use crate::scenario::Scenario;
use crate::steps;
use crate::words::Bound;

/// How often a void run is played again.
const REPEATS: usize = 4;

/// One run, judged.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Run {
    /// What its picks were drawn from.
    pub(crate) seed: u64,
    /// Whether every bound held.
    pub(crate) passed: bool,
    /// Why it ended early, if it did.
    pub(crate) error: Option<String>,
    /// Whether it missed bounds, but only in steps in which the machine stood still.
    pub(crate) void: bool,
    /// Void runs that were played before this one.
    pub(crate) replays: usize,
    /// Every bound and what was measured.
    pub(crate) verdicts: Vec<Judgement>,
    /// Everything that was measured.
    pub(crate) metrics: BTreeMap<String, f64>,
    /// What happened when, seconds from the beginning.
    pub(crate) timeline: Vec<(f64, String)>,
    /// When the machine stood still.
    pub(crate) voids: Vec<Stretch>,
    /// Agents that ended by themselves: which, how, last words.
    pub(crate) exits: Vec<(usize, String, String)>,
    /// For the plots.
    #[serde(skip)]
    pub(crate) series: Timelines,
}

impl Run {
    /// The bounds that it missed, in words.
    pub(crate) fn missed(&self) -> impl Iterator<Item = String> {
        let missed = self.verdicts.iter().filter(|verdict| !verdict.holds);
        missed.map(|it| {
            format!(
                "{} is {}, must be {}",
                it.metric,
                figure(it.value),
                it.bound
            )
        })
    }
}

/// One bound and what was measured.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Judgement {
    /// The metric.
    pub(crate) metric: String,
    /// What it must be.
    pub(crate) bound: String,
    /// What it is.
    pub(crate) value: Option<f64>,
    /// Whether that is within.
    pub(crate) holds: bool,
}

/// What a run is played with.
#[derive(Clone, Debug)]
pub(crate) struct Options<'a> {
    /// The agents' program.
    pub(crate) program: &'a Path,
    /// Another build of it, for scenarios that change it.
    pub(crate) other: Option<&'a Path>,
    /// The nginx module, for scenarios that run nginx beside the agents.
    pub(crate) nginx_module: Option<&'a Path>,
    /// Where the agents' text is kept, if it is.
    pub(crate) keep: Option<&'a Path>,
}

/// Plays a scenario; again while the run is void.
pub(crate) fn play(scenario: &Scenario, options: &Options<'_>, seed: u64) -> Run {
    let mut run = once(scenario, options, seed);
    while run.void && run.replays < REPEATS {
        for missed in run.missed() {
            eprintln!("  void: {missed}");
        }
        eprintln!("  the machine stood still: playing it again");
        run = Run {
            replays: run.replays + 1,
            ..once(scenario, options, seed)
        };
    }
    run
}

fn once(scenario: &Scenario, options: &Options<'_>, seed: u64) -> Run {
    with_lab(scenario, options, seed, |lab| steps_of(lab, scenario))
}

/// Sets a lab up, does something in it, judges it and cleans up.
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
        let run = judge(&mut lab, scenario, seed, failed.map(|e| format!("{e:#}")));
        if let Some(dir) = options.keep {
            keep(&lab, dir);
        }
        drop(lab);
        cleanup::remove(&id);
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

fn steps_of(lab: &mut Lab, scenario: &Scenario) -> Result<()> {
    for step in &scenario.steps {
        steps::play(lab, step)?;
        if let Some(missed) = lab.missed.take() {
            bail!("{missed}; the steps after it were not played");
        }
    }
    // The last second, for the log and the last sweep.
    lab.pass(Duration::from_millis(700))
}

fn judge(lab: &mut Lab, scenario: &Scenario, seed: u64, error: Option<String>) -> Run {
    whole_run(lab);
    let verdicts = verdicts(&scenario.expect, &lab.metrics);
    let begun = lab.begun;
    Run {
        seed,
        passed: error.is_none() && verdicts.iter().all(|verdict| verdict.holds),
        void: error.is_none() && is_void(&verdicts, &lab.stalled),
        error,
        replays: 0,
        verdicts,
        metrics: lab.metrics.clone(),
        timeline: lab
            .timeline
            .iter()
            .map(|(at, text)| (clock::seconds(at - begun), text.clone()))
            .collect(),
        voids: lab.canary.voids(),
        exits: lab
            .exits
            .iter()
            .map(|exit| (exit.agent, exit.how.clone(), exit.said.clone()))
            .collect(),
        series: Timelines::of(lab),
    }
}

/// Holds what was measured against the bounds.
fn verdicts(expect: &BTreeMap<String, Bound>, metrics: &BTreeMap<String, f64>) -> Vec<Judgement> {
    let verdict = |(metric, bound): (&String, &Bound)| {
        let value = metrics.get(metric).copied();
        Judgement {
            metric: metric.clone(),
            bound: bound.to_string(),
            value,
            holds: bound.holds(value),
        }
    };
    expect.iter().map(verdict).collect()
}

/// Whether stalls may be to blame for every bound that was missed. They never are for the run's
/// own: a false Down while the machine stands still is a false Down.
fn is_void(verdicts: &[Judgement], stalled: &BTreeSet<String>) -> bool {
    let mut missed = verdicts.iter().filter(|it| !it.holds).peekable();
    missed.peek().is_some()
        && missed.all(|it| {
            let step = it.metric.split_once('.').map(|(step, _)| step);
            step.is_some_and(|step| stalled.contains(step))
        })
}

/// Metrics of the run as a whole.
fn whole_run(lab: &mut Lab) {
    let end = clock::now();
    let length = clock::seconds(end - lab.begun);
    let (false_downs, lost) = {
        let board = lab.observer.board();
        (board.false_downs.len(), board.lost.len())
    };
    lab.metric("run", "false_downs", false_downs as f64);
    lab.metric("run", "verdicts_lost", lost as f64);
    lab.metric("run", "exits", lab.exits.len() as f64);
    lab.metric("run", "seconds", length);
    lab.metric("run", "voided", lab.voided as f64);
    let pop = &lab.scenario.pop;
    for (what, length) in [("interval_s", pop.interval), ("timeout_s", pop.timeout)] {
        lab.metric("run", what, length.0.as_secs_f64());
    }
    let path = lab.distance.as_ref().map(|path| path.meter.metrics());
    for (what, value) in path.unwrap_or_default() {
        lab.metric("distance", &what, value);
    }
    let still: Us = lab.canary.voids().iter().map(|void| void.length()).sum();
    lab.metric("run", "still_s", clock::seconds(still));
    let seconds = sampler::seconds(&lab.sampler.samples());
    let worst = |of: fn(&sampler::Second) -> &Vec<f64>| {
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
    lab.metric("run", "packets_worst_s", packets);
    lab.metric("run", "bytes_worst_s", bytes);
    lab.metric("run", "bulk_worst_s", bulk);
    let observer = lab.observer.cpu_ns() as f64 / 1e9 / length * 100.0;
    lab.metric("run", "observer_percent", observer);
    let told = {
        let record = lab.journal.record();
        let count = |word| record.told.iter().filter(|told| told.what == word).count() as f64;
        [
            ("suspicions_told", count(MemberEvent::Suspected)),
            ("deaths_told", count(MemberEvent::Died)),
            ("downs_told", record.downs_told as f64),
            ("probes", record.probes.len() as f64),
        ]
    };
    for (what, value) in told {
        lab.metric("run", what, value);
    }
}

/// Copies the logs of the agents, the origins and the resolver to where they outlive the run.
fn keep(lab: &Lab, dir: &Path) {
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
        if lab.agents.homes.log(agent).exists() {
            copy(&lab.agents.homes.log(agent), format!("n{agent}.log"));
        }
    }
    copy(&lab.origins.log(), "access.log".to_owned());
    if let Some(resolver) = &lab.resolver {
        copy(resolver.log(), "queries.log".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scenario(expect: &str) -> Scenario {
        let text = format!(
            "about = \"x\"\nstep = []\n[pop]\nagents = 1\nchecks = 1\ninterval = \"1s\"\n\
             [expect]\n{expect}\n"
        );
        Scenario::parse(&text, Path::new("x.toml")).unwrap()
    }

    #[test]
    fn an_expectation_can_fail() {
        let expect = scenario("\"steady.ratio\" = \"0.995..1.005\"").expect;
        let held = |value: f64| {
            let metrics = BTreeMap::from([("steady.ratio".to_owned(), value)]);
            verdicts(&expect, &metrics)[0].holds
        };
        assert!(held(1.0));
        assert!(!held(1.006));
        assert!(!held(0.99));
    }

    #[test]
    fn a_stall_excuses_the_step_that_it_met_and_nothing_else() {
        let bounds = "\"calm.s\" = 0\n\"calm-after.s\" = 0\n\"run.false_downs\" = 0";
        let expect = scenario(bounds).expect;
        let void = |missed: &[&str]| {
            let value = |metric: &String| f64::from(missed.contains(&metric.as_str()));
            let metrics = expect.keys().map(|it| (it.clone(), value(it))).collect();
            let stalled = BTreeSet::from(["calm".to_owned()]);
            is_void(&verdicts(&expect, &metrics), &stalled)
        };
        assert!(void(&["calm.s"]));
        assert!(!void(&[]), "what holds in spite of a stall holds");
        assert!(!void(&["calm-after.s"]));
        assert!(!void(&["calm.s", "run.false_downs"]));
    }

    #[test]
    fn an_expectation_of_what_was_not_measured_fails() {
        let expect = scenario("\"steady.ratio\" = \"0..\"").expect;
        let judged = verdicts(&expect, &BTreeMap::new());
        assert!(!judged[0].holds);
    }
}
