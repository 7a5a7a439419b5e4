//! The `traffic` subcommand, which counts the probes that a background of errors causes.

use clap::Args;
use serde_json::json;
use watchfire_sim::traffic::Traffic;

/// Options of `traffic`.
#[derive(Debug, Args)]
pub(crate) struct TrafficArgs {
    #[command(flatten)]
    traffic: Traffic,
    /// Seed of the random number generator.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,
}

impl TrafficArgs {
    pub(crate) fn run(self) -> bool {
        let result = self.traffic.measure(self.seed, |phase| {
            eprintln!("{phase} with {} agents", self.traffic.nodes)
        });
        if self.json {
            println!("{}", json!(result));
        } else {
            println!("requests/s  errors  probes per interval");
            for row in &result.rows {
                println!(
                    "{:>10} {:>5} % {:>20.2}",
                    row.rate, row.percent, row.probes_per_interval
                );
            }
            println!(
                "The status shows {:.2} of the origins' count.",
                result.status_ratio
            );
        }
        result.holds
    }
}
