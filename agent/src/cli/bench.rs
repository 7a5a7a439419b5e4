//! `watchfire bench`: measures the performance of the probe engine on this machine.

use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Read as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use watchfire_config::{USER_AGENT, user_agent};
use watchfire_origin::{Farm, FarmOptions, OriginKind};
use watchfire_probe::{BenchOptions, BenchRate, BenchResult, Options as ProbeOptions, bench};
use watchfire_probe_core::keys::KeyValue;
use watchfire_probe_core::{CheckDraft, KIND_KEYS};

use super::check::BackendName;
use super::output::{Failure, Format, print_json};
use super::target::{KindKeys, Target, parse_check_kind, path_key};
use super::text::count_with_noun;

/// The duration of the warm-up phase that precedes the measurement.
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Subcommand)]
pub(super) enum BenchCommand {
    /// Measure probe throughput, CPU cost, latency and scheduling delay.
    ///
    /// By default, the benchmark probes built-in test origins, which run in a separate process on
    /// this machine. The reported CPU time covers only the probe threads. With a numeric --rate,
    /// the benchmark schedules probes at that rate whether or not earlier probes have completed
    /// (open loop).
    Probe(BenchProbeOptions),
    /// Run test origins on loopback addresses until standard input is closed.
    ///
    /// This subcommand prints the address of the first test origin. `watchfire bench probe` starts
    /// its own test origins, so you do not need to run `watchfire bench origins` first.
    Origins(BenchOriginsOptions),
}

#[derive(Args)]
#[command(after_help = "Examples:\n  \
                        watchfire bench probe --kind tcp --rate max\n  \
                        watchfire bench probe --kind http --targets 10000 --rate 10000\n  \
                        watchfire bench probe --kind https --targets my-origins.txt --rate 100")]
pub(super) struct BenchProbeOptions {
    /// Kind of check to benchmark; the built-in test origins support only tcp and http
    #[arg(long, default_value = "http", value_parser = PossibleValuesParser::new(KIND_KEYS))]
    kind: String,
    /// Number of built-in test origins to probe, or the path of a file with one target per line
    #[arg(long, default_value = "1000", value_name = "N|FILE")]
    targets: String,
    /// Number of probes per second, or max to probe as fast as possible
    #[arg(long, default_value = "max", value_name = "R|max")]
    rate: String,
    /// Number of probe threads
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Pin the probe threads to these CPU cores, given as a comma-separated list
    #[arg(long, value_delimiter = ',')]
    pin_cores: Option<Vec<usize>>,
    /// Duration of the measurement in seconds, excluding a one-second warm-up
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    duration: u64,
    /// Maximum number of concurrent probes per thread
    #[arg(long, default_value_t = 256)]
    in_flight: u32,
    /// I/O backend that sends the probes
    #[arg(long, value_enum, default_value_t = BackendName::Auto)]
    backend: BackendName,
    /// Reuse HTTP connections between probes (keep-alive)
    #[arg(long)]
    reuse: bool,
    #[command(flatten)]
    keys: KindKeys,
    /// Skip the verification of TLS certificates
    #[arg(long)]
    no_verify: bool,
    /// Write the latency distribution to FILE in the HdrHistogram percentile format
    #[arg(long, value_name = "FILE")]
    hgrm: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub(super) struct BenchOriginsOptions {
    /// Protocol that the test origins serve
    #[arg(long, value_enum, default_value_t = FarmProtocol::Http)]
    kind: FarmProtocol,
    /// Number of test origins, which use consecutive loopback addresses
    #[arg(long, default_value_t = 1_000)]
    count: u32,
}

/// The protocol that the built-in test origins serve.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FarmProtocol {
    /// Accept TCP connections
    Tcp,
    /// Respond to HTTP requests
    Http,
}

pub(super) fn run_bench_command(subcommand: &BenchCommand) -> Result<(), Failure> {
    match subcommand {
        BenchCommand::Probe(options) => run_probe_benchmark(options),
        BenchCommand::Origins(options) => serve_test_origins(options),
    }
}

fn run_probe_benchmark(options: &BenchProbeOptions) -> Result<(), Failure> {
    let rate = match options.rate.as_str() {
        "max" => BenchRate::Max,
        number => BenchRate::PerSecond(number.parse().map_err(|_| {
            format!(
                "invalid value \"{number}\" for --rate\n  \
                 help: specify a number of probes per second, or max"
            )
        })?),
    };
    watchfire_origin::raise_open_files()?;
    // The test origins keep running until `_farm` is dropped.
    let (specs, _farm) = match options.targets.parse::<u32>() {
        Ok(count) => {
            let farm = FarmProcess::start(&options.kind, count)?;
            let specs = farm
                .addresses
                .iter()
                .map(|addr| build_check_draft(options, *addr, None));
            (specs.collect::<Result<_, _>>()?, Some(farm))
        }
        Err(_) => (read_targets(options, Path::new(&options.targets))?, None),
    };
    let bar = new_progress_bar(options.duration);
    let result = bench(
        BenchOptions {
            specs,
            rate,
            interval: Duration::from_secs(1),
            duration: Duration::from_secs(options.duration),
            warm_up: WARM_UP,
            prober: ProbeOptions {
                threads: options.threads,
                backend: options.backend.into(),
                pin_cores: options.pin_cores.clone(),
                in_flight_max: options.in_flight,
                user_agent: user_agent(USER_AGENT, "bench"),
                ..ProbeOptions::default()
            },
        },
        |progress| {
            bar.set_position(u64::try_from(progress.elapsed.as_millis()).unwrap_or(u64::MAX));
            bar.set_message(count_with_noun(progress.probes, "probe"));
        },
    )?;
    bar.finish_and_clear();
    if let Some(path) = &options.hgrm {
        let file = File::create(path)
            .map_err(|error| format!("failed to create {}: {error}", path.display()))?;
        result.write_hgrm(BufWriter::new(file))?;
    }
    if options.format.json {
        print_json(&result)
    } else {
        print_bench_result(&result);
        Ok(())
    }
}

fn build_check_draft(
    options: &BenchProbeOptions,
    addr: SocketAddr,
    target: Option<&Target>,
) -> Result<CheckDraft, String> {
    let text = |text: &str| KeyValue::Text(text.to_owned());
    let host = target.map_or_else(|| addr.to_string(), Target::host_header);
    let path = target.map_or("/", |target| &target.path);
    let connection = if options.reuse { "reuse" } else { "new" };
    let mut keys = options.keys.parse_for_kind(&options.kind)?;
    keys.extend([("host", text(&host)), ("connection", text(connection))]);
    keys.extend(path_key(&options.kind, path).map(|(key, value)| (key, text(value))));
    let server_name = target.map(|target| target.host.as_str());
    let (kind, mut tls) = parse_check_kind(&options.kind, keys, &addr, server_name)?;
    if let Some(tls) = &mut tls {
        tls.verify &= !options.no_verify;
    }
    Ok(CheckDraft {
        kind,
        tls,
        ..CheckDraft::tcp(addr)
    })
}

fn read_targets(options: &BenchProbeOptions, path: &Path) -> Result<Vec<CheckDraft>, Failure> {
    let file = File::open(path).map_err(|error| {
        format!(
            "failed to open the --targets file {}: {error}\n  \
             help: specify a number of built-in test origins, or a file with one target per line",
            path.display()
        )
    })?;
    let mut specs = Vec::new();
    for (index, line) in BufReader::new(file).lines().enumerate() {
        let line = line?;
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let with_location = |error: String| format!("{}:{}: {error}", path.display(), index + 1);
        let target = Target::parse(line).map_err(with_location)?;
        // A target without a URL scheme parses as TCP, and is probed with the kind in `--kind`.
        let matching = target.kind == options.kind || target.kind == KIND_KEYS[0];
        if !matching {
            let error = format!(
                "the target's kind is {}, but --kind is {}\n  \
                 help: change the target's URL scheme or the value of --kind",
                target.kind, options.kind
            );
            return Err(Failure::Error(with_location(error)));
        }
        let addr = target.resolve().map_err(with_location)?[0];
        let spec = build_check_draft(options, addr, Some(&target)).map_err(with_location)?;
        spec.clone()
            .build()
            .map_err(|error| with_location(error.to_string()))?;
        specs.push(spec);
    }
    Ok(specs)
}

fn new_progress_bar(seconds: u64) -> ProgressBar {
    let total = Duration::from_secs(seconds) + WARM_UP;
    let bar = ProgressBar::new(u64::try_from(total.as_millis()).unwrap_or(u64::MAX));
    let style = ProgressStyle::with_template("{elapsed:>4} [{bar:32}] {msg}")
        .expect("the constant template is valid")
        .progress_chars("=> ");
    bar.set_style(style);
    bar
}

fn print_bench_result(result: &BenchResult) {
    outln!(
        "{} of {} on {} (backend: {})",
        count_with_noun(result.probes, "probe"),
        count_with_noun(result.targets, &format!("{} target", result.kind)),
        count_with_noun(result.threads, "thread"),
        result.backend
    );
    outln!(
        "  outcomes          {} passed, {} failed, {} not measured, {} skipped",
        result.ok,
        result.failed,
        result.not_measured,
        result.skipped
    );
    outln!(
        "  rate              {:.0} probes per second",
        result.rate_per_s
    );
    outln!(
        "  CPU time          {:.1} us per probe",
        result.cpu_us_per_probe
    );
    outln!(
        "  latency           p50 {} us, p99 {} us",
        result.latency_us_p50,
        result.latency_us_p99
    );
    outln!(
        "  scheduling delay  p50 {} us, p99 {} us",
        result.late_us_p50,
        result.late_us_p99
    );
    outln!("  memory (RSS)      {} MiB", result.rss_bytes >> 20);
}

/// The built-in test origins, running in a child process so that their CPU time and memory are not
/// included in the benchmark's results.
struct FarmProcess {
    process: Child,
    addresses: Vec<SocketAddr>,
}

impl FarmProcess {
    fn start(kind: &str, count: u32) -> Result<Self, Failure> {
        if FarmProtocol::from_str(kind, false).is_err() {
            return Err(Failure::Error(format!(
                "the built-in test origins do not support the check kind {kind}\n  \
                 help: list your own origins in a file, and pass that file with --targets FILE"
            )));
        }
        let mut process = Command::new(std::env::current_exe()?)
            .args([
                "bench",
                "origins",
                "--kind",
                kind,
                "--count",
                &count.to_string(),
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let stdout = process
            .stdout
            .take()
            .expect("the child's standard output is piped");
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;
        let mut farm = Self {
            process,
            addresses: Vec::new(),
        };
        let first: SocketAddr = line
            .trim()
            .parse()
            .map_err(|_| "failed to start the built-in test origins; see the error above")?;
        let SocketAddr::V4(first) = first else {
            return Err("the built-in test origins reported an address that is not IPv4".into());
        };
        farm.addresses = (0..count)
            .map(|index| {
                let ip = Ipv4Addr::from(u32::from(*first.ip()) + index);
                SocketAddr::from((ip, first.port()))
            })
            .collect();
        Ok(farm)
    }
}

impl Drop for FarmProcess {
    fn drop(&mut self) {
        // The child process exits when its standard input is closed.
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

fn serve_test_origins(options: &BenchOriginsOptions) -> Result<(), Failure> {
    watchfire_origin::raise_open_files()?;
    let farm = Farm::start(FarmOptions {
        count: options.count,
        kind: match options.kind {
            FarmProtocol::Tcp => OriginKind::Tcp,
            FarmProtocol::Http => OriginKind::Http,
        },
        ..FarmOptions::default()
    })?;
    outln!("{}", farm.address(0));
    // Discard all input, and stop when standard input is closed.
    std::io::stdin().read_to_end(&mut Vec::new())?;
    farm.stop();
    Ok(())
}
