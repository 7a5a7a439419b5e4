//! The `costs` subcommand, which prints the CPU costs for the simulator's CPU model.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use watchfire_sim::cpu::Costs;

/// Options of `costs`.
#[derive(Debug, Args)]
pub(crate) struct CostsArgs {
    /// Also write the costs to this file, for use with `storm --costs`.
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
    /// Print the built-in costs instead of measuring.
    #[arg(long)]
    shipped: bool,
    /// Print the result as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

impl CostsArgs {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        let shipped = Costs::default();
        let costs = if self.shipped {
            shipped
        } else {
            super::cost_benchmarks::measure_costs(shipped)
        };
        let text = toml::to_string(&costs)?;
        if let Some(path) = &self.write {
            std::fs::write(path, &text)
                .with_context(|| format!("cannot write the costs to {}", path.display()))?;
        }
        if self.json {
            println!("{}", serde_json::to_value(costs)?);
        } else {
            print!("{text}");
        }
        Ok(true)
    }
}

pub(super) fn read_cost_file(path: &Path) -> anyhow::Result<Costs> {
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("cannot read the costs in {}", path.display()))?;
    Costs::parse(&text).with_context(|| format!("{} is of no use", path.display()))
}
