//! Per-check state with an exponentially growing hold-off.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::timing::Backoff;
use watchfire_wire::{CheckId, Severity, Time};

use crate::limits::{REPORT_HOLDOFF_DOUBLINGS, REPORT_MEMORY, REPORTED_CHECKS};

/// A run of accepted failure reports about one check. A pause of [`REPORT_MEMORY`] ends the series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

/// The time for which reports about one check cause no further work.
///
/// A report that is more severe than the last accepted one need not wait. The rest of the hold-off is then
/// added to the next one, so no mix of severities raises the average rate.
#[derive(Clone, Copy, Debug)]
pub struct Holdoff {
    until: Time,
    severity: Severity,
}

impl Default for Holdoff {
    fn default() -> Self {
        Self {
            until: Time::ZERO,
            severity: Severity::Uncounted,
        }
    }
}

impl Holdoff {
    /// Returns whether a report with `severity` is accepted at `now`.
    #[must_use]
    pub fn admits(&self, now: Time, severity: Severity) -> bool {
        self.until <= now || severity > self.severity.max(Severity::Isolated)
    }

    /// Adds `gap` for an accepted report with `severity`.
    pub fn extend(&mut self, now: Time, severity: Severity, gap: Duration) {
        *self = Self {
            until: self.until.max(now) + gap,
            severity,
        };
    }

    /// Returns the time from which any report is accepted.
    #[must_use]
    pub const fn until(&self) -> Time {
        self.until
    }
}

/// Rate-limits failure reports per check. The minimum time between two accepted reports (the
/// hold-off) doubles with each one.
#[derive(Clone, Debug)]
pub(super) struct Holdoffs<T> {
    backoff: Backoff,
    series: BTreeMap<CheckId, (ReportSeries<T>, Holdoff)>,
}

impl<T> Holdoffs<T> {
    /// Creates a tracker whose initial hold-off is `first`. The hold-off doubles only if
    /// `backs_off` is set.
    pub(super) const fn new(first: Duration, backs_off: bool) -> Self {
        let longest = first.saturating_mul(1 << REPORT_HOLDOFF_DOUBLINGS);
        Self {
            backoff: Backoff::new(first, if backs_off { longest } else { first }),
            series: BTreeMap::new(),
        }
    }

    /// Returns `Ok` if a report about `check` would be accepted at `now`, and the reason otherwise.
    pub(super) fn check_admission(
        &self,
        now: Time,
        check: CheckId,
        severity: Severity,
    ) -> Result<(), Rejection> {
        match self.series.get(&check) {
            None if self.series.len() >= REPORTED_CHECKS => Err(Rejection::Full),
            Some((_, holdoff)) if !holdoff.admits(now, severity) => Err(Rejection::HeldOff),
            _ => Ok(()),
        }
    }

    /// Returns whether a report about `check` was accepted within the initial hold-off.
    pub(super) fn has_just_accepted(&self, now: Time, check: CheckId) -> bool {
        self.get(now, check).is_some_and(|series| {
            now.saturating_duration_since(series.last_at) < self.backoff.delay(0)
        })
    }

    /// Records a report that [`check_admission`](Self::check_admission) has allowed.
    pub(super) fn record_accepted_report(
        &mut self,
        now: Time,
        check: CheckId,
        severity: Severity,
        last: T,
    ) {
        let earlier = self.get(now, check).map(|it| (it.first_at, it.count));
        let (first_at, count) = earlier.unwrap_or((now, 0));
        let series = ReportSeries {
            first_at,
            last_at: now,
            count: count.saturating_add(1),
            last,
        };
        let mut holdoff = self
            .series
            .get(&check)
            .map(|entry| entry.1)
            .unwrap_or_default();
        holdoff.extend(now, severity, self.backoff.delay(count));
        self.series.insert(check, (series, holdoff));
    }

    pub(super) fn get(&self, now: Time, check: CheckId) -> Option<&ReportSeries<T>> {
        let (series, _) = self.series.get(&check)?;
        series.is_unexpired(now).then_some(series)
    }

    pub(super) fn get_mut(&mut self, check: CheckId) -> Option<&mut ReportSeries<T>> {
        self.series.get_mut(&check).map(|(series, _)| series)
    }

    pub(super) fn iter(&self, now: Time) -> impl Iterator<Item = (CheckId, &ReportSeries<T>)> {
        let all = self
            .series
            .iter()
            .map(|(check, (series, _))| (*check, series));
        all.filter(move |(_, series)| series.is_unexpired(now))
    }

    /// Resets the minimum time between accepted failure reports about `check` to its initial value.
    pub(super) fn reset_holdoff(&mut self, check: CheckId) {
        if let Some((series, holdoff)) = self.series.get_mut(&check) {
            holdoff.until = series.last_at + self.backoff.delay(0);
            (series.first_at, series.count) = (series.last_at, 1);
        }
    }

    /// Removes each series that has had no report for [`REPORT_MEMORY`].
    pub(super) fn remove_expired(&mut self, now: Time) {
        self.series
            .retain(|_, (series, _)| series.is_unexpired(now));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.series.is_empty()
    }
}

impl<T> ReportSeries<T> {
    fn is_unexpired(&self, now: Time) -> bool {
        now.saturating_duration_since(self.last_at) < REPORT_MEMORY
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
            holdoffs
                .check_admission(now, check, Severity::Uncounted)
                .ok()?;
            holdoffs.record_accepted_report(now, check, Severity::Uncounted, ());
            Some(now.as_millis() / 1_000)
        };
        times.filter_map(accept).collect()
    }

    #[test]
    fn a_more_severe_report_does_not_wait_and_does_not_raise_the_rate() {
        let mut holdoff = Holdoff::default();
        let mut accepted = Vec::new();
        for second in 0..64 {
            let now = Time::from_millis(second * 1_000);
            let severity = Severity::ALL[1 + second as usize % 4];
            if holdoff.admits(now, severity) {
                holdoff.extend(now, severity, Duration::from_secs(8));
                accepted.push(second);
            }
        }
        assert_eq!(accepted, [0, 1, 2, 3, 32, 33, 34, 35]);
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
            holdoffs.record_accepted_report(Time::ZERO, check(n), Severity::Uncounted, ());
        }
        let (other, later) = (check(REPORTED_CHECKS), Time::ZERO + REPORT_MEMORY);
        assert_eq!(
            holdoffs.check_admission(Time::ZERO, other, Severity::Uncounted),
            Err(Rejection::Full)
        );
        holdoffs.remove_expired(later);
        assert_eq!(
            holdoffs.check_admission(later, other, Severity::Uncounted),
            Ok(())
        );
    }
}
