//! The `switches` subcommand, which verifies the switches between a verdict and a proxy's own check.

use clap::Args;
use serde_json::json;
use watchfire_sim::switches::{self, Bug};

/// Options of `switches`.
#[derive(Debug, Args)]
pub(crate) struct SwitchesArgs {
    /// Largest `rise`, `fall` and window of the exhaustive exploration.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=4))]
    most: u8,
    /// Number of random sequences for larger pools.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// Seed of the first random sequence.
    #[arg(long, default_value_t = 1)]
    first_seed: u64,
    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,
}

impl SwitchesArgs {
    pub(crate) fn run(self) -> bool {
        let mut states = 0;
        let mut violations = Vec::new();
        for outcome in switches::explore(self.most) {
            match outcome {
                Ok((checker, count)) => {
                    eprintln!("{checker}: {count} states");
                    states += count;
                }
                Err(violation) => violations.push(violation.to_string()),
            }
        }
        for seed in (self.first_seed..).take(self.seeds as usize) {
            if let Err(violation) = switches::walk(seed) {
                violations.push(format!("In seed {seed}, {violation}"));
            }
        }
        eprintln!("{} random sequences are complete", self.seeds);
        let mut missed = Vec::new();
        for (bug, property) in Bug::ALL {
            match bug.find() {
                Some(violation) if violation.property == property => {
                    eprintln!("With the seeded bug {bug:?}, {violation}.");
                }
                _ => missed.push(format!("{bug:?}")),
            }
        }
        if self.json {
            let result = json!({ "states": states, "violations": violations, "missed": missed });
            println!("{result}");
        } else {
            for violation in &violations {
                println!("{violation}.");
            }
            for bug in &missed {
                println!("The seeded bug {bug} was not found.");
            }
            println!(
                "{states} states and {} random sequences have {} violations.",
                self.seeds,
                violations.len()
            );
        }
        violations.is_empty() && missed.is_empty()
    }
}
