//! Benchmarks the probe engine, in an open loop at a fixed rate or in a closed loop at the maximum
//! rate.
//!
//! The benchmark uses the same threads, engine and drivers as production. Only the per-destination
//! rate limits are disabled, so run it only against origins that you own.

use core::time::Duration;
use std::io::{self, Write};
use std::sync::Arc;

use hdrhistogram::Histogram;
use watchfire_probe_core::check::SpecError;
use watchfire_probe_core::engine::{Pacing, Start};
use watchfire_probe_core::limits::SLOTS;
use watchfire_probe_core::{CheckDraft, Stats, Tenant};

use crate::clock;
use crate::error::StartError;
use crate::options::Options;
use crate::prober::Prober;

/// The settings of a benchmark run.
#[derive(Clone, Debug)]
pub struct BenchOptions {
    /// The checks to probe. The list must not be empty, and the checks must be
    /// [valid](CheckDraft::build) and of one kind. The benchmark sets their intervals.
    pub specs: Vec<CheckDraft>,
    /// The rate at which probes start.
    pub rate: BenchRate,
    /// The approximate interval of each check in a fixed-rate (open-loop) benchmark. If there are
    /// too few targets for the rate, several checks probe each target. Use a production-like
    /// interval, because short intervals make a prober at its limit look better than it is.
    pub interval: Duration,
    /// The duration of the measurement.
    pub duration: Duration,
    /// The time for which probes run before the measurement starts.
    pub warm_up: Duration,
    /// The prober's options, whose rate limits are ignored. In a closed loop, each thread keeps
    /// `in_flight_max` probes in flight at all times.
    pub prober: Options,
}

/// The rate at which a benchmark starts probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BenchRate {
    /// An open loop that schedules this number of probes per second, regardless of their outcomes.
    /// The number must be at least 1.
    PerSecond(u32),
    /// A closed loop that starts a new probe whenever one finishes.
    Max,
}

/// The progress of a running benchmark.
#[derive(Clone, Copy, Debug)]
pub struct BenchProgress {
    /// The time since the benchmark started, including the warm-up.
    pub elapsed: Duration,
    /// The total duration of the benchmark, including the warm-up.
    pub total: Duration,
    /// The number of probes started so far.
    pub probes: u64,
}

/// The results of a benchmark. All fields except `latency_us` appear in the JSON output.
#[derive(Clone, Debug, serde::Serialize)]
pub struct BenchResult {
    /// The name of the check kind, such as `tcp` or `https`.
    pub kind: &'static str,
    /// The name of the I/O driver: `io_uring` or `epoll`.
    pub backend: &'static str,
    /// The number of probe threads.
    pub threads: usize,
    /// The number of checks in [`BenchOptions::specs`].
    pub targets: usize,
    /// The number of probes that finished, with any outcome.
    pub probes: u64,
    /// The number of probes that passed.
    pub ok: u64,
    /// The number of probes that failed because of the origin.
    pub failed: u64,
    /// The number of probes that a local problem prevented from testing the origin.
    pub not_measured: u64,
    /// The number of probes that finished per second.
    pub rate_per_s: f64,
    /// The user and system CPU time of the probe threads per probe, in microseconds.
    pub cpu_us_per_probe: f64,
    /// The median delay between a probe's scheduled start and its actual start, in microseconds. It
    /// is 0 in a closed loop, which has no schedule.
    pub late_us_p50: u64,
    /// The 99th percentile of the delay between a probe's scheduled start and its actual start, in
    /// microseconds.
    pub late_us_p99: u64,
    /// The median latency of the probes that passed or failed, in microseconds.
    pub latency_us_p50: u64,
    /// The 99th percentile latency of the probes that passed or failed, in microseconds.
    pub latency_us_p99: u64,
    /// The number of scheduled probes that were skipped.
    pub skipped: u64,
    /// The resident memory of the whole process at the end of the run, in bytes.
    pub rss_bytes: u64,
    /// The latency histogram of the probes that passed or failed, in microseconds.
    #[serde(skip)]
    pub latency_us: Histogram<u64>,
}

/// An error that prevented a benchmark from running.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// The list of checks is empty.
    #[error("the benchmark has no targets; specify at least one")]
    NoTargets,
    /// The requested rate is 0 probes per second.
    #[error("the rate must not be 0; use at least 1 probe per second, or \"max\"")]
    NoRate,
    /// A check is invalid, either by itself or with the interval that the rate requires.
    #[error(transparent)]
    Check(#[from] SpecError),
    /// The probe threads failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// The interval between calls of the progress callback.
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// The number of concurrency slots to allocate per keep-alive check. More than one is needed
/// because only some of a thread's slots may hold keep-alive connections, and checks are not spread
/// evenly across threads.
const SLOTS_PER_KEEP_ALIVE_CHECK: u32 = 3;

/// Runs a benchmark with `options`, and calls `progress` a few times per second.
///
/// # Errors
///
/// Fails if there are no targets, the rate is 0, a check is invalid, or the prober cannot start.
pub fn bench(
    mut options: BenchOptions,
    mut progress: impl FnMut(BenchProgress),
) -> Result<BenchResult, BenchError> {
    let Some(first) = options.specs.first() else {
        return Err(BenchError::NoTargets);
    };
    let kind = first.kind_key();
    let targets = options.specs.len();
    let mut prober = Options {
        rate_per_address: None,
        rate_per_prefix: None,
        ..options.prober.clone()
    };
    let (pacing, specs) = match options.rate {
        BenchRate::PerSecond(0) => return Err(BenchError::NoRate),
        BenchRate::PerSecond(rate) => (
            Pacing::Scheduled,
            open_loop_checks(&options.specs, rate, options.interval),
        ),
        BenchRate::Max => {
            let wanted = prober.in_flight_max as usize * prober.threads;
            let keeps = first.kind.keeps_connection();
            if keeps {
                // Use one check per concurrent probe, and allocate enough slots for each check to
                // keep its own connection.
                prober.in_flight_max =
                    (prober.in_flight_max * SLOTS_PER_KEEP_ALIVE_CHECK).min(SLOTS);
            }
            let from = if keeps {
                &options.specs[..options.specs.len().min(wanted)]
            } else {
                &options.specs[..]
            };
            (Pacing::Closed, replicate_checks(from, wanted))
        }
    };
    // Free the drafts, so that the memory measurement counts each check only once.
    options.specs = Vec::new();
    let mut prober = Prober::start_with_pacing(prober, Arc::new(|| {}), pacing)?;
    for spec in specs {
        prober.start_check(Tenant::NOBODY, Arc::new(spec.build()?), Start::default());
    }
    let began = clock::now();
    let total = options.warm_up + options.duration;
    let mut run_until = |span: Duration| {
        loop {
            let is_flushed = prober.flush();
            while prober.poll().is_some() {}
            let elapsed = clock::now().since(began);
            progress(BenchProgress {
                elapsed: elapsed.min(total),
                total,
                probes: prober.statistics().sum().started,
            });
            let Some(left) = span.checked_sub(elapsed).filter(|left| !left.is_zero()) else {
                break;
            };
            let pause = if is_flushed {
                PROGRESS_EVERY
            } else {
                Duration::from_millis(1)
            };
            std::thread::sleep(left.min(pause));
        }
        (prober.statistics().collect_current_stats(), clock::now())
    };
    let ((before, cpu_before_us), from) = run_until(options.warm_up);
    let ((after, cpu_after_us), until) = run_until(total);
    let measured = Measurement {
        before,
        after,
        cpu_us: cpu_after_us.saturating_sub(cpu_before_us),
        wall: until.since(from),
    };
    let backend = prober.backend().as_str();
    let rss_bytes = rss_bytes();
    drop(prober);
    Ok(measured.to_result((kind, targets), backend, &options, rss_bytes))
}

impl BenchResult {
    /// Writes the latency histogram to `to`, in microseconds, in the text format that
    /// HdrHistogram's plotting tools read (`.hgrm`).
    ///
    /// # Errors
    ///
    /// Returns any error from the writer.
    pub fn write_hgrm(&self, mut to: impl Write) -> io::Result<()> {
        let histogram = &self.latency_us;
        writeln!(
            to,
            "       Value     Percentile TotalCount 1/(1-Percentile)\n"
        )?;
        for step in histogram.iter_quantiles(5) {
            let quantile = step.quantile_iterated_to();
            write!(
                to,
                "{:12.3} {quantile:1.12} {:10}",
                step.value_iterated_to() as f64,
                histogram.count_between(0, step.value_iterated_to()),
            )?;
            if quantile < 1.0 {
                writeln!(to, " {:14.2}", 1.0 / (1.0 - quantile))?;
            } else {
                writeln!(to)?;
            }
        }
        writeln!(
            to,
            "#[Mean    = {:12.3}, StdDeviation   = {:12.3}]",
            histogram.mean(),
            histogram.stdev()
        )?;
        writeln!(
            to,
            "#[Max     = {:12.3}, Total count    = {:12}]",
            histogram.max() as f64,
            histogram.len()
        )
    }
}

/// The statistics at the start and end of the measurement, and the CPU and wall time between them.
struct Measurement {
    before: Stats,
    after: Stats,
    cpu_us: u64,
    wall: Duration,
}

impl Measurement {
    fn to_result(
        &self,
        (kind, targets): (&'static str, usize),
        backend: &'static str,
        options: &BenchOptions,
        rss_bytes: u64,
    ) -> BenchResult {
        let (before, after) = (&self.before, &self.after);
        let ok = after.passed() - before.passed();
        let failed = after.failed() - before.failed();
        let not_measured = after.not_measured() - before.not_measured();
        let probes = ok + failed + not_measured;
        let late_us = subtract_histogram(&after.lateness_us, &before.lateness_us);
        let mut latency_us = Stats::new().lateness_us;
        for (after, before) in after.kinds.iter().zip(&before.kinds) {
            // All histograms have the same bounds, so adding cannot fail. Only one kind has
            // samples.
            let _ = latency_us.add(subtract_histogram(&after.total_us, &before.total_us));
        }
        BenchResult {
            kind,
            backend,
            threads: options.prober.threads,
            targets,
            probes,
            ok,
            failed,
            not_measured,
            rate_per_s: probes as f64 / self.wall.as_secs_f64().max(f64::EPSILON),
            cpu_us_per_probe: self.cpu_us as f64 / (probes.max(1)) as f64,
            late_us_p50: late_us.value_at_quantile(0.5),
            late_us_p99: late_us.value_at_quantile(0.99),
            latency_us_p50: latency_us.value_at_quantile(0.5),
            latency_us_p99: latency_us.value_at_quantile(0.99),
            skipped: after.skipped - before.skipped,
            rss_bytes,
            latency_us,
        }
    }
}

fn subtract_histogram(after: &Histogram<u64>, before: &Histogram<u64>) -> Histogram<u64> {
    let mut difference = after.clone();
    difference
        .subtract(before)
        .expect("counts only grow, and the bounds are equal");
    difference
}

/// Returns checks whose combined schedule is `rate` probes per second. Each check runs about once
/// per `interval`, or less often if `specs` has more checks than the rate needs.
fn open_loop_checks(specs: &[CheckDraft], rate: u32, interval: Duration) -> Vec<CheckDraft> {
    let wanted = f64::from(rate) * interval.as_secs_f64();
    let mut checks = replicate_checks(specs, wanted as usize);
    let interval = Duration::from_micros(checks.len() as u64 * 1_000_000 / u64::from(rate));
    for check in &mut checks {
        check.interval = interval;
        check.timeout = check.timeout.min(interval);
        check.fast_interval = None;
        check.down_interval = None;
    }
    checks
}

/// Repeats `specs` until there are at least `wanted` checks. A check's ID is derived from its
/// settings, so each copy gets a timeout that differs by a few microseconds.
fn replicate_checks(specs: &[CheckDraft], wanted: usize) -> Vec<CheckDraft> {
    let rounds = wanted.div_ceil(specs.len()).max(1);
    (0..rounds as u64)
        .flat_map(|round| {
            specs.iter().map(move |spec| CheckDraft {
                timeout: spec.timeout.saturating_sub(Duration::from_micros(round)),
                ..spec.clone()
            })
        })
        .collect()
}

/// Returns the resident memory of this process in bytes, or 0 if it cannot be read.
fn rss_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split(' ').nth(1)?.parse::<u64>().ok());
    let page = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE)
        .ok()
        .flatten()
        .and_then(|bytes| u64::try_from(bytes).ok());
    pages.unwrap_or(0) * page.unwrap_or(4_096)
}
