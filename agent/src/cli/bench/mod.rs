//! `watchfire bench`: measures the performance of the probe engine on this machine.

mod built_in;
mod limit;
mod measure;
mod options;
mod origins;
mod origins_load;
mod output_file;
mod print;
mod signals;
mod sweep;
mod targets;

use clap::Subcommand;
use watchfire_probe::BenchRate;

use self::measure::{Run, Runner};
use self::options::BenchProbeOptions;
use self::origins::BenchOriginsOptions;
use self::output_file::OutputFile;
use self::print::Console;
use super::output::{Failure, print_json};
use super::text::count_with_noun;

#[derive(Subcommand)]
pub(super) enum BenchCommand {
    /// Measure the probe rate, CPU cost, latency and scheduling delay, and name the limit.
    ///
    /// By default, the benchmark probes built-in test origins, which run in a separate process on
    /// this machine. The rate and the CPU time count only probes that were sent, and the CPU time
    /// covers only the probe threads. With a numeric --rate, the delay of each probe counts from
    /// the requested schedule, however far the benchmark falls behind it. The last line names what
    /// limited the run. Ctrl-C prints the result so far. The exit status is 0 whatever the result.
    Probe(Box<BenchProbeOptions>),
    /// Run test origins, for a benchmark from this or another machine.
    ///
    /// This subcommand prints the address of the first test origin and the matching `watchfire
    /// bench probe` command. While probes arrive, it prints their rate and the CPU use of its
    /// threads every second. It stops on Ctrl-C, or when standard input is closed. `watchfire bench
    /// probe` starts its own test origins unless it is given targets.
    Origins(BenchOriginsOptions),
}

pub(super) fn run_bench_command(subcommand: &BenchCommand) -> Result<(), Failure> {
    match subcommand {
        BenchCommand::Probe(options) => run_probe_benchmark(options),
        BenchCommand::Origins(options) => origins::serve(options),
    }
}

fn run_probe_benchmark(options: &BenchProbeOptions) -> Result<(), Failure> {
    let source = targets::Source::select(options);
    source.validate(options)?;
    watchfire_origin::raise_open_files()?;
    let runner = Runner::new(options, source)?;
    if options.sweep {
        return sweep::run_sweep(&runner);
    }
    let hgrm = options.hgrm.as_deref().map(OutputFile::open).transpose()?;
    let console = Console(options.format);
    let threads = options.threads[0].into();
    let mut targets = runner.prepare_targets(threads)?;
    let run = runner.measure(&mut targets, threads, options.rate, Some(console))?;
    if options.format.json {
        if options.rate != BenchRate::Max && !run.is_sustained {
            errln!("warning: the requested rate was not sustained");
        }
        errln!("Limit: {}", run.limit.message);
        print_json(&run)?;
    } else {
        print_result(&run);
    }
    if let Some(file) = hgrm {
        let mut text = Vec::new();
        run.report.write_hgrm(&mut text)?;
        file.write(&text)?;
    }
    Ok(())
}

fn print_result(run: &Run) {
    let (report, origins) = (&run.report, run.origins.as_ref());
    outln!(
        "\n{} in {:.2} s{}",
        count_with_noun(report.probes, "probe"),
        report.elapsed_s,
        match (run.interrupted, run.warm_up_s > 0.0) {
            (true, true) => " (interrupted)",
            (true, false) => " (interrupted during the warm-up)",
            (false, _) => "",
        }
    );
    print::print_totals(report, origins);
    outln!("");
    print::print_percentiles(report);
    outln!("");
    print::print_threads(report, origins);
    outln!("");
    for note in &run.notes {
        outln!("Note: {note}");
    }
    outln!("Limit: {}", run.limit.message);
}
