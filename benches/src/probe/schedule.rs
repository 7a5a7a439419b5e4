//! Measures the probe engine on a schedule, as it runs in production: its scheduling delay, how
//! evenly it starts probes, and the cost of 100,000 checks relative to 1,000.

use std::net::SocketAddrV4;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use watchfire_origin::KernelCounts;
use watchfire_probe::{Backend, BenchPlan, BenchRate, BenchReport, Benchmark, CheckDraft, Kind};
use watchfire_probe_core::TcpSpec;
use watchfire_probe_core::check::HealthRule;

use crate::Result;

/// The measured scheduling delay and evenness of probe starts.
pub(super) struct SchedulingAccuracy {
    /// The figures that the probe engine reported itself.
    pub(super) result: BenchReport,
    /// The ratio of the highest connection rate in any 100 ms bucket to the mean rate, according to
    /// the kernel's counters.
    pub(super) busiest_vs_mean: Option<f64>,
}

/// Runs TCP checks with an interval of one second, at `rate_per_s` probes per second for
/// `duration`.
pub(super) fn at_rate(
    targets: &[SocketAddrV4],
    core: Option<usize>,
    rate_per_s: u32,
    duration: Duration,
) -> Result<SchedulingAccuracy> {
    let over = AtomicBool::new(false);
    let (result, buckets) = std::thread::scope(|scope| {
        let counting = scope.spawn(|| count_starts(&over));
        let specs = copies(targets, targets.len());
        let result = run(specs, core, rate_per_s, Duration::from_secs(1), duration);
        over.store(true, Ordering::Relaxed);
        (result, counting.join())
    });
    let buckets = buckets.map_err(|_| "the counting thread failed")??;
    Ok(SchedulingAccuracy {
        result: result?,
        busiest_vs_mean: busiest(&buckets),
    })
}

/// The results of alternating runs with 100,000 checks and with 1,000 checks.
pub(super) struct ScaleComparison {
    /// The CPU time per probe in each run with 100,000 checks, in microseconds.
    pub(super) many: Vec<f64>,
    /// The CPU time per probe in each run with 1,000 checks, in microseconds.
    pub(super) few: Vec<f64>,
    /// The highest resident memory of the runs with 100,000 checks.
    pub(super) rss_bytes: u64,
}

/// Compares the CPU time per probe of 100,000 checks and of 1,000 checks, with mixed kinds and the
/// same total probe rate.
pub(super) fn many_against_few(
    targets: &[SocketAddrV4],
    core: Option<usize>,
    rounds: usize,
) -> Result<ScaleComparison> {
    // Both runs use the same addresses, so that the kernel's caches do not affect the comparison.
    let targets = &targets[..targets.len().min(FEW)];
    let (mut many, mut few) = (Vec::new(), Vec::new());
    let mut rss_bytes = 0;
    for round in 1..=rounds {
        crate::progress::log(format_args!(
            "{MANY} checks against {FEW}: round {round} of {rounds}"
        ));
        let run = |checks| {
            // A check's first probe costs more because it produces a verdict, so the warm-up
            // includes one full interval.
            let interval = FEW_INTERVAL * (checks / FEW) as u32;
            let specs = mixed(copies(targets, checks));
            run_after(WARM_UP + interval, specs, core, RATE, FEW_INTERVAL, ROUND)
        };
        few.push(run(FEW)?.cpu_us_per_probe);
        let result = run(MANY)?;
        rss_bytes = rss_bytes.max(result.rss_bytes);
        many.push(result.cpu_us_per_probe);
    }
    Ok(ScaleComparison {
        many,
        few,
        rss_bytes,
    })
}

/// The number of checks in the large configuration of `many_against_few`.
const MANY: usize = 100_000;
/// The number of checks in the small configuration of `many_against_few`.
const FEW: usize = 1_000;
/// The probes per second in `many_against_few`. Both configurations use the same rate, so that each
/// wake-up finds the same amount of work.
const RATE: u32 = 5_000;
/// The check interval with `FEW` checks. With `MANY` checks, the interval is `MANY / FEW` times as
/// long.
const FEW_INTERVAL: Duration = Duration::from_millis(200);
const _: () = assert!(FEW as u128 * 1_000 == RATE as u128 * FEW_INTERVAL.as_millis());
/// The duration of one run in `many_against_few`.
const ROUND: Duration = Duration::from_secs(2);
/// The length of the time buckets in which probe starts are counted.
const BUCKET: Duration = Duration::from_millis(100);
/// The time that the probe engine gets to start its first checks before a measurement begins.
const WARM_UP: Duration = Duration::from_millis(1_100);

/// Runs the checks `specs` at `rate_per_s` probes per second for `duration`, after the default
/// warm-up. `interval` is the approximate interval of each check.
pub(super) fn run(
    specs: Vec<CheckDraft>,
    core: Option<usize>,
    rate_per_s: u32,
    interval: Duration,
    duration: Duration,
) -> Result<BenchReport> {
    run_after(WARM_UP, specs, core, rate_per_s, interval, duration)
}

/// Runs the checks `specs` at `rate_per_s` probes per second for `duration`, after `warm_up`.
fn run_after(
    warm_up: Duration,
    specs: Vec<CheckDraft>,
    core: Option<usize>,
    rate_per_s: u32,
    interval: Duration,
    duration: Duration,
) -> Result<BenchReport> {
    let result = Benchmark::measure(
        BenchPlan {
            specs,
            rate: BenchRate::PerSecond(rate_per_s),
            interval,
            prober: watchfire_probe::Options {
                backend: Backend::IoUring,
                pin_cores: core.map(|core| vec![core]),
                ..watchfire_probe::Options::default()
            },
        },
        warm_up,
        duration,
    )?;
    if result.failed > 0 {
        return Err(format!("{} probes of healthy origins failed", result.failed).into());
    }
    if result.ok < result.not_measured {
        let kind = result.setup.kind;
        return Err(format!(
            "most probes measured nothing; what does `watchfire check {kind}://127.0.0.1` say?"
        )
        .into());
    }
    Ok(result)
}

/// Returns `wanted` distinct TCP checks of `targets`.
///
/// A check's ID is derived from its settings, so checks of the same target get timeouts that differ
/// by microseconds. Reusing a few addresses keeps the kernel's caches from affecting the result.
fn copies(targets: &[SocketAddrV4], wanted: usize) -> Vec<CheckDraft> {
    let rounds = wanted.div_ceil(targets.len()) as u64;
    (0..rounds)
        .flat_map(|round| {
            targets.iter().map(move |&target| {
                let spec = CheckDraft::tcp(target.into());
                let timeout = spec.timeout - Duration::from_micros(round);
                CheckDraft { timeout, ..spec }
            })
        })
        .take(wanted)
        .collect()
}

/// Converts half of the half-open TCP checks in `specs` to HTTP, and a quarter to full TCP
/// handshakes.
fn mixed(mut specs: Vec<CheckDraft>) -> Vec<CheckDraft> {
    for (n, spec) in specs.iter_mut().enumerate() {
        spec.rule = HealthRule::RiseFall { rise: 1, fall: 3 };
        spec.kind = match n % 4 {
            0 | 2 => CheckDraft::http(spec.target, "/health").kind,
            1 => Kind::Tcp(TcpSpec { half_open: false }),
            _ => continue,
        };
    }
    specs
}

/// Samples the rate of outgoing connections once per `BUCKET` until `over` is set, and returns the
/// rates per second.
fn count_starts(over: &AtomicBool) -> std::io::Result<Vec<f64>> {
    let mut buckets = Vec::new();
    let mut before = (Instant::now(), KernelCounts::read()?);
    while !over.load(Ordering::Relaxed) {
        std::thread::sleep(BUCKET);
        let now = (Instant::now(), KernelCounts::read()?);
        // The thread may wake up late, so use the bucket's actual duration.
        let lasted = now.0.duration_since(before.0).as_secs_f64();
        buckets.push(now.1.since(before.1).connection_attempts as f64 / lasted);
        before = now;
    }
    Ok(buckets)
}

/// Returns the ratio of the highest value in `buckets` to the mean, excluding the warm-up and the
/// last two buckets.
fn busiest(buckets: &[f64]) -> Option<f64> {
    let warm_up = (WARM_UP.as_millis() / BUCKET.as_millis()) as usize + 1;
    let steady = buckets.get(warm_up..buckets.len().checked_sub(2)?)?;
    let mean = steady.iter().sum::<f64>() / steady.len().max(1) as f64;
    let most = steady.iter().copied().fold(0.0, f64::max);
    (mean > 0.0).then(|| most / mean)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_different_checks_of_the_same_targets() {
        let targets = [
            "127.0.0.1:1".parse().unwrap(),
            "127.0.0.2:1".parse().unwrap(),
        ];
        let specs = copies(&targets, 5);
        let ids: std::collections::HashSet<_> = specs.iter().map(CheckDraft::id).collect();
        assert_eq!((specs.len(), ids.len()), (5, 5));
        assert!(specs.iter().all(|spec| spec.clone().build().is_ok()));
    }

    #[test]
    fn the_busiest_bucket_is_found_among_the_steady_ones() {
        let mut buckets = vec![100.0; 12];
        buckets.extend([10.0, 10.0, 16.0, 4.0, 50.0, 0.0]);
        assert_eq!(busiest(&buckets), Some(1.6));
        assert_eq!(busiest(&buckets[..5]), None);
    }
}
