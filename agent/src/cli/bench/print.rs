//! Prints the setup, the samples and the result of a benchmark as text.

use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;
use watchfire_probe::{BenchReport, BenchSetup};
use watchfire_wire::Cause;

use super::limit::{list_cpu_use, milliseconds, percent};
use super::origins_load::{CpuUse, OriginsLoad};
use crate::cli::output::Format;
use crate::cli::text::count_with_noun;

/// The destination of the lines that precede the result. With `--json`, that is standard error, so
/// that standard output has only the result.
#[derive(Clone, Copy)]
pub(super) struct Console(pub(super) Format);

impl Console {
    pub(super) fn print(self, line: impl fmt::Display) {
        if self.0.json {
            errln!("{line}");
        } else {
            outln!("{line}");
        }
    }

    /// Prints `setup`, and the heading of the samples. Built-in origins have `origin_threads`.
    pub(super) fn print_setup(self, setup: &BenchSetup, origin_threads: Option<usize>) {
        let rate = setup.requested_per_s.map_or_else(
            || "the maximum rate".to_owned(),
            |rate| format!("{} per second", count_with_noun(rate, "probe")),
        );
        let interval = setup
            .interval_us
            .map(|us| format!(", interval {}", format_time(us)));
        self.print(format_args!(
            "Probing {} at {rate}\n  {}{}, {}\n",
            describe_targets(setup, origin_threads),
            count_with_noun(setup.checks, "check"),
            interval.unwrap_or_default(),
            describe_prober(setup),
        ));
        let has_schedule = setup.interval_us.is_some();
        self.print_heading("TIME", has_schedule, origin_threads.is_some());
    }

    /// Prints the heading for [`print_row`](Self::print_row), whose first column is `first`.
    pub(super) fn print_heading(self, first: &str, has_schedule: bool, has_origins: bool) {
        self.print(format_args!(
            "{first:>9}  PROBES/S  FAILED  NOT MEASURED  LATENCY P99{}    CPU{}",
            if has_schedule { "  DELAY P99" } else { "" },
            if has_origins { "  ORIGIN CPU" } else { "" },
        ));
    }

    /// Prints the sample that ends at `time` after the warm-up, or during the warm-up.
    pub(super) fn print_sample(
        self,
        time: Option<Duration>,
        sample: &BenchReport,
        origins: Option<&OriginsLoad>,
    ) {
        let label = time.map(|it| format!("{:.1} s", it.as_secs_f64()));
        self.print_row(label.as_deref().unwrap_or("warm-up"), sample, origins, "");
    }

    /// Prints `report` as one line, with the CPU use of the busiest thread on each side.
    pub(super) fn print_row(
        self,
        label: &str,
        report: &BenchReport,
        origins: Option<&OriginsLoad>,
        suffix: &str,
    ) {
        let interval_us = report.setup.interval_us;
        let delay = interval_us.map(|_| format!("{:>11}", format_quantile(&report.delay_us, 0.99)));
        let origins = origins.map(|it| format!("{:>12}", percent(it.busiest().cpu)));
        self.print(format_args!(
            "{label:>9} {:9.0} {:7} {:13} {:>12}{} {:>6}{}{suffix}",
            report.rate_per_s,
            report.failed,
            report.not_measured,
            format_quantile(&report.latency_us, 0.99),
            delay.unwrap_or_default(),
            percent(CpuUse::find_busiest(list_cpu_use(report)).cpu),
            origins.unwrap_or_default(),
        ));
    }
}

/// Describes the targets of `setup`. Built-in origins have `origin_threads`.
pub(super) fn describe_targets(setup: &BenchSetup, origin_threads: Option<usize>) -> String {
    let kind = setup.kind;
    match origin_threads {
        Some(threads) => format!(
            "{} ({})",
            count_with_noun(setup.targets, &format!("built-in {kind} origin")),
            count_with_noun(threads, "thread")
        ),
        None => count_with_noun(setup.targets, &format!("{kind} target")),
    }
}

pub(super) fn describe_prober(setup: &BenchSetup) -> String {
    format!(
        "timeout {}, {} on {}, {} per thread",
        format_time(setup.timeout_us),
        count_with_noun(setup.threads, "probe thread"),
        setup.backend,
        count_with_noun(setup.slots, "slot"),
    )
}

/// Formats a configured time of `us` microseconds.
pub(super) fn format_time(us: u64) -> String {
    if us < 1_000_000 {
        format!("{} ms", us as f64 / 1e3)
    } else {
        format!("{} s", (us / 1_000) as f64 / 1e3)
    }
}

fn format_quantile(histogram_us: &Histogram<u64>, quantile: f64) -> String {
    if histogram_us.is_empty() {
        "-".to_owned()
    } else {
        milliseconds(histogram_us.value_at_quantile(quantile))
    }
}

/// Prints the totals of `report`, which the built-in `origins` saw too.
pub(super) fn print_totals(report: &BenchReport, origins: Option<&OriginsLoad>) {
    let requested = report.setup.requested_per_s.map(|rate| {
        let share = percent(report.rate_per_s / f64::from(rate));
        format!(", {share} of the requested {rate}")
    });
    let (rate, requested) = (report.rate_per_s, requested.unwrap_or_default());
    outln!("  rate              {rate:.0} probes per second{requested}");
    if let Some(origins) = origins {
        // The kernel counts TCP probes, and cannot tell them from other connections.
        let unit = match report.setup.kind {
            "tcp" => "connections per second, on all ports",
            _ => "probes per second",
        };
        outln!("  origins received  {:.0} {unit}", origins.rate_per_s);
    }
    outln!(
        "  outcomes          {} passed, {} failed, {} not measured, {} skipped",
        report.ok,
        report.failed,
        report.not_measured,
        report.skipped
    );
    let failures = report.failed_by_reason.iter();
    for (key, count) in failures.chain(&report.not_measured_by_reason) {
        let words = Cause::from_key(key).map_or("", Cause::words);
        outln!("                    {count} {key}: {words}");
    }
    if report.probes > 0 {
        let cpu_us = report.cpu_us_per_probe;
        outln!("  CPU time          {cpu_us:.1} us per probe");
    }
    outln!("  memory (RSS)      {} MiB", report.rss_bytes >> 20);
}

pub(super) fn print_percentiles(report: &BenchReport) {
    let print_row = |name: &str, cells: [String; 5]| {
        let cells = cells.map(|it| format!("{it:>11}")).concat();
        outln!("  {name:16}{cells}");
    };
    let quantiles = |it| [0.5, 0.9, 0.99, 0.999, 1.0].map(|quantile| format_quantile(it, quantile));
    print_row("", ["P50", "P90", "P99", "P99.9", "MAX"].map(str::to_owned));
    print_row("latency", quantiles(&report.latency_us));
    if report.setup.interval_us.is_some() {
        print_row("scheduling delay", quantiles(&report.delay_us));
    }
}

pub(super) fn print_threads(report: &BenchReport, origins: Option<&OriginsLoad>) {
    outln!("  THREAD        CPU  WAITING FOR A CPU  PROBES/S  LATENCY P99");
    for (index, thread) in report.per_thread.iter().enumerate() {
        outln!(
            "  probe {index:<4} {:>6} {:>18} {:9.0} {:>12}",
            percent(thread.cpu),
            percent(thread.run_queue),
            thread.rate_per_s,
            if thread.probes > 0 {
                milliseconds(thread.latency_us_p99)
            } else {
                "-".to_owned()
            },
        );
    }
    for (index, thread) in origins.iter().flat_map(|it| &it.per_thread).enumerate() {
        let [cpu, waiting] = [thread.cpu, thread.run_queue].map(percent);
        outln!("  origin {index:<3} {cpu:>6} {waiting:>18}");
    }
}
