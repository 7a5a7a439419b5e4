//! Reads the counters of a probe thread, and accumulates their changes.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use hdrhistogram::Histogram;
use watchfire_wire::{Reason, Time, Unmeasured};

use crate::mailbox::Mailbox;

/// The number of points at which the growth of the schedule's delay between two samples is
/// interpolated.
const INTERPOLATION_POINTS: u64 = 128;

/// The cumulative counters of one probe thread at one instant.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) at: Time,
    pub(super) passed: u64,
    pub(super) failed: BTreeMap<&'static str, u64>,
    pub(super) not_measured: BTreeMap<&'static str, u64>,
    pub(super) skipped: u64,
    pub(super) cpu_us: u64,
    pub(super) run_queue_us: u64,
    /// The time by which overload has postponed the thread's whole schedule.
    pub(super) postponed_us: u64,
    /// The delays of the probes behind the postponed schedule.
    pub(super) lateness_us: Histogram<u64>,
    pub(super) latency_us: Histogram<u64>,
    pub(super) waiting: u64,
    pub(super) parked: u64,
}

impl Sample {
    /// Makes the thread of `mailbox` publish its statistics, and blocks until it has done so.
    pub(super) fn take(mailbox: &Mailbox) -> Self {
        let ticket = mailbox.publish.fetch_add(1, Ordering::AcqRel) + 1;
        mailbox.wake.signal();
        while mailbox.lock_stats().ticket < ticket && !mailbox.health.ended.load(Ordering::Relaxed)
        {
            std::thread::sleep(Duration::from_micros(200));
        }
        let run_queue_us = read_run_queue_us(mailbox.health.thread_id.load(Ordering::Relaxed));
        let published = mailbox.lock_stats();
        let stats = &published.stats;
        let mut latency_us = new_histogram();
        for kind in stats.kinds.iter().filter(|it| !it.total_us.is_empty()) {
            add_histogram(&mut latency_us, &kind.total_us);
        }
        let failures = Reason::ALL[1..].iter();
        Self {
            at: published.at,
            passed: stats.passed(),
            failed: failures.map(|it| (it.key(), stats.reason(*it))).collect(),
            not_measured: (Unmeasured::ALL.iter())
                .map(|it| (it.key(), stats.unmeasured(*it)))
                .collect(),
            skipped: stats.skipped,
            cpu_us: published.cpu_us,
            run_queue_us: run_queue_us.unwrap_or(0),
            postponed_us: mailbox.health.schedule_delay_us.load(Ordering::Relaxed),
            lateness_us: stats.lateness_us.clone(),
            latency_us,
            waiting: stats.waiting,
            parked: stats.parked,
        }
    }
}

/// The measurements of one probe thread from one sample to a later one.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) first: Sample,
    pub(super) last: Sample,
    /// The delays of the probes behind the requested schedule.
    pub(super) delay_us: Histogram<u64>,
    /// The number of samples after the first.
    pub(super) samples: u32,
    /// The number of those samples in which a due probe was waiting for a concurrency slot.
    pub(super) samples_waiting: u32,
}

impl Span {
    /// Creates an empty span that begins at `first`.
    pub(super) fn new(first: Sample) -> Self {
        Self {
            last: first.clone(),
            first,
            delay_us: new_histogram(),
            samples: 0,
            samples_waiting: 0,
        }
    }

    /// Extends this span to `next`, and returns the added part.
    ///
    /// An overloaded engine postpones its schedule, and measures lateness against the postponed
    /// one. Adding the postponement since the start of this span avoids coordinated omission.
    pub(super) fn extend(&mut self, next: Sample) -> Self {
        let postponed_us = [&self.last, &next].map(|it| it.postponed_us - self.first.postponed_us);
        let lateness_us = subtract_histogram(&next.lateness_us, &self.last.lateness_us);
        let part = Self {
            delay_us: add_postponement(&lateness_us, postponed_us),
            samples: 1,
            samples_waiting: u32::from(next.waiting > 0),
            first: core::mem::replace(&mut self.last, next.clone()),
            last: next,
        };
        add_histogram(&mut self.delay_us, &part.delay_us);
        self.samples += 1;
        self.samples_waiting += part.samples_waiting;
        part
    }
}

/// Returns `lateness_us` plus a postponement that grows linearly from `from_us` to `to_us`.
fn add_postponement(lateness_us: &Histogram<u64>, [from_us, to_us]: [u64; 2]) -> Histogram<u64> {
    let mut delay_us = new_histogram();
    let mut next_point = 0;
    for bucket in lateness_us.iter_recorded() {
        let count = bucket.count_at_value();
        for index in 0..count.min(INTERPOLATION_POINTS) {
            let share = (count - index).div_ceil(INTERPOLATION_POINTS);
            // An odd stride visits every point, and spreads the points of a small bucket.
            next_point = (next_point + 49) % INTERPOLATION_POINTS;
            let growth_us = (to_us - from_us) * (2 * next_point + 1) / (2 * INTERPOLATION_POINTS);
            // The histogram resizes itself, so recording cannot fail.
            let _ = delay_us.record_n(bucket.value_iterated_to() + from_us + growth_us, share);
        }
    }
    delay_us
}

/// Returns how long the thread `id` of this process has waited for a CPU while it was runnable.
fn read_run_queue_us(id: i32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/self/task/{id}/schedstat")).ok()?;
    Some(text.split(' ').nth(1)?.parse::<u64>().ok()? / 1_000)
}

/// Returns an empty histogram that resizes itself and has the engine's precision.
pub(super) fn new_histogram() -> Histogram<u64> {
    Histogram::new(2).expect("the constant precision is valid")
}

pub(super) fn add_histogram(sum: &mut Histogram<u64>, part: &Histogram<u64>) {
    sum.add(part).expect("the sum resizes itself");
}

pub(super) fn subtract_histogram(
    after: &Histogram<u64>,
    before: &Histogram<u64>,
) -> Histogram<u64> {
    let mut difference = after.clone();
    difference.subtract(before).expect("counts only grow");
    difference
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_includes_a_growing_postponement_and_keeps_the_count() {
        let mut lateness_us = new_histogram();
        lateness_us.record_n(100_000, 1_001).unwrap();
        lateness_us.record_n(100_700, 3).unwrap();
        let delay_us = add_postponement(&lateness_us, [1_000_000, 2_000_000]);
        assert_eq!(delay_us.len(), 1_004);
        for (quantile, expected_us) in [(0.01, 1_110_000), (0.5, 1_600_000), (0.99, 2_090_000)] {
            let found_us = delay_us.value_at_quantile(quantile);
            assert!(found_us.abs_diff(expected_us) < 30_000, "{found_us}");
        }
        assert_eq!(add_postponement(&lateness_us, [0, 0]), lateness_us);
    }
}
