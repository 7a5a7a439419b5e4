//! The `retention` subcommand, which checks that stored slots are garbage-collected.

use clap::Args;
use serde_json::json;
use watchfire_sim::options::Options;
use watchfire_sim::retention::{self, IDLE_MINUTES};

/// Options of `retention`.
#[derive(Debug, Args)]
pub(crate) struct RetentionArgs {
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(2..=1_024))]
    nodes: u16,
    /// Number of checks.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=500_000))]
    checks: u32,
    /// Duration of the faults, in minutes of virtual time.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=1_440))]
    minutes: u64,
    /// Seed of the random number generator.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print the result as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

impl RetentionArgs {
    /// Runs the simulation, and returns whether the slots returned to one per check.
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        let options = Options {
            nodes: self.nodes.into(),
            checks: self.checks as usize,
            ..Options::default()
        };
        eprintln!(
            "simulating {} minutes of faults and {IDLE_MINUTES} idle minutes",
            self.minutes
        );
        let history = retention::measure_retention(options, self.minutes, self.seed);
        for violation in &history.violations {
            let at_s = violation.at_us as f64 / 1e6;
            eprintln!(
                "at {at_s:.3} s: {}: {}",
                violation.invariant, violation.message
            );
        }
        if self.json {
            let result = json!({
                "checks": history.checks,
                "slots_by_minute": history.slots,
                "recovery_minutes": history.recovery_minutes(),
                "bounded": history.is_bounded(),
            });
            println!("{result}");
        } else {
            println!("slots after each minute: {:?}", history.slots);
            println!(
                "peak: {:.1} slots per check",
                history.peak_slots() as f64 / history.checks as f64
            );
            match history.recovery_minutes() {
                Some(minutes) => {
                    println!("back at one slot per check {minutes} minutes after the last fault")
                }
                None => println!(
                    "not back at one slot per check {IDLE_MINUTES} minutes after the last fault"
                ),
            }
        }
        Ok(history.is_bounded())
    }
}
