//! The `churn` subcommand, which measures propagation while verdicts change continuously.

use clap::Args;
use serde_json::json;
use watchfire_sim::churn::Churn;
use watchfire_sim::stats::Sample;

/// Options of `churn`.
#[derive(Debug, Args)]
pub(crate) struct ChurnArgs {
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 168, value_parser = clap::value_parser!(u16).range(2..=1_024))]
    nodes: u16,
    /// Mean number of changed verdicts per second.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    changes: u32,
    /// Percentage of gossip packets that are dropped.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=50))]
    loss_percent: u8,
    /// Number of agents that crash during the measurement.
    #[arg(long, default_value_t = 0)]
    crashes: u16,
    /// Number of edits, each of which adds a check on all agents within a second.
    #[arg(long, default_value_t = 0)]
    edits: u16,
    /// Minimum number of checks.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=500_000))]
    checks: u32,
    /// Duration of the measurement, in seconds of virtual time.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Seed of the random number generator.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,
}

impl ChurnArgs {
    /// Runs the simulation, and returns whether every verdict reached every table.
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        anyhow::ensure!(
            self.crashes < self.nodes,
            "--crashes must be less than --nodes"
        );
        let mut churn = Churn::new(self.nodes.into(), self.changes);
        churn.loss = f64::from(self.loss_percent) / 100.0;
        (churn.crashes, churn.seconds) = (self.crashes.into(), self.seconds);
        (churn.edits, churn.checks) = (self.edits.into(), churn.checks.max(self.checks as usize));
        eprintln!("simulating {} agents for {} s", self.nodes, self.seconds);
        let result = churn.measure(self.seed);
        let ms = |sample: &Sample, share| sample.percentile(share).map(f64::round);
        let figures = json!({
            "changes": result.spread_ms.len(),
            "p50_ms": ms(&result.spread_ms, 0.5),
            "p99_ms": ms(&result.spread_ms, 0.99),
            "after_crash_p99_ms": ms(&result.after_crash_ms, 0.99),
            "missed": result.missed,
            "datagrams_per_s": (result.datagrams_per_s * 10.0).round() / 10.0,
            "bytes_per_s": result.bytes_per_s.round(),
        });
        if self.json {
            println!("{figures}");
        } else {
            let known = figures.as_object().into_iter().flatten();
            for (name, value) in known.filter(|(_, value)| !value.is_null()) {
                println!("{name:20}{value}");
            }
        }
        Ok(result.missed == 0)
    }
}
