//! The `shortage` subcommand, which plays the full-size workload through a shortage of CPU time.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use serde_json::json;
use watchfire_sim::shortage::{Period, Shortage, ShortageResult};
use watchfire_sim::trace::History;

/// Options of `shortage`.
#[derive(Debug, Args)]
pub(crate) struct ShortageArgs {
    #[command(flatten)]
    shortage: Shortage,
    /// Start all agents at once on cores with a third of their speed, and run for `--seconds` without
    /// a crash. The command then fails if the POP does not form, or if a member is declared dead.
    #[arg(long, conflicts_with = "supply_percent")]
    cold_start: bool,
    /// Seed of the random number generator.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Write the events of the run to this file.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,
}

impl ShortageArgs {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        let Shortage { nodes, seconds, .. } = self.shortage;
        let scenario = if self.cold_start {
            "a cold start"
        } else {
            "a shortage"
        };
        eprintln!("simulating {nodes} agents through {scenario} of {seconds} s");
        let trace = super::storm::open_history(self.trace.as_deref())?;
        if self.cold_start {
            return self.run_cold_start(trace);
        }
        let (result, trace) = self.shortage.run(self.seed, trace);
        trace.finish().context("cannot write the history")?;
        if self.json {
            let mut all = serde_json::to_value(&result)?;
            all["gossip_ratio"] = json!(result.gossip_ratio());
            all["passed"] = json!(result.has_passed());
            println!("{all}");
        } else {
            print_result(&result);
        }
        Ok(result.has_passed())
    }

    fn run_cold_start(&self, trace: History) -> anyhow::Result<bool> {
        let (result, trace) = self.shortage.run_cold_start(self.seed, trace);
        trace.finish().context("cannot write the history")?;
        if self.json {
            println!("{}", serde_json::to_value(result)?);
        } else {
            println!(
                "The POP has {}formed. Suspicions: {}. False deaths: {}.",
                if result.has_formed { "" } else { "not " },
                result.suspicions,
                result.false_deaths
            );
        }
        Ok(result.has_formed && result.false_deaths == 0)
    }
}

fn print_result(result: &ShortageResult) {
    println!(
        "Period    Bytes/s  Probes/s  Extra/s  Busy  Gossip  Suspicions/s  Changes  p50 (ms)  p99 (ms)"
    );
    result.periods.iter().for_each(print_period);
    for period in &result.periods[..2] {
        let kinds = period
            .datagrams_per_s
            .iter()
            .filter(|(_, rate)| *rate >= 0.05);
        let kinds = Vec::from_iter(kinds.map(|(kind, rate)| format!("{kind} {rate:.1}")));
        println!("Datagrams/s, {}: {}", period.name, kinds.join(", "));
    }
    println!(
        "The gossip grows by a factor of {:.2}. Lost verdicts: {}. False deaths: {}. False Downs: {}.",
        result.gossip_ratio(),
        result.lost_verdicts,
        result.false_deaths,
        result.false_downs
    );
    match result.crash_detected_s {
        Some(seconds) => println!("All agents detect the crash within {seconds} s."),
        None => println!("Some agents detect the crash only after the shortage."),
    }
}

fn print_period(period: &Period) {
    println!(
        "{:<9}{:>8.0}{:>10.2}{:>9.2}{:>5.0}%{:>7.0}%{:>14.2}{:>9}{:>10.0}{:>10.0}",
        period.name,
        period.bytes_per_s,
        period.probes_per_s,
        period.extra_probes_per_s,
        period.busy_percent,
        period.gossip_percent,
        period.suspicions_per_s,
        period.changes,
        period.spread_p50_ms.unwrap_or(f64::NAN),
        period.spread_p99_ms.unwrap_or(f64::NAN),
    );
}
