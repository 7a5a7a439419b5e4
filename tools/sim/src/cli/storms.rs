//! The `storms` subcommand, which runs one random overload scenario per seed.

use clap::Args;
use serde_json::json;
use watchfire_sim::run;
use watchfire_sim::storm::{self, Storm, StormResult, StormScenario};
use watchfire_sim::trace::History;

use super::progress;

/// Options of `storms`.
#[derive(Debug, Args)]
pub(crate) struct StormsArgs {
    /// Number of consecutive seeds to run. Any 26 consecutive seeds cover every scenario with both
    /// core configurations.
    #[arg(long, default_value_t = 26)]
    seeds: u64,
    /// First seed to run.
    #[arg(long, default_value_t = 0)]
    first_seed: u64,
    /// Minimum number of agents in a POP.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u16).range(2..=1_024))]
    least_nodes: u16,
    /// Maximum number of agents in a POP.
    #[arg(long, default_value_t = 168, value_parser = clap::value_parser!(u16).range(2..=1_024))]
    most_nodes: u16,
    /// Number of checks per agent.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=900))]
    checks_each: u16,
    /// Number of worker threads [default: one per CPU].
    #[arg(long)]
    threads: Option<usize>,
    /// Print the result as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

struct StormRun {
    seed: u64,
    storm: Storm,
    result: StormResult,
}

impl StormsArgs {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        let nodes = usize::from(self.least_nodes)..=usize::from(self.most_nodes);
        anyhow::ensure!(
            !nodes.is_empty(),
            "--least-nodes is above --most-nodes: lower it"
        );
        let play = |seed| {
            let storm = Storm::from_seed(seed, nodes.clone(), self.checks_each.into());
            let (result, _) = storm::run_storm(&storm, seed, History::default());
            StormRun {
                seed,
                storm,
                result,
            }
        };
        let bar = progress::create_bar(self.seeds, "storms");
        let done = |played: &StormRun| {
            bar.inc(1);
            if !played.result.has_passed() {
                let complaints = played.result.failure_messages().join("\n  ");
                bar.suspend(|| eprintln!("{}\n  {complaints}", played.replay_command()));
            }
            true
        };
        let seeds = self.first_seed..self.first_seed.saturating_add(self.seeds);
        let threads = self.threads.unwrap_or_else(run::default_thread_count);
        let all = run::run_in_parallel(seeds, threads, &play, &done);
        bar.finish_and_clear();
        let failed = all.iter().filter(|it| !it.result.has_passed());
        let failed: Vec<String> = failed.map(StormRun::replay_command).collect();
        if self.json {
            println!("{}", json!({ "seeds": all.len(), "failed": failed }));
        } else {
            print_summary_table(&all);
        }
        Ok(failed.is_empty())
    }
}

impl StormRun {
    fn replay_command(&self) -> String {
        let Storm {
            scenario,
            options,
            cpu,
            at_s,
            until_s,
            ..
        } = self.storm;
        format!(
            "watchfire-sim storm --scenario {scenario} --nodes {} --checks {} --cores {} \
             --at-s {at_s} --until-s {until_s} --seed {}",
            options.nodes, options.checks, cpu.cores, self.seed
        )
    }

    /// Returns the time from the end of the disturbance until the final steady state, in seconds.
    /// Without a disturbance, the time starts when the POP has formed.
    fn recovery_time_s(&self) -> Option<f64> {
        let since_s = self.result.trial_ended_s.or(self.result.formed_s)?;
        Some(self.result.calm_since_s? - since_s)
    }
}

/// Prints a Markdown table that summarizes the runs of each scenario.
fn print_summary_table(all: &[StormRun]) {
    println!(
        "| trial        | storms | not well |      nodes | calm after, at most | Down within |"
    );
    println!(
        "| ------------ | -----: | -------: | ---------: | ------------------: | ----------: |"
    );
    for trial in StormScenario::ALL {
        let played = || all.iter().filter(|it| it.storm.scenario == trial);
        let nodes = || played().map(|it| it.storm.options.nodes);
        let (Some(least), Some(most)) = (nodes().min(), nodes().max()) else {
            continue;
        };
        let downs = played().filter_map(|it| it.result.down_within_s);
        let down = downs.reduce(f64::max).map(|s| format!("{s:.1} s"));
        let down = down.unwrap_or_default();
        println!(
            "| {:<12} | {:>6} | {:>8} | {least:>3} to {most:>3} | {:>17.1} s | {down:>11} |",
            trial.as_str(),
            played().count(),
            played().filter(|it| !it.result.has_passed()).count(),
            played()
                .filter_map(StormRun::recovery_time_s)
                .fold(0.0, f64::max),
        );
    }
}
