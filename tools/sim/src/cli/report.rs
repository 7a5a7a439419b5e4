//! The `report` subcommand, which writes the benchmark tables and charts.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use watchfire_sim::report::{self, Scale};
use watchfire_sim::run;

/// Options of `report`.
#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    /// Directory for the report.
    #[arg(long, default_value = "target/sim-report")]
    into: PathBuf,
    /// Add one run of the largest POP with this number of checks; 0 skips that run.
    #[arg(long, default_value_t = 0)]
    large_checks: usize,
    /// Use small POPs to test the report quickly. The figures are not representative.
    #[arg(long)]
    quick: bool,
}

impl ReportArgs {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        std::fs::create_dir_all(&self.into)
            .with_context(|| format!("failed to create the directory {}", self.into.display()))?;
        let threads = run::default_thread_count();
        let mut scale = if self.quick {
            Scale::quick(threads)
        } else {
            Scale::full(threads)
        };
        scale.large_checks = self.large_checks;
        report::write_report(&self.into, &scale, &|step| eprintln!("{step} ..."))?;
        println!("wrote {}", self.into.join("simulation.md").display());
        Ok(true)
    }
}
