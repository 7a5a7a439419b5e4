//! Starts the probe threads of a benchmark, and samples them.

use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

use watchfire_probe_core::Tenant;
use watchfire_probe_core::engine::{Pacing, Start};
use watchfire_probe_core::limits::SLOTS;

use super::plan::{BenchError, BenchPlan, BenchRate, BenchSetup};
use super::report::BenchReport;
use super::sample::{Sample, Span};
use crate::error::StartError;
use crate::options::Options;
use crate::prober::Prober;
use crate::tls_roots::TrustedRoots;

/// The number of concurrency slots to allocate per keep-alive check in a closed loop. More than one
/// is needed because checks are not spread evenly across threads.
const SLOTS_PER_KEEP_ALIVE_CHECK: u32 = 3;

/// A running benchmark of the probe engine. Dropping it stops the probes.
///
/// The per-destination rate limits are disabled, so probe only origins that you own.
#[derive(Debug)]
pub struct Benchmark {
    prober: Prober,
    setup: BenchSetup,
    /// The measurements of each thread since the end of the warm-up.
    spans: Vec<Span>,
}

impl Benchmark {
    /// Starts the probe threads, and returns when all checks have been sent to them.
    ///
    /// # Errors
    ///
    /// Fails if there are no targets, the rate is 0, a check is invalid, or the prober cannot start.
    pub fn start(plan: BenchPlan) -> Result<Self, BenchError> {
        let (count, interval) = plan.size()?;
        plan.prober.validate().map_err(StartError::from)?;
        let checks = plan.build_checks(count, interval)?;
        let mut options = Options {
            rate_per_address: None,
            rate_per_prefix: None,
            ..plan.prober
        };
        let (pacing, requested_per_s) = match plan.rate {
            BenchRate::PerSecond(rate) => (Pacing::Scheduled, Some(rate)),
            BenchRate::Max => (Pacing::Closed, None),
        };
        if plan.rate == BenchRate::Max && plan.specs[0].kind.keeps_connection() {
            options.in_flight_max = (options.in_flight_max * SLOTS_PER_KEEP_ALIVE_CHECK).min(SLOTS);
        }
        let threads = options.threads;
        let roots = TrustedRoots::read(&options)?;
        let mut prober = Prober::start_with_roots(options, Arc::new(|| {}), pacing, &roots)?;
        let timeouts_us = checks.iter().map(|it| it.timeout.as_micros() as u64);
        let setup = BenchSetup {
            kind: plan.specs[0].kind_key(),
            backend: prober.backend().as_str(),
            threads,
            targets: plan.specs.len().min(count),
            checks: count,
            slots: prober.slots,
            requested_per_s,
            interval_us: interval.map(|it| it.as_micros() as u64),
            timeout_us: timeouts_us.max().unwrap_or(0),
        };
        // Free the drafts, so that the memory measurement counts each check only once.
        drop(plan.specs);
        let spans = take_samples(&prober).map(Span::new).collect();
        prober.set_fast_interval_enabled(false);
        for check in checks {
            prober.start_check(Tenant::NOBODY, Arc::new(check), Start::default());
        }
        while !prober.flush() && !prober.statistics().has_ended() {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(Self {
            prober,
            setup,
            spans,
        })
    }

    /// Returns the settings with which this benchmark runs.
    #[must_use]
    pub const fn setup(&self) -> &BenchSetup {
        &self.setup
    }

    /// Discards the reports of the probe threads, and sleeps for the rest of `duration`. Call this
    /// several times per second, because undelivered reports cost the threads CPU time.
    pub fn run_for(&mut self, duration: Duration) {
        let began = Instant::now();
        while self.prober.poll_report().is_some() && began.elapsed() < duration {}
        std::thread::sleep(duration.saturating_sub(began.elapsed()));
    }

    /// Runs `plan` for `warm_up` and then for `duration`, and returns the results of the latter.
    ///
    /// # Errors
    ///
    /// Fails like [`start`](Self::start).
    pub fn measure(
        plan: BenchPlan,
        warm_up: Duration,
        duration: Duration,
    ) -> Result<BenchReport, BenchError> {
        const STEP: Duration = Duration::from_millis(200);
        let mut benchmark = Self::start(plan)?;
        let began = Instant::now();
        let run_until = |benchmark: &mut Self, end: Duration| {
            while let Some(rest) = end.checked_sub(began.elapsed()) {
                benchmark.run_for(rest.min(STEP));
            }
            benchmark.sample();
        };
        run_until(&mut benchmark, warm_up);
        benchmark.end_warm_up();
        run_until(&mut benchmark, warm_up + duration);
        Ok(benchmark.report())
    }

    /// Reads the counters of all threads, and returns the results since the previous sample.
    pub fn sample(&mut self) -> BenchReport {
        let each = self.spans.iter_mut().zip(take_samples(&self.prober));
        let parts = Vec::from_iter(each.map(|(span, sample)| span.extend(sample)));
        BenchReport::new(self.setup, &parts)
    }

    /// Discards the results up to the latest [sample](Self::sample).
    pub fn end_warm_up(&mut self) {
        for span in &mut self.spans {
            *span = Span::new(span.last.clone());
        }
    }

    /// Returns the results from the end of the warm-up to the latest [sample](Self::sample).
    #[must_use]
    pub fn report(&self) -> BenchReport {
        BenchReport::new(self.setup, &self.spans)
    }

    /// Returns whether a probe thread has exited, which invalidates the results.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.prober.statistics().has_ended()
    }
}

fn take_samples(prober: &Prober) -> impl Iterator<Item = Sample> {
    let mailboxes = prober.statistics().mailboxes.iter();
    mailboxes.map(|it| Sample::take(it))
}

#[cfg(test)]
mod tests {
    use watchfire_origin::{Farm, FarmOptions, OriginFault};
    use watchfire_probe_core::CheckDraft;

    use super::*;
    use crate::{BenchRate, Options};

    #[test]
    fn an_overloaded_schedule_shows_in_the_rate_and_the_delay() {
        let farm = Farm::start(FarmOptions::default()).unwrap();
        farm.set_fault(0..1, OriginFault::SlowFirstByte(50))
            .unwrap();
        let plan = BenchPlan {
            specs: vec![CheckDraft::http(farm.address(0), "/")],
            rate: BenchRate::PerSecond(1_000),
            interval: Duration::from_secs(1),
            prober: Options {
                in_flight_max: 2,
                ..Options::default()
            },
        };
        let report =
            Benchmark::measure(plan, Duration::from_millis(300), Duration::from_secs(1)).unwrap();
        assert!(report.ok > 0 && report.rate_per_s < 50.0, "{report:?}");
        assert!(report.late_us_p99 > 500_000, "{}", report.late_us_p99);
    }
}
