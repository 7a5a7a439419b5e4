//! `watchfire demo`: runs the demonstration and prints its report.

use clap::Args;

use super::output::{Failure, Format, print_json};
use crate::demo::{self, run_demo};

#[derive(Args)]
#[command(after_help = "Example:\n  \
                        watchfire demo --origins 200 --nodes 3\n\n\
                        Exit status:\n  \
                        0  the agents behaved as expected\n  \
                        1  the report shows a problem, such as a wrong verdict\n  \
                        2  the demo failed to run")]
pub(super) struct Options {
    /// Number of test origins, from 1 to 10000
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    origins: u32,
    /// Number of agent processes, from 2 to 32
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(2..=32))]
    nodes: u8,
    /// Approximate duration of the demo in seconds, from 18 to 600
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(18..=600))]
    seconds: u64,
    /// Write a CSV record of every probe that the test origins received to FILE
    #[arg(long, value_name = "FILE")]
    trace: Option<std::path::PathBuf>,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run_demo_command(options: &Options) -> Result<(), Failure> {
    let report = run_demo(demo::Options {
        origins: options.origins,
        nodes: usize::from(options.nodes),
        seconds: options.seconds,
        trace: options.trace.clone(),
    })?;
    if options.format.json {
        print_json(&report)?;
    } else {
        outln!("{report}");
    }
    if report.is_success() {
        Ok(())
    } else {
        Err(Failure::Negative)
    }
}
