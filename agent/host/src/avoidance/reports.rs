//! Separates the reports of a new fault from an origin's background of rare errors.

use std::collections::VecDeque;
use std::time::Duration;

use watchfire_wire::Time;

/// The time for which a report counts as recent.
const RECENT: Duration = Duration::from_secs(2);

/// The time for which an earlier report counts as background.
pub(super) const MEMORY: Duration = Duration::from_secs(30);

/// The maximum number of reports that are kept. The oldest one is dropped at the limit.
const KEPT: usize = 32;

/// The times of the last failure reports about one check.
#[derive(Debug, Default)]
pub(super) struct Reports(VecDeque<Time>);

impl Reports {
    pub(super) fn record(&mut self, now: Time) {
        while self.0.len() >= KEPT || self.0.front().is_some_and(|&at| now.since(at) > MEMORY) {
            self.0.pop_front();
        }
        self.0.push_back(now);
    }

    /// Returns whether the recent reports clearly exceed the background. One suffices for an origin
    /// without errors, and every two earlier reports require one more.
    pub(super) fn show_fault(&self, now: Time) -> bool {
        let count_within = |time| self.0.iter().filter(|&&at| now.since(at) <= time).count();
        let recent = count_within(RECENT);
        recent > (count_within(MEMORY) - recent) / 2
    }

    /// Forgets all but the last report, because a probe has confirmed that they were no background.
    pub(super) fn confirm(&mut self) {
        self.0.drain(..self.0.len().saturating_sub(1));
    }
}
