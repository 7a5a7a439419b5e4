//! `watchfire demo`: runs the demonstration and prints its report.

use clap::Args;

use super::output::{Failure, Format, negative_unless, print_json};
use crate::demo::{self, run_demo};

#[derive(Args)]
#[command(after_help = "Example:\n  \
                        watchfire demo --origins 200 --nodes 3\n\n\
                        Exit status:\n  \
                        0  the agents behaved as expected\n  \
                        1  the report shows a problem, such as a wrong verdict\n  \
                        2  the demo failed to run")]
pub(super) struct DemoOptions {
    #[command(flatten)]
    scenario: demo::Options,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run_demo_command(options: &DemoOptions) -> Result<(), Failure> {
    let report = run_demo(options.scenario.clone())?;
    if options.format.json {
        print_json(&report)?;
    } else {
        outln!("{report}");
    }
    negative_unless(report.is_success())
}
