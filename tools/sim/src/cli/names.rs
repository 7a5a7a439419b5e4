//! The `names` and `pools` subcommands, which measure a POP whose members have different checks.

use clap::Args;
use serde_json::Value;
use watchfire_sim::pools::Workload;

/// Options of both subcommands.
#[derive(Debug, Args)]
struct RunArgs {
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 168, value_parser = clap::value_parser!(u16).range(2..=1_024))]
    nodes: u16,
    /// Duration of the measurement, in seconds of virtual time.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u16).range(30..=3_600))]
    seconds: u16,
    /// Seed of the random number generator.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,
}

/// Options of `names`.
#[derive(Debug, Args)]
pub(crate) struct NamesArgs {
    /// Number of host names.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u16).range(100..))]
    names: u16,
    #[command(flatten)]
    run: RunArgs,
}

/// Options of `pools`.
#[derive(Debug, Args)]
pub(crate) struct PoolsArgs {
    /// Number of pools, each with two servers and an interval of 5 s.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u16).range(10..))]
    pools: u16,
    /// Number of pools that change per second.
    #[arg(long, default_value_t = 10)]
    changes: u8,
    #[command(flatten)]
    run: RunArgs,
}

impl NamesArgs {
    pub(crate) fn run(self) {
        let RunArgs {
            nodes,
            seconds,
            seed,
            ..
        } = self.run;
        let (names, seconds) = (self.names.into(), seconds.into());
        let figures =
            watchfire_sim::names::measure(nodes.into(), names, seconds, seed, show_progress);
        self.run.print(&figures);
    }
}

impl PoolsArgs {
    pub(crate) fn run(self) {
        let workload = Workload {
            nodes: self.run.nodes.into(),
            pools: self.pools.into(),
            changes_per_s: self.changes.into(),
            seconds: self.run.seconds.into(),
            seed: self.run.seed,
        };
        (self.run).print(&watchfire_sim::pools::measure(workload, show_progress));
    }
}

impl RunArgs {
    fn print(&self, figures: &Value) {
        if self.json {
            return println!("{figures}");
        }
        for (name, value) in figures.as_object().into_iter().flatten() {
            println!("{name:32}{value}");
        }
    }
}

fn show_progress(done: usize, total: usize) {
    if done.is_multiple_of(30) {
        eprintln!("simulated {done} of {total} s");
    }
}
