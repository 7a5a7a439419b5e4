//! The `flaky` subcommand, which measures the gossip that flaky origins cause.

use clap::Args;
use serde_json::json;
use watchfire_sim::flaky::Flaky;

/// Options of `flaky`.
#[derive(Debug, Args)]
pub(crate) struct FlakyArgs {
    #[command(flatten)]
    flaky: Flaky,
    /// Seed of the random number generator.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,
}

impl FlakyArgs {
    pub(crate) fn run(self) {
        eprintln!(
            "simulating {} agents for {} s",
            self.flaky.nodes,
            2 * self.flaky.seconds
        );
        let bytes_per_s = self.flaky.measure(self.seed).round();
        if self.json {
            println!("{}", json!({ "bytes_per_s": bytes_per_s }));
        } else {
            println!("Each agent sends {bytes_per_s} bytes per second.");
        }
    }
}
