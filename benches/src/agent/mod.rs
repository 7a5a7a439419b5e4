//! Benchmarks the whole agent: real `watchfire run` processes on one core, and origins on
//! another core that count the probes.

mod capacity;
mod core_meter;
mod cost;
mod delay;
mod envoy;
mod failover;
mod floor;
mod floor_tls;
mod haproxy;
mod kind;
mod link;
mod metrics;
mod nginx;
mod origins;
mod plot;
mod process;
mod report;
mod reuse;
mod sweep;
mod testbed;
mod window;

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

use crate::{Result, progress};
use capacity::Capacities;
use kind::Kind;
use origins::Latency;
use report::Report;
use testbed::Testbed;

/// Benchmark `watchfire run` on one core against test origins on another core.
///
/// Every check has an interval of 1 s, so the number of checks equals the offered load in probes
/// per second. The benchmark creates a network namespace, which requires root.
#[derive(Debug, Parser)]
#[command(name = "watchfire-benches agent")]
struct Options {
    /// Parts to run [default: all]
    #[arg(value_enum)]
    parts: Vec<Part>,
    /// Agent binary [default: watchfire in the directory of this program]
    #[arg(long, value_name = "PATH")]
    watchfire: Option<PathBuf>,
    /// Second agent binary, which cost and pop-rate compare with the first
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    /// Check kinds; only cost, envoy and pop-rate run other kinds than tcp and http
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "tcp,http,https,https-full,http-reuse,https-reuse,grpc-reuse"
    )]
    kinds: Vec<Kind>,
    /// Probes per second in pop-rate; the default is one agent's share in a typical POP
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Percentage of the usual rates in cost and envoy; lower it if the machine cannot sustain them
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100))]
    rate_percent: u32,
    /// Number of paired runs; the report shows their medians
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of one measurement, in seconds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Capacity in probes per second that overload, sweep and failover assume instead of
    /// searching for it
    #[arg(long, value_name = "RATE", value_parser = clap::value_parser!(u32).range(1_000..=250_000))]
    capacity: Option<u32>,
    /// Loads of the sweep, as multiples of the capacity from 0.01 to 4
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "0.25,0.5,0.75,1,1.5,2",
        value_parser = parse_load
    )]
    loads: Vec<f64>,
    /// Response times of the origins in the sweep
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "immediate,delayed"
    )]
    origins: Vec<Latency>,
    /// Leave HAProxy out of the sweep
    #[arg(long)]
    no_haproxy: bool,
    /// I/O backend of the agent; cost always measures both
    #[arg(long, default_value = "io_uring", value_parser = ["io_uring", "epoll"])]
    backend: String,
    /// File to which the sweep writes its plot
    #[arg(long, value_name = "FILE", default_value = "agent-sweep.svg")]
    plot: PathBuf,
    /// Existing directory in which the log of each agent is saved
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    /// CPU core for the agent; the origins use the next core
    #[arg(long, default_value_t = 0)]
    core: usize,
    /// Print the result as one JSON object on the last line
    #[arg(long)]
    json: bool,
}

/// A part of the benchmark that can run alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Highest rate on schedule, relative to `watchfire bench probe`
    Capacity,
    /// Rate and verdicts at twice the capacity, and the recovery afterwards
    Overload,
    /// Probe rate over offered load, beside HAProxy
    Sweep,
    /// CPU time per probe relative to HAProxy and to a bare io_uring loop
    Cost,
    /// CPU time per probe relative to Envoy
    Envoy,
    /// Capacity for HTTPS on reused connections, relative to HTTP on new ones
    Reuse,
    /// CPU time per probe with two probe threads relative to one, at the same rate
    Threads,
    /// Four agents share 80 % of the capacity, and three are killed
    Failover,
    /// CPU time per probe at a low rate
    PopRate,
}

impl Options {
    /// Returns the selected kinds that `watchfire bench probe` also runs.
    fn basic_kinds(&self) -> impl Iterator<Item = Kind> {
        self.kinds.iter().copied().filter(|it| it.basic().is_some())
    }

    /// Returns the rate at which a comparison with a peer runs instead of `usual`.
    const fn scale_rate(&self, usual: u32) -> u32 {
        usual * self.rate_percent / 100
    }

    fn includes(&self, part: Part) -> bool {
        self.parts.is_empty() || self.parts.contains(&part)
    }
}

fn parse_load(text: &str) -> std::result::Result<f64, &'static str> {
    let load = text.parse().ok();
    load.filter(|load| (0.01..=4.0).contains(load))
        .ok_or("specify a number from 0.01 to 4")
}

/// Runs the `agent` subcommand. If a part fails, the other parts still run.
///
/// # Errors
///
/// Fails if the network namespace cannot be created or if a part has failed.
pub(crate) fn run(args: impl Iterator<Item = String>) -> Result<()> {
    let name = "watchfire-benches agent".to_owned();
    let options = Options::parse_from(std::iter::once(name).chain(args));
    let testbed = Testbed::enter(options)?;
    let mut report = Report::default();
    let mut capacities = Capacities::default();
    let mut failures = Vec::new();
    for &part in Part::value_variants() {
        if testbed.options.includes(part)
            && let Err(error) = run_part(part, &testbed, &mut capacities, &mut report)
        {
            let value = part.to_possible_value().expect("no part is hidden");
            let failure = format!("the part {} failed: {error}", value.get_name());
            progress::log(&failure);
            failures.push(failure);
        }
    }
    report.print(testbed.options.json);
    if failures.is_empty() {
        Ok(())
    } else {
        Err(failures.join("\n").into())
    }
}

fn run_part(
    part: Part,
    testbed: &Testbed,
    capacities: &mut Capacities,
    report: &mut Report,
) -> Result<()> {
    let options = &testbed.options;
    match part {
        // The `capacity` benchmark has already run the overload in each of its rounds.
        Part::Overload if options.includes(Part::Capacity) => Ok(()),
        Part::Capacity | Part::Overload => {
            (options.basic_kinds()).try_for_each(|kind| capacities.measure(testbed, kind, report))
        }
        Part::Sweep => {
            for kind in options.basic_kinds() {
                let capacity = capacities.get_or_search(testbed, kind)?;
                sweep::measure(testbed, kind, capacity, &mut report.sweeps)?;
            }
            let path = options.plot.display();
            plot::write(&options.plot, &report.sweeps)
                .map_err(|error| format!("failed to write the plot {path}: {error}"))?;
            progress::log(format_args!("wrote {path}"));
            Ok(())
        }
        Part::Cost => cost::compare_with_haproxy(testbed, report),
        Part::Envoy => envoy::compare(testbed, report),
        Part::Reuse => reuse::compare(testbed, report),
        Part::Threads => cost::compare_threads(testbed, report),
        Part::Failover => {
            let capacity = capacities.get_or_search(testbed, Kind::Tcp)?;
            failover::measure(testbed, capacity, report)
        }
        Part::PopRate => cost::measure_pop_rate(testbed, report),
    }
}
