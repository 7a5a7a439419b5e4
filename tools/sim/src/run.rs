//! Many seeds, on all cores, and what they add up to.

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
use crate::{course, workload};

/// What one seed came to.
#[derive(Clone, Debug)]
pub struct SeedResult {
    /// The seed.
    pub seed: u64,
    /// What did not hold.
    pub violations: Vec<Violation>,
    /// The figures.
    pub measures: Measures,
    /// The faults that happened.
    pub fired: FaultCounts,
    /// Of the whole history: equal for equal seeds.
    pub fingerprint: u64,
}

/// Runs one seed to its end.
#[must_use]
pub fn one(options: Options, seed: u64, trace: History) -> (SeedResult, History) {
    let plan = workload::plan(&options, &mut SeededRng::new(seed).fork(2));
    let mut world = World::new(options, seed, trace);
    course::run(&mut world, plan);
    let verdict = SeedResult {
        seed,
        violations: world.oracles.violations,
        measures: world.measures,
        fired: world.fired,
        fingerprint: world.trace.fingerprint(),
    };
    (verdict, world.trace)
}

/// Runs many seeds on `threads` threads, in no particular order; the verdicts
/// come back in order. `done` hears of each one as it ends; when it says
/// false, no further seed is begun.
pub fn many(
    options: Options,
    seeds: std::ops::Range<u64>,
    threads: usize,
    done: &(dyn Fn(&SeedResult) -> bool + Sync),
) -> Vec<SeedResult> {
    side_by_side(
        seeds,
        threads,
        &|seed| one(options, seed, History::default()).0,
        done,
    )
}

/// The same for any kind of run.
pub fn side_by_side<T: Send>(
    seeds: std::ops::Range<u64>,
    threads: usize,
    run: &(dyn Fn(u64) -> T + Sync),
    done: &(dyn Fn(&T) -> bool + Sync),
) -> Vec<T> {
    let next = AtomicU64::new(seeds.start);
    let verdicts = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let verdict = run(seed);
                    if !done(&verdict) {
                        next.store(seeds.end, Ordering::Relaxed);
                    }
                    verdicts
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .push((seed, verdict));
                }
            });
        }
    });
    let mut verdicts = verdicts
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner);
    verdicts.sort_by_key(|&(seed, _)| seed);
    verdicts.into_iter().map(|(_, verdict)| verdict).collect()
}

/// As many threads as there are processors.
#[must_use]
pub fn all_threads() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// What many seeds add up to.
#[derive(Clone, Debug)]
pub struct Summary {
    /// How many seeds ran.
    pub seeds: usize,
    /// All figures.
    pub measures: Measures,
    /// All faults.
    pub fired: FaultCounts,
    /// Seeds with violations, and their first one.
    pub failed: Vec<(u64, Violation)>,
    /// Violations in total.
    pub violations: usize,
    /// The command that replays the first failing seed.
    pub replay: Option<String>,
}

impl Summary {
    /// Adds up.
    #[must_use]
    pub fn of(options: &Options, verdicts: &[SeedResult]) -> Self {
        let mut summary = Self {
            seeds: verdicts.len(),
            measures: Measures::default(),
            fired: FaultCounts::default(),
            failed: Vec::new(),
            violations: 0,
            replay: None,
        };
        for verdict in verdicts {
            summary.measures.add(&verdict.measures);
            summary.fired.merge(&verdict.fired);
            summary.violations += verdict.violations.len();
            if let Some(first) = verdict.violations.first() {
                summary.failed.push((verdict.seed, first.clone()));
            }
        }
        summary.replay = summary
            .failed
            .first()
            .map(|(seed, _)| replay(options, *seed));
        summary
    }

    /// The object that tools read.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let m = &self.measures;
        let at = |sample: &Sample, share| sample.percentile(share).map(round);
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
            "idle_bytes_per_node_s": round(m.idle_bytes_per_node_s()),
            "faults_fired": self.fired.counts_by_name(),
            "replay": self.replay,
        })
    }
}

/// The command that replays one seed and writes its history.
#[must_use]
pub fn replay(options: &Options, seed: u64) -> String {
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

fn round(value: f64) -> f64 {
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
        let command = replay(&options, 17);
        assert!(
            command
                .contains("--first-seed 17 --faults all --loss 0.2 --uplink half-of-pop --trace"),
            "{command}"
        );
    }
}
