//! The `names` subcommand, which measures a POP whose members have different addresses.

use clap::Args;

/// Options of `names`.
#[derive(Debug, Args)]
pub(crate) struct NamesArgs {
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 168, value_parser = clap::value_parser!(u16).range(2..=1_024))]
    nodes: u16,
    /// Number of host names.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u16).range(100..))]
    names: u16,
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

impl NamesArgs {
    pub(crate) fn run(self) {
        let progress = |done: usize, total| {
            if done.is_multiple_of(30) {
                eprintln!("simulated {done} of {total} s");
            }
        };
        let figures = watchfire_sim::names::measure(
            self.nodes.into(),
            self.names.into(),
            self.seconds.into(),
            self.seed,
            progress,
        );
        if self.json {
            return println!("{figures}");
        }
        for (name, value) in figures.as_object().into_iter().flatten() {
            println!("{name:32}{value}");
        }
    }
}
