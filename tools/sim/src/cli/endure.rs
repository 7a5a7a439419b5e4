//! The `endure` subcommand, which checks that restarts of an agent do not grow its peers' state.

use clap::Args;
use serde_json::json;
use watchfire_sim::endure;

/// Options of `endure`.
#[derive(Debug, Args)]
pub(crate) struct Endure {
    /// Number of restarts.
    #[arg(long, default_value_t = 10_000)]
    restarts: u64,
    /// Seed of the random number generator.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print the result as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

impl Endure {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        let few = endure::measure_restarts(self.restarts.min(100), self.seed);
        let many = endure::measure_restarts(self.restarts, self.seed);
        let is_bounded = few.after == many.after;
        if self.json {
            let sizes = |of: &[(&'static str, usize)]| -> serde_json::Map<_, _> {
                of.iter()
                    .map(|&(name, size)| (name.to_owned(), json!(size)))
                    .collect()
            };
            println!(
                "{}",
                json!({
                    "restarts": many.restarts, "after_few": sizes(&few.after),
                    "after_all": sizes(&many.after), "worst": sizes(&many.worst), "bounded": is_bounded,
                })
            );
        } else {
            println!("after {} restarts: {:?}", few.restarts, few.after);
            println!("after {} restarts: {:?}", many.restarts, many.after);
            println!("at worst on the way: {:?}", many.worst);
        }
        Ok(is_bounded)
    }
}
