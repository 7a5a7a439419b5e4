//! Describes which times the history covers, and follows the steps of the wall clock.

use serde::{Deserialize, Serialize};
use watchfire_api::RecordedPeriod;

use crate::limits::RECORDED_PERIODS;

/// The number of separate times with lost records. At the limit, the oldest two become one.
const INCOMPLETE_RANGES: usize = 16;

/// The times that the history covers. The store keeps it as JSON.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Coverage {
    /// The periods, oldest first. While the agent runs, the last one is the current one.
    pub(super) periods: Vec<RecordedPeriod>,
    /// The times of which records may be missing, in Unix milliseconds.
    incomplete: Vec<(u64, u64)>,
    /// The start of the first period that the store has recorded itself.
    pub(super) created_ms: Option<u64>,
    /// The end of the last period in `NODE.spans` when that file was migrated.
    pub(super) migrated_ms: Option<u64>,
}

impl Coverage {
    pub(super) fn ended_ms(&self) -> u64 {
        self.periods.last().map_or(0, |period| period.ended_ms)
    }

    /// Starts a period, which counts as interrupted until the agent stops in good order.
    pub(super) fn start_period(&mut self, began_ms: u64, verdicts_only: bool) {
        self.periods
            .drain(..self.periods.len().saturating_sub(RECORDED_PERIODS - 1));
        self.periods.push(RecordedPeriod {
            began_ms,
            ended_ms: began_ms,
            interrupted: !verdicts_only,
            verdicts_only,
        });
    }

    /// Adds `periods`, except for those that only repeat a part of the known ones.
    pub(super) fn merge_periods(&mut self, periods: &[RecordedPeriod]) {
        for period in periods {
            let overlaps = |it: &RecordedPeriod| {
                it.began_ms <= period.ended_ms && period.began_ms <= it.ended_ms
            };
            if !self.periods.iter().any(overlaps) {
                let index = self
                    .periods
                    .partition_point(|it| it.began_ms < period.began_ms);
                self.periods.insert(index, *period);
            }
        }
    }

    /// Adds the coverage of a store that could not be opened at the start.
    pub(super) fn prepend(&mut self, stored: Self) {
        let own = std::mem::replace(self, stored);
        if let Some((current, earlier)) = own.periods.split_last() {
            self.merge_periods(earlier);
            self.periods.push(*current);
        }
        for (from_ms, to_ms) in own.incomplete {
            self.mark_incomplete(from_ms, to_ms);
        }
        self.created_ms = self.created_ms.or(own.created_ms);
        self.migrated_ms = own.migrated_ms.or(self.migrated_ms);
    }

    pub(super) fn mark_incomplete(&mut self, from_ms: u64, to_ms: u64) {
        // A flood of losses must not displace the exact times of others.
        let is_near =
            |it: &&mut (u64, u64)| it.0 <= to_ms && from_ms <= it.1.saturating_add(60_000);
        match self.incomplete.iter_mut().find(is_near) {
            Some(range) => *range = (range.0.min(from_ms), range.1.max(to_ms)),
            None => self.incomplete.push((from_ms, to_ms)),
        }
        if self.incomplete.len() > INCOMPLETE_RANGES {
            let (first, second) = (self.incomplete.remove(0), &mut self.incomplete[0]);
            *second = (first.0.min(second.0), first.1.max(second.1));
        }
    }

    pub(super) fn is_incomplete(&self, since_ms: u64, until_ms: u64) -> bool {
        (self.incomplete.iter()).any(|&(from_ms, to_ms)| from_ms <= until_ms && since_ms <= to_ms)
    }

    /// Forgets the times before `cutoff_ms`, because a time without its outages must not count as one without any.
    pub(super) fn forget_before(&mut self, cutoff_ms: u64) {
        let current = self.periods.pop();
        self.periods.retain(|period| period.ended_ms > cutoff_ms);
        self.periods.extend(current);
        for period in &mut self.periods {
            period.began_ms = period.began_ms.max(cutoff_ms).min(period.ended_ms);
        }
        self.incomplete.retain(|range| range.1 > cutoff_ms);
    }

    /// Returns the time after which `retention_ms` are recorded, unless the store is younger than that.
    ///
    /// Only recorded time counts, so neither a wrong clock nor a long stop expires the history, and a migrated record
    /// stays for a whole retention.
    pub(super) fn find_expiry(&self, mut retention_ms: u64) -> Option<u64> {
        for period in self.periods.iter().rev() {
            let length_ms = period.ended_ms.saturating_sub(period.began_ms);
            if length_ms > retention_ms {
                return Some(period.ended_ms - retention_ms)
                    .filter(|it| Some(*it) >= self.created_ms);
            }
            retention_ms -= length_ms;
        }
        None
    }
}

/// A step of the wall clock. The new reading counts as the right one, as after a correction by NTP.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockStep {
    /// The start of the current period and the time of the step, both on the old clock. A span that began at another
    /// time has the reading of an earlier run, or of another member's clock.
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
    pub(super) delta_ms: i64,
}

impl ClockStep {
    pub(super) const fn moves(self, began_ms: u64) -> bool {
        self.from_ms <= began_ms && began_ms <= self.to_ms
    }

    pub(super) const fn apply(self, ms: u64) -> u64 {
        ms.saturating_add_signed(self.delta_ms)
    }
}
