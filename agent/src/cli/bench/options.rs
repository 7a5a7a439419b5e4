//! The options of `watchfire bench probe`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, RangedI64ValueParser};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches, value_parser};
use watchfire_probe::{BenchRate, THREADS_MAX};
use watchfire_probe_core::KIND_KEYS;
use watchfire_probe_core::limits::{INTERVAL_MAX, INTERVAL_MIN, SLOTS, TIMEOUT_MAX, TIMEOUT_MIN};

use crate::cli::check::BackendName;
use crate::cli::output::Format;
use crate::cli::target::KindKeys;

/// The default duration of each step of a sweep.
const STEP_DURATION: Duration = Duration::from_secs(3);

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    watchfire bench probe --sweep --threads 1,2\n  \
    watchfire bench probe --kind https --rate 1000 --duration 30s\n  \
    watchfire bench probe http://192.0.2.10:8080/ --rate 100 --timeout 2s\n  \
    watchfire bench probe http://192.0.2.10:8080/ --sweep --max-rate 100000\n  \
    watchfire bench probe --kind https --targets my-origins.txt --rate 100")]
pub(in crate::cli) struct BenchProbeOptions {
    #[command(flatten)]
    pub(super) given: GivenOptions,
    /// Origin to probe instead of the built-in test origins; it requires --rate or --max-rate
    #[arg(conflicts_with = "targets")]
    pub(super) url: Option<String>,
    /// Kind of check, unless a URL specifies it; the built-in test origins support tcp, tls, http
    /// and https
    #[arg(long, default_value = "http", value_parser = PossibleValuesParser::new(KIND_KEYS))]
    pub(super) kind: String,
    /// Number of built-in test origins to probe, or the path of a file with one target per line
    #[arg(long, default_value = "1000", value_name = "N|FILE")]
    pub(super) targets: String,
    /// Number of probes per second, or max to probe as fast as possible
    #[arg(long, default_value = "max", value_name = "R|max", value_parser = parse_rate)]
    pub(super) rate: BenchRate,
    /// Raise the rate until the schedule is no longer kept, and print the highest sustained rate
    #[arg(long, conflicts_with_all = ["rate", "hgrm"])]
    pub(super) sweep: bool,
    /// Highest rate of the sweep, in probes per second; it is required for a URL or a file of
    /// targets
    #[arg(long, value_name = "R", requires = "sweep", value_parser = value_parser!(u32).range(1..))]
    pub(super) max_rate: Option<u32>,
    /// File to which the sweep writes its SVG chart
    #[arg(
        long,
        value_name = "FILE",
        requires = "sweep",
        default_value = "watchfire-sweep.svg"
    )]
    pub(super) chart: PathBuf,
    /// Number of probe threads; a sweep accepts a comma-separated list
    #[arg(long, default_value = "1", value_delimiter = ',', value_parser = parse_threads())]
    pub(super) threads: Vec<u16>,
    /// Number of threads of the built-in test origins; by default, one for each probe thread
    #[arg(long, value_name = "THREADS", value_parser = parse_threads())]
    pub(super) origin_threads: Option<u16>,
    /// Pin the probe threads to these CPU cores, given as a comma-separated list
    #[arg(long, value_delimiter = ',')]
    pub(super) pin_cores: Option<Vec<usize>>,
    /// Duration of the measurement after the warm-up, in seconds or with a unit, such as 10s or 2m;
    /// each step of a sweep takes 3s by default
    #[arg(long, default_value = "10", value_parser = parse_duration)]
    duration: Duration,
    /// Time after which a probe fails
    #[arg(long, default_value = "500ms", value_name = "TIME", value_parser = parse_timeout)]
    pub(super) timeout: Duration,
    /// Interval of each check, so that a rate of R runs R times as many checks as the interval has
    /// seconds; by default, 1s or the timeout, whichever is longer
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    pub(super) interval: Option<Duration>,
    /// Maximum number of concurrent probes per thread
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(1..=SLOTS as i64))]
    pub(super) in_flight: u32,
    /// I/O backend that sends the probes
    #[arg(long, value_enum, default_value_t = BackendName::Auto)]
    pub(super) backend: BackendName,
    /// Reuse HTTP connections between probes (keep-alive)
    #[arg(long)]
    pub(super) reuse: bool,
    #[command(flatten)]
    pub(super) keys: KindKeys,
    /// Skip the verification of TLS certificates
    #[arg(long)]
    pub(super) no_verify: bool,
    /// Write the latency distribution to FILE in the HdrHistogram percentile format
    #[arg(long, value_name = "FILE")]
    pub(super) hgrm: Option<PathBuf>,
    #[command(flatten)]
    pub(super) format: Format,
}

impl BenchProbeOptions {
    /// Returns the duration of the measurement, or of each step of a sweep.
    pub(super) fn duration(&self) -> Duration {
        if self.sweep && !self.given.contains("duration") {
            STEP_DURATION
        } else {
            self.duration
        }
    }

    /// Returns the interval of the checks. By default, a probe cannot outlast it.
    pub(super) fn interval(&self) -> Duration {
        (self.interval).unwrap_or(self.timeout.max(Duration::from_secs(1)))
    }
}

/// The options that the command line specifies, as opposed to those that have their defaults.
/// It must be the first field, because parsing a field removes its option from the matches.
pub(super) struct GivenOptions(Vec<String>);

impl GivenOptions {
    pub(super) fn contains(&self, id: &str) -> bool {
        self.0.iter().any(|it| it == id)
    }
}

impl FromArgMatches for GivenOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let ids = matches.ids().map(ToString::to_string);
        let given = ids.filter(|id| matches.value_source(id) == Some(ValueSource::CommandLine));
        Ok(Self(given.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for GivenOptions {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

fn parse_rate(text: &str) -> Result<BenchRate, &'static str> {
    match text.parse() {
        _ if text == "max" => Ok(BenchRate::Max),
        Ok(rate @ 1..) => Ok(BenchRate::PerSecond(rate)),
        _ => Err("specify a positive number of probes per second, or max"),
    }
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_time(text, Duration::from_millis(100), Duration::from_secs(3_600))
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    parse_time(text, TIMEOUT_MIN, TIMEOUT_MAX)
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    parse_time(text, INTERVAL_MIN, INTERVAL_MAX)
}

/// Parses a number of seconds or a time with a unit, from `min` to `max`.
fn parse_time(text: &str, min: Duration, max: Duration) -> Result<Duration, String> {
    let time = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => humantime::parse_duration(text).ok(),
    };
    time.filter(|it| (min..=max).contains(it)).ok_or_else(|| {
        let [min, max] = [min, max].map(humantime::format_duration);
        format!("specify a time from {min} to {max}, such as 2s")
    })
}

pub(super) fn parse_threads() -> RangedI64ValueParser<u16> {
    value_parser!(u16).range(1..=THREADS_MAX as i64)
}
