//! Runs seeds in parallel and aggregates their results.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use serde_json::{Value, json};

use watchfire_testkit::SeededRng;

use crate::faults::FaultCounts;
use crate::measure::Measures;
use crate::options::Options;
use crate::oracle::Violation;
use crate::stats::Sample;
use crate::trace::History;
use crate::world::World;
use crate::{driver, workload};

/// The result of running one seed.
#[derive(Clone, Debug)]
pub struct SeedResult {
    /// The seed from which the run drew its random numbers.
    pub seed: u64,
    /// The invariant violations that the oracles found.
    pub violations: Vec<Violation>,
    /// The measurements of the run.
    pub measures: Measures,
    /// The number of occurrences of each fault.
    pub fired: FaultCounts,
    /// A hash of the run's events. Runs with the same options and seed have the same fingerprint.
    pub fingerprint: u64,
}

/// Runs `seed` to completion, and returns its result together with `trace`.
#[must_use]
pub fn run_seed(options: Options, seed: u64, trace: History) -> (SeedResult, History) {
    let plan = workload::plan_run(&options, &mut SeededRng::new(seed).fork(2));
    let mut world = World::new(options, seed, trace);
    driver::run_plan(&mut world, plan);
    let result = SeedResult {
        seed,
        violations: world.oracles.violations,
        measures: world.measures,
        fired: world.fired,
        fingerprint: world.trace.fingerprint(),
    };
    (result, world.trace)
}

/// Runs `seeds` on `threads` threads, and returns the results in seed order. Calls `done` as each
/// seed finishes. If `done` returns `false`, no further seed is started.
pub fn run_seeds(
    options: Options,
    seeds: std::ops::Range<u64>,
    threads: usize,
    done: &(dyn Fn(&SeedResult) -> bool + Sync),
) -> Vec<SeedResult> {
    run_in_parallel(
        seeds,
        threads,
        &|seed| run_seed(options, seed, History::default()).0,
        done,
    )
}

/// Calls `run` for each of `seeds` on `threads` threads, and returns the results in seed order.
/// Calls `done` with each result. If `done` returns `false`, no further seed is started.
pub fn run_in_parallel<T: Send>(
    seeds: std::ops::Range<u64>,
    threads: usize,
    run: &(dyn Fn(u64) -> T + Sync),
    done: &(dyn Fn(&T) -> bool + Sync),
) -> Vec<T> {
    let next = AtomicU64::new(seeds.start);
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let result = run(seed);
                    if !done(&result) {
                        next.store(seeds.end, Ordering::Relaxed);
                    }
                    results
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .push((seed, result));
                }
            });
        }
    });
    let mut results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    results.sort_by_key(|&(seed, _)| seed);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Returns the number of available CPUs, which is the default number of worker threads.
#[must_use]
pub fn default_thread_count() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// The aggregated results of several seeds.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The number of seeds that ran.
    pub seeds: usize,
    /// The combined measurements of all seeds.
    pub measures: Measures,
    /// The combined fault counts of all seeds.
    pub fired: FaultCounts,
    /// The seeds that violated an invariant, each with its first violation.
    pub failed: Vec<(u64, Violation)>,
    /// The total number of violations.
    pub violations: usize,
    /// The command that replays the first failing seed.
    pub replay: Option<String>,
}

impl Summary {
    /// Aggregates `results`. The replay command is built from `options`.
    #[must_use]
    pub fn from_results(options: &Options, results: &[SeedResult]) -> Self {
        let mut summary = Self {
            seeds: results.len(),
            measures: Measures::default(),
            fired: FaultCounts::default(),
            failed: Vec::new(),
            violations: 0,
            replay: None,
        };
        for result in results {
            summary.measures.merge(&result.measures);
            summary.fired.merge(&result.fired);
            summary.violations += result.violations.len();
            if let Some(first) = result.violations.first() {
                summary.failed.push((result.seed, first.clone()));
            }
        }
        summary.replay = summary
            .failed
            .first()
            .map(|(seed, _)| replay_command(options, *seed));
        summary
    }

    /// Returns the summary as the JSON object that `--json` prints.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let m = &self.measures;
        let at = |sample: &Sample, share| sample.percentile(share).map(round_to_thousandths);
        json!({
            "seeds": self.seeds,
            "violations": self.violations,
            "detect_all_ms_p50": at(&m.detect_all_ms, 0.5),
            "detect_all_ms_p99": at(&m.detect_all_ms, 0.99),
            "takeover_gap_ms_p50": at(&m.takeover_gap_ms, 0.5),
            "takeover_gap_ms_p99": at(&m.takeover_gap_ms, 0.99),
            "spread_ms_p50": at(&m.spread_ms, 0.5),
            "spread_ms_p99": at(&m.spread_ms, 0.99),
            "mass_spread_ms_p99": at(&m.mass_spread_ms, 0.99),
            "report_to_down_ms_p50": at(&m.report_to_down_ms, 0.5),
            "report_to_down_ms_p99": at(&m.report_to_down_ms, 0.99),
            "proxy_reports": m.proxy_reports,
            "triggered_probes": m.triggered_probes,
            "control_probes": m.control_probes,
            "false_positives": m.false_positives,
            "false_downs": m.false_downs,
            "isolated_downs": m.isolated_downs,
            "duplicate_probe_ratio": m.duplicate_ratio(),
            "idle_bytes_per_node_s": round_to_thousandths(m.idle_bytes_per_node_s()),
            "faults_fired": self.fired.counts_by_name(),
            "replay": self.replay,
        })
    }
}

/// Returns the shell command that replays `seed` and writes its trace to `history.txt`.
#[must_use]
pub fn replay_command(options: &Options, seed: u64) -> String {
    let defaults = Options::default();
    let features = options.mutation.map_or("", |_| " --features mutations");
    let mut command = format!(
        "cargo run --release -p watchfire-sim{features} -- run --nodes {} --checks {} --seeds 1 --first-seed {seed} --faults {}",
        options.nodes, options.checks, options.faults
    );
    let mut option = |differs: bool, text: String| {
        if differs {
            command.push_str(&text);
        }
    };
    option(
        options.loss != defaults.loss,
        format!(" --loss {}", options.loss),
    );
    option(
        options.interval_us != defaults.interval_us,
        format!(" --interval-ms {}", options.interval_us / 1_000),
    );
    option(
        options.timeout_us.is_some(),
        format!(" --timeout-ms {}", options.timeout_us() / 1_000),
    );
    if let Some(fast_us) = options.fast_us {
        option(true, format!(" --fast-interval-ms {}", fast_us / 1_000));
    }
    if let Some(it) = options.reports {
        let (delay_ms, duration_ms) = (it.delay_us / 1_000, it.duration_us / 1_000);
        option(
            true,
            format!(
                " --reports {} --reported-percent {} --report-delay-ms {delay_ms} --duration-ms {duration_ms}",
                it.scenario, it.reported_percent
            ),
        );
    }
    option(options.mixed_timeouts, " --mixed-timeouts".to_owned());
    option(
        options.quiet_s != defaults.quiet_s,
        format!(" --quiet-s {}", options.quiet_s),
    );
    option(options.sealed, " --sealed".to_owned());
    option(options.overrides, " --overrides".to_owned());
    option(options.by_name, " --by-name".to_owned());
    if let Some(uplink) = options.uplink {
        option(true, format!(" --uplink {uplink}"));
    }
    option(
        options.outages != defaults.outages,
        format!(" --outages {}", options.outages),
    );
    if let Some(cpu) = options.cpu {
        option(true, format!(" --cores {}", cpu.cores));
    }
    if let Some(mutation) = options.mutation {
        option(true, format!(" --mutation {}", mutation.as_str()));
    }
    command.push_str(" --trace history.txt");
    command
}

fn round_to_thousandths(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::FaultSet;
    use crate::uplink::Uplink;

    #[test]
    fn the_replay_command_names_what_differs() {
        let options = Options {
            loss: 0.2,
            faults: FaultSet::ALL,
            uplink: Some(Uplink::HalfOfPop),
            ..Options::default()
        };
        let command = replay_command(&options, 17);
        assert!(
            command
                .contains("--first-seed 17 --faults all --loss 0.2 --uplink half-of-pop --trace"),
            "{command}"
        );
    }
}
