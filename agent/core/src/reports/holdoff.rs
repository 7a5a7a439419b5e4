//! Per-check state with an exponentially growing hold-off.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::{CheckId, Time};

use crate::limits::{REPORT_HOLDOFF_DOUBLINGS, REPORT_MEMORY, REPORTED_CHECKS};

/// The accepted reports about one check, up to a pause of [`REPORT_MEMORY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReportSeries<T> {
    /// When the first report was accepted.
    pub first_at: Time,
    /// When the last report was accepted.
    pub last_at: Time,
    /// The number of accepted reports.
    pub count: u32,
    /// The details of the last accepted report.
    pub last: T,
}

/// Why a report was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The check's hold-off has not ended.
    HeldOff,
    /// [`REPORTED_CHECKS`] other checks have a series.
    Full,
}

/// Accepts a report about a check only after a hold-off, which doubles with each accepted report.
#[derive(Clone, Debug)]
pub(super) struct Holdoffs<T> {
    first: Duration,
    doublings: u32,
    series: BTreeMap<CheckId, ReportSeries<T>>,
}

impl<T> Holdoffs<T> {
    /// Creates a set whose first hold-off is `first`. It stays constant unless `backs_off` is set.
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

    /// Returns whether a report about `check` would be accepted at `now`.
    pub(super) fn admits(&self, now: Time, check: CheckId) -> Result<(), Rejection> {
        match self.series.get(&check) {
            None if self.series.len() >= REPORTED_CHECKS => Err(Rejection::Full),
            Some(series) if now.since(series.last_at) < self.holdoff(series.count) => {
                Err(Rejection::HeldOff)
            }
            _ => Ok(()),
        }
    }

    fn holdoff(&self, count: u32) -> Duration {
        self.first * (1 << (count - 1).min(self.doublings))
    }

    /// Records a report that [`admits`](Self::admits) has allowed.
    pub(super) fn accept(&mut self, now: Time, check: CheckId, last: T) {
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
        self.series.get(&check).filter(|it| it.is_current(now))
    }

    pub(super) fn get_mut(&mut self, check: CheckId) -> Option<&mut ReportSeries<T>> {
        self.series.get_mut(&check)
    }

    pub(super) fn iter(&self, now: Time) -> impl Iterator<Item = (CheckId, &ReportSeries<T>)> {
        let all = self.series.iter().map(|(check, series)| (*check, series));
        all.filter(move |(_, series)| series.is_current(now))
    }

    /// Starts a new series for `check` if it has one, so that its hold-off is short again.
    pub(super) fn restart(&mut self, check: CheckId) {
        if let Some(series) = self.series.get_mut(&check) {
            (series.first_at, series.count) = (series.last_at, 1);
        }
    }

    /// Removes the series that have ended.
    pub(super) fn expire(&mut self, now: Time) {
        self.series.retain(|_, series| series.is_current(now));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.series.is_empty()
    }
}

impl<T> ReportSeries<T> {
    fn is_current(&self, now: Time) -> bool {
        now.since(self.last_at) < REPORT_MEMORY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers a report every 100 ms in `seconds`, and returns the seconds of the accepted ones.
    fn accepted(holdoffs: &mut Holdoffs<()>, seconds: core::ops::Range<u64>) -> Vec<u64> {
        let check = CheckId([1; 16]);
        let times = (seconds.start * 10..seconds.end * 10).map(|it| Time::from_millis(it * 100));
        let accept = |now: Time| {
            holdoffs.admits(now, check).ok()?;
            holdoffs.accept(now, check, ());
            Some(now.as_millis() / 1_000)
        };
        times.filter_map(accept).collect()
    }

    #[test]
    fn the_holdoff_doubles_up_to_its_limit_and_a_pause_resets_it() {
        let mut holdoffs = Holdoffs::new(Duration::from_secs(1), true);
        assert_eq!(accepted(&mut holdoffs, 0..40), [0, 1, 3, 7, 15, 23, 31, 39]);
        assert_eq!(accepted(&mut holdoffs, 100..104), [100, 101, 103]);
        holdoffs.restart(CheckId([1; 16]));
        assert_eq!(accepted(&mut holdoffs, 104..107), [104, 106]);
    }

    #[test]
    fn the_number_of_checks_is_bounded() {
        let mut holdoffs = Holdoffs::new(Duration::from_secs(1), true);
        let check = |n: usize| CheckId((n as u128).to_le_bytes());
        for n in 0..REPORTED_CHECKS {
            holdoffs.accept(Time::ZERO, check(n), ());
        }
        let (other, later) = (check(REPORTED_CHECKS), Time::ZERO + REPORT_MEMORY);
        assert_eq!(holdoffs.admits(Time::ZERO, other), Err(Rejection::Full));
        holdoffs.expire(later);
        assert_eq!(holdoffs.admits(later, other), Ok(()));
    }
}
