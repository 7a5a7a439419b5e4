//! The results of a benchmark over a span of time.

use std::collections::BTreeMap;
use std::io::{self, Write};

use hdrhistogram::Histogram;

use super::plan::BenchSetup;
use super::sample::{Sample, Span, add_histogram, new_histogram, subtract_histogram};

/// The results of a [`Benchmark`](crate::Benchmark) over a span of time. All fields except the
/// histograms are serialized.
#[derive(Clone, Debug, serde::Serialize)]
pub struct BenchReport {
    /// The settings of the run.
    #[serde(flatten)]
    pub setup: BenchSetup,
    /// The start of the span, in microseconds of `CLOCK_MONOTONIC`.
    pub start_monotonic_us: u64,
    /// The length of the span, in seconds.
    pub elapsed_s: f64,
    /// The number of probes that were sent, and passed or failed.
    pub probes: u64,
    /// The number of probes that passed.
    pub ok: u64,
    /// The number of probes that failed because of the origin.
    pub failed: u64,
    /// The number of probes that a local problem prevented from testing the origin.
    pub not_measured: u64,
    /// The number of due times that passed without a probe.
    pub skipped: u64,
    /// The failed probes, by the key of their reason.
    pub failed_by_reason: BTreeMap<&'static str, u64>,
    /// The probes that were not measured, by the key of their reason.
    pub not_measured_by_reason: BTreeMap<&'static str, u64>,
    /// The number of probes that passed or failed per second.
    pub rate_per_s: f64,
    /// The CPU time of the probe threads per sent probe in microseconds, or 0 if none was sent.
    pub cpu_us_per_probe: f64,
    /// The median of `delay_us`.
    pub late_us_p50: u64,
    /// The 99th percentile of `delay_us`.
    pub late_us_p99: u64,
    /// The median of `latency_us`.
    pub latency_us_p50: u64,
    /// The 99th percentile of `latency_us`.
    pub latency_us_p99: u64,
    /// The lowest latency since the benchmark started, including the warm-up, in microseconds.
    pub latency_us_lowest: u64,
    /// The number of idle keep-alive connections at the end of the span.
    pub idle_connections: u64,
    /// The resident memory of the whole process at the end of the span, in bytes.
    pub rss_bytes: u64,
    /// The results of each probe thread.
    pub per_thread: Vec<BenchThread>,
    /// The time from the start to the outcome of each sent probe, in microseconds.
    #[serde(skip)]
    pub latency_us: Histogram<u64>,
    /// The time by which each probe started behind the requested schedule, in microseconds. The
    /// histogram is empty in a closed loop, which has no schedule.
    #[serde(skip)]
    pub delay_us: Histogram<u64>,
}

/// The results of one probe thread.
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub struct BenchThread {
    /// The number of probes that were sent, and passed or failed.
    pub probes: u64,
    /// The number of those probes per second.
    pub rate_per_s: f64,
    /// The share of the time in which the thread was running, from 0 to 1.
    pub cpu: f64,
    /// The share of the time in which the thread was runnable, but waited for a CPU.
    pub run_queue: f64,
    /// The share of the samples in which a due probe was waiting for a concurrency slot.
    pub slot_wait: f64,
    /// The time by which overload postponed the thread's whole schedule, in seconds.
    pub postponed_s: f64,
    /// The 99th percentile of the delay behind the requested schedule, in microseconds.
    pub late_us_p99: u64,
    /// The 99th percentile of the latency, in microseconds.
    pub latency_us_p99: u64,
}

impl BenchReport {
    /// Combines `spans`, which has one element for each probe thread.
    pub(super) fn new(setup: BenchSetup, spans: &[Span]) -> Self {
        let sum = |counter: fn(&Sample) -> u64| -> u64 {
            let each = spans.iter();
            each.map(|it| counter(&it.last) - counter(&it.first)).sum()
        };
        let (mut latency_us, mut delay_us) = (new_histogram(), new_histogram());
        let mut per_thread = Vec::new();
        for span in spans {
            let own_us = subtract_histogram(&span.last.latency_us, &span.first.latency_us);
            per_thread.push(BenchThread::new(span, &own_us));
            add_histogram(&mut latency_us, &own_us);
            add_histogram(&mut delay_us, &span.delay_us);
        }
        let failed_by_reason = sum_reasons(spans, |it| &it.failed);
        let not_measured_by_reason = sum_reasons(spans, |it| &it.not_measured);
        let (ok, failed) = (sum(|it| it.passed), failed_by_reason.values().sum::<u64>());
        let probes = ok + failed;
        let threads = spans.len() as u64;
        let elapsed_s = (sum(|it| it.at.0) / threads) as f64 / 1e6;
        let latencies = spans.iter().map(|it| &it.last.latency_us);
        let lowest_us = latencies.filter(|it| !it.is_empty()).map(Histogram::min);
        Self {
            setup,
            start_monotonic_us: spans.iter().map(|it| it.first.at.0).sum::<u64>() / threads,
            elapsed_s,
            probes,
            ok,
            failed,
            not_measured: not_measured_by_reason.values().sum(),
            skipped: sum(|it| it.skipped),
            failed_by_reason,
            not_measured_by_reason,
            rate_per_s: divide(probes as f64, elapsed_s),
            cpu_us_per_probe: divide(sum(|it| it.cpu_us) as f64, probes as f64),
            late_us_p50: delay_us.value_at_quantile(0.5),
            late_us_p99: delay_us.value_at_quantile(0.99),
            latency_us_p50: latency_us.value_at_quantile(0.5),
            latency_us_p99: latency_us.value_at_quantile(0.99),
            latency_us_lowest: lowest_us.min().unwrap_or(0),
            idle_connections: spans.iter().map(|it| it.last.parked).sum(),
            rss_bytes: rss_bytes(),
            per_thread,
            latency_us,
            delay_us,
        }
    }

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

impl BenchThread {
    fn new(span: &Span, latency_us: &Histogram<u64>) -> Self {
        let (first, last) = (&span.first, &span.last);
        let elapsed_us = (last.at.0 - first.at.0) as f64;
        let share = |us: u64| divide(us as f64, elapsed_us).min(1.0);
        let sent = |sample: &Sample| sample.passed + sample.failed.values().sum::<u64>();
        let probes = sent(last) - sent(first);
        Self {
            probes,
            rate_per_s: divide(probes as f64 * 1e6, elapsed_us),
            cpu: share(last.cpu_us - first.cpu_us),
            run_queue: share(last.run_queue_us.saturating_sub(first.run_queue_us)),
            slot_wait: divide(span.samples_waiting.into(), span.samples.into()),
            postponed_s: (last.postponed_us - first.postponed_us) as f64 / 1e6,
            late_us_p99: span.delay_us.value_at_quantile(0.99),
            latency_us_p99: latency_us.value_at_quantile(0.99),
        }
    }
}

/// Returns the growth of each of the `counters` that grew, summed over `spans`.
fn sum_reasons(
    spans: &[Span],
    counters: fn(&Sample) -> &BTreeMap<&'static str, u64>,
) -> BTreeMap<&'static str, u64> {
    let mut sums = BTreeMap::new();
    for span in spans {
        for (key, count) in counters(&span.last) {
            *sums.entry(*key).or_default() += count - counters(&span.first)[key];
        }
    }
    sums.retain(|_, count| *count > 0);
    sums
}

/// Returns the quotient, or 0 if `divisor` is 0.
fn divide(dividend: f64, divisor: f64) -> f64 {
    if divisor > 0.0 {
        dividend / divisor
    } else {
        0.0
    }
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
