//! The `explore` subcommand, which runs fresh seeds until a time limit.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use serde_json::json;
use watchfire_sim::faults::FaultSet;
use watchfire_sim::options::Options;
use watchfire_sim::run::{self, SeedResult};
use watchfire_sim::trace::History;

use super::run::print_violation;

/// The time between two progress lines.
const PROGRESS_PERIOD: Duration = Duration::from_secs(30);

/// Options of `explore`.
#[derive(Debug, Args)]
pub(crate) struct ExploreArgs {
    /// Time after which no further seed is started, such as `90s` or `2h`.
    #[arg(long = "for", value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Stop after this many seeds, even if time is left.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// First seed to run [default: the current time in microseconds].
    #[arg(long)]
    first_seed: Option<u64>,
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u16).range(2..=1_024))]
    nodes: u16,
    /// Number of checks. Each check has its own origin.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    checks: u32,
    /// Faults to inject, as for `run`.
    #[arg(long, default_value = "all", allow_hyphen_values = true)]
    faults: FaultSet,
    /// Number of worker threads [default: one per CPU].
    #[arg(long)]
    threads: Option<usize>,
    /// Print the result as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

/// The totals of the seeds that have finished.
#[derive(Default)]
struct Totals {
    seeds: u64,
    false_downs: u64,
    /// The seeds that violated an invariant.
    failed: Vec<u64>,
    /// The seeds in which an isolated member marked a healthy origin Down, which is no violation.
    isolated: Vec<u64>,
    /// The elapsed time at the last progress line.
    printed_at: Duration,
}

impl Totals {
    /// Adds `result`, and prints its first violation and any progress line that is due.
    fn record_result(&mut self, options: &Options, result: &SeedResult, elapsed: Duration) {
        self.seeds += 1;
        self.false_downs += result.measures.false_downs;
        if let Some(violation) = result.violations.first() {
            self.failed.push(result.seed);
            print_violation(options, result.seed, violation);
        }
        if result.measures.isolated_downs > 0 {
            self.isolated.push(result.seed);
        }
        if elapsed >= self.printed_at + PROGRESS_PERIOD {
            self.printed_at = elapsed;
            eprintln!("after {} s: {}", elapsed.as_secs(), self.format_summary());
        }
    }

    fn format_summary(&self) -> String {
        format!(
            "{} seeds, {} failed, {} false Downs; an isolated member decided wrongly in {} seeds",
            self.seeds,
            self.failed.len(),
            self.false_downs,
            self.isolated.len()
        )
    }
}

impl ExploreArgs {
    /// Runs the seeds, and returns whether all of them passed.
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        let options = Options {
            nodes: self.nodes.into(),
            checks: self.checks as usize,
            faults: self.faults,
            ..Options::default()
        };
        let first_seed = match self.first_seed {
            Some(seed) => seed,
            None => SystemTime::UNIX_EPOCH.elapsed()?.as_micros().try_into()?,
        };
        let limit = humantime::format_duration(self.duration);
        eprintln!("running seeds from {first_seed} for {limit}");
        let (started, totals) = (Instant::now(), Mutex::new(Totals::default()));
        let run_seed = |seed| {
            let (result, _) = run::run_seed(options, seed, History::default());
            let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
            totals.record_result(&options, &result, started.elapsed());
        };
        let seeds = first_seed..first_seed.saturating_add(self.seeds.unwrap_or(u64::MAX));
        let threads = self.threads.unwrap_or_else(run::default_thread_count);
        run::run_in_parallel(seeds, threads, &run_seed, &|()| {
            started.elapsed() < self.duration
        });

        let mut totals = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
        totals.failed.sort_unstable();
        totals.isolated.sort_unstable();
        let replays = totals
            .failed
            .iter()
            .map(|&seed| run::replay_command(&options, seed));
        let replays: Vec<String> = replays.collect();
        if self.json {
            let result = json!({
                "first_seed": first_seed,
                "seeds": totals.seeds,
                "false_downs": totals.false_downs,
                "isolated_seeds": totals.isolated,
                "failed": replays,
            });
            println!("{result}");
        } else {
            println!("{}", totals.format_summary());
            for replay in &replays {
                println!("replay a failure: {replay}");
            }
        }
        Ok(replays.is_empty())
    }
}
