//! Runs a [`Benchmark`] for a fixed time in one call.

use core::time::Duration;
use std::io::{self, Write};
use std::time::Instant;

use hdrhistogram::Histogram;
use watchfire_probe_core::CheckDraft;

use super::plan::{BenchError, BenchPlan, BenchRate};
use super::report::{BenchReport, write_hgrm};
use super::run::Benchmark;
use crate::options::Options;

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
    /// The number of checks in [`BenchOptions::specs`] that were probed.
    pub targets: usize,
    /// The number of probes that were sent, and passed or failed.
    pub probes: u64,
    /// The number of probes that passed.
    pub ok: u64,
    /// The number of probes that failed because of the origin.
    pub failed: u64,
    /// The number of probes that a local problem prevented from testing the origin.
    pub not_measured: u64,
    /// The number of probes that passed or failed per second.
    pub rate_per_s: f64,
    /// The user and system CPU time of the probe threads per sent probe, in microseconds.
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

/// The interval between calls of the progress callback.
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// Runs a benchmark with `options`, and calls `progress` a few times per second. A [`Benchmark`]
/// reports more, and can be stopped at any time.
///
/// # Errors
///
/// Fails if there are no targets, the rate is 0, a check is invalid, or the prober cannot start.
pub fn bench(
    options: BenchOptions,
    mut progress: impl FnMut(BenchProgress),
) -> Result<BenchResult, BenchError> {
    let mut benchmark = Benchmark::start(BenchPlan {
        specs: options.specs,
        rate: options.rate,
        interval: options.interval,
        prober: options.prober,
    })?;
    let began = Instant::now();
    let total = options.warm_up + options.duration;
    let mut run_until = |benchmark: &mut Benchmark, end: Duration| loop {
        let elapsed = began.elapsed();
        progress(BenchProgress {
            elapsed: elapsed.min(total),
            total,
            probes: benchmark.started_probes(),
        });
        if elapsed >= end {
            break benchmark.sample();
        }
        benchmark.run_for((end - elapsed).min(PROGRESS_EVERY));
    };
    run_until(&mut benchmark, options.warm_up);
    benchmark.end_warm_up();
    run_until(&mut benchmark, total);
    Ok(BenchResult::from_report(benchmark.report()))
}

impl BenchResult {
    /// Writes the latency histogram to `to`, in microseconds, in the text format that
    /// HdrHistogram's plotting tools read (`.hgrm`).
    ///
    /// # Errors
    ///
    /// Returns any error from the writer.
    pub fn write_hgrm(&self, to: impl Write) -> io::Result<()> {
        write_hgrm(&self.latency_us, to)
    }

    fn from_report(report: BenchReport) -> Self {
        Self {
            kind: report.setup.kind,
            backend: report.setup.backend,
            threads: report.setup.threads,
            targets: report.setup.targets,
            probes: report.probes,
            ok: report.ok,
            failed: report.failed,
            not_measured: report.not_measured,
            rate_per_s: report.rate_per_s,
            cpu_us_per_probe: report.cpu_us_per_probe,
            late_us_p50: report.late_us_p50,
            late_us_p99: report.late_us_p99,
            latency_us_p50: report.latency_us_p50,
            latency_us_p99: report.latency_us_p99,
            skipped: report.skipped,
            rss_bytes: report.rss_bytes,
            latency_us: report.latency_us,
        }
    }
}

#[cfg(test)]
mod tests {
    use watchfire_origin::{Farm, FarmOptions, OriginFault};

    use super::*;

    #[test]
    fn an_overloaded_schedule_shows_in_the_rate_and_the_delay() {
        let farm = Farm::start(FarmOptions::default()).unwrap();
        farm.set_fault(0..1, OriginFault::SlowFirstByte(50))
            .unwrap();
        let options = BenchOptions {
            specs: vec![CheckDraft::http(farm.address(0), "/")],
            rate: BenchRate::PerSecond(1_000),
            interval: Duration::from_secs(1),
            duration: Duration::from_secs(1),
            warm_up: Duration::from_millis(300),
            prober: Options {
                in_flight_max: 2,
                ..Options::default()
            },
        };
        let mut calls = 0;
        let result = bench(options, |_| calls += 1).unwrap();
        assert!(
            calls > 1 && result.ok > 0 && result.rate_per_s < 50.0,
            "{result:?}"
        );
        assert!(result.late_us_p99 > 500_000, "{}", result.late_us_p99);
    }
}
