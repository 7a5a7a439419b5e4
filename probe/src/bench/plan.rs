//! Turns the targets and the rate of a benchmark into checks.

use core::time::Duration;

use watchfire_probe_core::check::SpecError;
use watchfire_probe_core::limits::{GRIDS_US, INTERVAL_MAX, INTERVAL_MIN};
use watchfire_probe_core::{CheckDraft, CheckSpec};

use crate::error::StartError;
use crate::limits::BENCH_CHECKS_MAX;
use crate::options::Options;

/// The load that a [`Benchmark`](crate::Benchmark) generates.
#[derive(Clone, Debug)]
pub struct BenchPlan {
    /// The targets. The list must not be empty, and its checks must be [valid](CheckDraft::build)
    /// and of one kind. The benchmark sets their intervals.
    pub specs: Vec<CheckDraft>,
    /// The rate at which probes start.
    pub rate: BenchRate,
    /// The interval of each check at a fixed rate. If there are too few targets for the rate,
    /// several checks probe each target. If there are too many, the interval is longer.
    pub interval: Duration,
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

/// The settings with which a benchmark really runs, which can differ from its [`BenchPlan`].
#[derive(Clone, Copy, Debug, serde::Serialize)]
pub struct BenchSetup {
    /// The name of the check kind, such as `tcp` or `https`.
    pub kind: &'static str,
    /// The name of the I/O driver: `io_uring` or `epoll`.
    pub backend: &'static str,
    /// The number of probe threads.
    pub threads: usize,
    /// The number of targets that are probed.
    pub targets: usize,
    /// The number of checks.
    pub checks: usize,
    /// The number of concurrency slots of each thread, which the limit on open files can reduce.
    pub slots: u32,
    /// The requested probes per second, or `None` in a closed loop.
    pub requested_per_s: Option<u32>,
    /// The interval of each check in microseconds, or `None` in a closed loop.
    pub interval_us: Option<u64>,
    /// The longest timeout of a check, in microseconds.
    pub timeout_us: u64,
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

impl BenchPlan {
    /// Creates a plan with an interval of one second and the prober's default options.
    #[must_use]
    pub fn new(specs: Vec<CheckDraft>, rate: BenchRate) -> Self {
        Self {
            specs,
            rate,
            interval: Duration::from_secs(1),
            prober: Options::default(),
        }
    }

    /// Returns the number of checks, and their interval if the rate is fixed.
    pub(super) fn size(&self) -> Result<(usize, Option<Duration>), BenchError> {
        let first = self.specs.first().ok_or(BenchError::NoTargets)?;
        let concurrent = self.prober.in_flight_max as usize * self.prober.threads;
        match self.rate {
            BenchRate::PerSecond(0) => Err(BenchError::NoRate),
            BenchRate::PerSecond(rate) => {
                let rate = u64::from(rate);
                let wanted = (rate as f64 * self.interval.as_secs_f64()).ceil() as usize;
                let checks = (wanted.min(BENCH_CHECKS_MAX).max(self.specs.len()) as u64)
                    .min(rate * INTERVAL_MAX.as_secs());
                let interval = Duration::from_micros(checks * 1_000_000 / rate);
                Ok((checks as usize, Some(interval)))
            }
            // Each concurrent probe has one check, which keeps its connection.
            BenchRate::Max if first.kind.keeps_connection() => Ok((concurrent, None)),
            BenchRate::Max => Ok((concurrent.max(self.specs.len()), None)),
        }
    }

    /// Builds `count` distinct checks that cycle through the targets. If they have an `interval`,
    /// their phases are spread evenly over it, so that every second has the same load.
    pub(super) fn build_checks(
        &self,
        count: usize,
        interval: Option<Duration>,
    ) -> Result<Vec<CheckSpec>, SpecError> {
        let interval_us = interval.map_or(1, |it| it.as_micros() as u64).max(1);
        let parts = (interval_us / GRIDS_US[0]).clamp(1, count.max(1) as u64);
        let boundary = |part: u64| part * count as u64 / parts;
        let mut vacancies = Vec::from_iter((0..parts).map(|it| boundary(it + 1) - boundary(it)));
        let mut checks = Vec::with_capacity(count);
        // A check's ID and phase are a hash of its settings. The benchmark disables the fast
        // interval, so varying it changes the ID without changing the probes.
        let mut fast_interval = INTERVAL_MIN;
        while checks.len() < count {
            let target = &self.specs[checks.len() % self.specs.len()];
            fast_interval += Duration::from_micros(1);
            let draft = CheckDraft {
                interval: interval.unwrap_or(target.interval),
                fast_interval: Some(fast_interval),
                down_interval: None,
                ..target.clone()
            };
            let check = draft.build()?;
            let phase_us = check.id().prefix() % interval_us;
            let vacant = &mut vacancies[(phase_us * parts / interval_us) as usize];
            if *vacant > 0 {
                *vacant -= 1;
                checks.push(check);
            }
        }
        Ok(checks)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use watchfire_probe_core::Schedule;
    use watchfire_wire::Time;

    use super::*;

    #[test]
    fn every_second_has_the_requested_probes_with_the_requested_timeout() {
        for (targets, rate) in [(1, 3_000), (1_000, 20), (1_000, 1_500), (7, 1)] {
            let mut target = CheckDraft::tcp(([192, 0, 2, 1], 80).into());
            target.timeout = Duration::from_secs(5);
            let plan = BenchPlan::new(vec![target; targets], BenchRate::PerSecond(rate));
            let (count, interval) = plan.size().unwrap();
            let checks = plan.build_checks(count, interval).unwrap();
            assert_eq!(
                BTreeSet::from_iter(checks.iter().map(|it| it.id())).len(),
                count
            );
            let mut per_second = vec![0; interval.unwrap().as_secs() as usize];
            for check in &checks {
                assert_eq!(check.timeout, Duration::from_secs(5));
                let due = Schedule::new(Time(0), 0).first(check.id(), check.interval, Time(0));
                per_second[(due.0 / 1_000_000) as usize] += 1;
            }
            assert!(per_second.iter().all(|it| *it == rate), "{per_second:?}");
        }
    }
}
