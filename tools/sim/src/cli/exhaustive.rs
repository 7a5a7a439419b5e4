//! The `exhaustive` subcommand, which explores every ordering of replication events in a small POP.

use clap::Args;
use serde_json::json;
use watchfire_core::mutations::Mutations;
use watchfire_core::replica::exhaustive;

/// Options of `exhaustive`.
#[derive(Debug, Args)]
pub(crate) struct Exhaustive {
    /// Maximum number of events in a sequence.
    #[arg(long, default_value_t = 8)]
    depth: u32,
    /// Maximum number of states to visit. Each state takes 24 bytes of memory.
    #[arg(long, default_value_t = 50_000_000)]
    max_states: u64,
    /// Print the result as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

impl Exhaustive {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        let walk = exhaustive::explore_states(self.depth, self.max_states, Mutations::NONE);
        if walk.divergences > 0 {
            eprintln!("the first divergence: {:?}", walk.witness);
        }
        if !walk.complete {
            eprintln!(
                "the limit of {} states ended the walk before its depth",
                self.max_states
            );
        }
        if self.json {
            println!(
                "{}",
                json!({ "states": walk.states, "divergences": walk.divergences, "depth": walk.depth })
            );
        } else {
            println!(
                "{} distinct states within {} steps, {} divergences",
                walk.states, walk.depth, walk.divergences
            );
        }
        Ok(walk.divergences == 0 && walk.complete)
    }
}
