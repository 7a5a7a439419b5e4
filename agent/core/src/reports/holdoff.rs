//! Per-check state with an exponentially growing hold-off.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::{CheckId, Time};

use crate::limits::{REPORT_HOLDOFF_DOUBLINGS, REPORT_MEMORY, REPORTED_CHECKS};

/// A run of accepted failure reports about one check. A pause of [`REPORT_MEMORY`] ends the series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReportSeries<T> {
    /// The time at which the first report of the series was accepted.
    pub first_at: Time,
    /// The time at which the latest report of the series was accepted.
    pub last_at: Time,
    /// The number of accepted reports.
    pub count: u32,
    /// The details of the last accepted report.
    pub last: T,
}

/// The reason why a failure report was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The previous accepted report about the same check was too recent.
    HeldOff,
    /// The limit of [`REPORTED_CHECKS`] tracked checks is reached.
    Full,
}

/// Rate-limits failure reports per check. The minimum time between two accepted reports (the
/// hold-off) doubles with each one.
#[derive(Clone, Debug)]
pub(super) struct Holdoffs<T> {
    first: Duration,
    doublings: u32,
    series: BTreeMap<CheckId, ReportSeries<T>>,
}

impl<T> Holdoffs<T> {
    /// Creates a tracker whose initial hold-off is `first`. The hold-off doubles only if
    /// `backs_off` is set.
    pub(super) const fn new(first: Duration, backs_off: bool) -> Self {
        Self {
            first,
            doublings: if backs_off {
                REPORT_HOLDOFF_DOUBLINGS
            } else {
                0
            },
            series: BTreeMap::new(),
        }
    }

    /// Returns `Ok` if a report about `check` would be accepted at `now`, and the reason otherwise.
    pub(super) fn check_admission(&self, now: Time, check: CheckId) -> Result<(), Rejection> {
        match self.series.get(&check) {
            None if self.series.len() >= REPORTED_CHECKS => Err(Rejection::Full),
            Some(series) if now.since(series.last_at) < self.holdoff_duration(series.count) => {
                Err(Rejection::HeldOff)
            }
            _ => Ok(()),
        }
    }

    fn holdoff_duration(&self, count: u32) -> Duration {
        self.first * (1 << (count - 1).min(self.doublings))
    }

    /// Records a report that [`check_admission`](Self::check_admission) has allowed.
    pub(super) fn record_accepted_report(&mut self, now: Time, check: CheckId, last: T) {
        let earlier = self.get(now, check).map(|it| (it.first_at, it.count));
        let (first_at, count) = earlier.unwrap_or((now, 0));
        let series = ReportSeries {
            first_at,
            last_at: now,
            count: count.saturating_add(1),
            last,
        };
        self.series.insert(check, series);
    }

    pub(super) fn get(&self, now: Time, check: CheckId) -> Option<&ReportSeries<T>> {
        self.series.get(&check).filter(|it| it.is_unexpired(now))
    }

    pub(super) fn get_mut(&mut self, check: CheckId) -> Option<&mut ReportSeries<T>> {
        self.series.get_mut(&check)
    }

    pub(super) fn iter(&self, now: Time) -> impl Iterator<Item = (CheckId, &ReportSeries<T>)> {
        let all = self.series.iter().map(|(check, series)| (*check, series));
        all.filter(move |(_, series)| series.is_unexpired(now))
    }

    /// Resets the minimum time between accepted failure reports about `check` to its initial value.
    pub(super) fn reset_holdoff(&mut self, check: CheckId) {
        if let Some(series) = self.series.get_mut(&check) {
            (series.first_at, series.count) = (series.last_at, 1);
        }
    }

    /// Removes each series that has had no report for [`REPORT_MEMORY`].
    pub(super) fn remove_expired(&mut self, now: Time) {
        self.series.retain(|_, series| series.is_unexpired(now));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.series.is_empty()
    }
}

impl<T> ReportSeries<T> {
    fn is_unexpired(&self, now: Time) -> bool {
        now.since(self.last_at) < REPORT_MEMORY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers a report every 100 ms in `seconds`, and returns the seconds of the accepted ones.
    fn accepted_report_seconds(
        holdoffs: &mut Holdoffs<()>,
        seconds: core::ops::Range<u64>,
    ) -> Vec<u64> {
        let check = CheckId([1; 16]);
        let times = (seconds.start * 10..seconds.end * 10).map(|it| Time::from_millis(it * 100));
        let accept = |now: Time| {
            holdoffs.check_admission(now, check).ok()?;
            holdoffs.record_accepted_report(now, check, ());
            Some(now.as_millis() / 1_000)
        };
        times.filter_map(accept).collect()
    }

    #[test]
    fn the_holdoff_doubles_up_to_its_limit_and_a_pause_resets_it() {
        let mut holdoffs = Holdoffs::new(Duration::from_secs(1), true);
        assert_eq!(
            accepted_report_seconds(&mut holdoffs, 0..40),
            [0, 1, 3, 7, 15, 23, 31, 39]
        );
        assert_eq!(
            accepted_report_seconds(&mut holdoffs, 100..104),
            [100, 101, 103]
        );
        holdoffs.reset_holdoff(CheckId([1; 16]));
        assert_eq!(accepted_report_seconds(&mut holdoffs, 104..107), [104, 106]);
    }

    #[test]
    fn the_number_of_checks_is_bounded() {
        let mut holdoffs = Holdoffs::new(Duration::from_secs(1), true);
        let check = |n: usize| CheckId((n as u128).to_le_bytes());
        for n in 0..REPORTED_CHECKS {
            holdoffs.record_accepted_report(Time::ZERO, check(n), ());
        }
        let (other, later) = (check(REPORTED_CHECKS), Time::ZERO + REPORT_MEMORY);
        assert_eq!(
            holdoffs.check_admission(Time::ZERO, other),
            Err(Rejection::Full)
        );
        holdoffs.remove_expired(later);
        assert_eq!(holdoffs.check_admission(later, other), Ok(()));
    }
}
