//! Tracks a check's consecutive probes without a response, which the network path may have caused.

use core::time::Duration;

use watchfire_wire::{Cause, Time, Verdict};

use super::{Check, Checks};
use crate::limits::PATH_UNRELIABLE_FOR;
use crate::ownership::failure::{Failures, Symptom};

/// The minimum number of probes that can show that this node's network works.
const REACHING_PROBES: u64 = 3;

/// Consecutive probes that failed without a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Streak {
    /// The start of the first failed probe.
    pub(crate) started_at: Time,
    pub(crate) failures: Failures,
    /// The time since which the Down has waited for a test of the path.
    pub(crate) deferred_at: Option<Time>,
    /// Whether the brake has held the failure for its maximum time, and no longer applies to it.
    pub(crate) is_accepted: bool,
}

impl Streak {
    /// Returns the streak that follows `last` after a probe with the given result, if there is one.
    pub(crate) fn after_probe(
        last: Option<Self>,
        now: Time,
        cause: Cause,
        took: Duration,
    ) -> Option<Self> {
        let symptom = cause.reason().map_or(Some(Symptom::Silence), Symptom::of)?;
        let failures = Failures::extend(last.map(|streak| streak.failures), now, symptom);
        let first = Self {
            started_at: now - took,
            failures,
            deferred_at: None,
            is_accepted: false,
        };
        Some(Self {
            failures,
            ..last.unwrap_or(first)
        })
    }
}

impl Check {
    /// Returns whether the origin has been Up, possibly before a restart or under an earlier check.
    pub(crate) fn has_passed(&self) -> bool {
        self.was_up
            || self
                .rare_state()
                .carried
                .is_some_and(|carried| carried.verdict == Verdict::Up)
    }

    /// Returns whether the origin has recently left requests unanswered while the path worked.
    pub(crate) fn is_known_to_hang(&self, now: Time) -> bool {
        self.rare_state()
            .hung_at
            .is_some_and(|at| now.saturating_duration_since(at) < PATH_UNRELIABLE_FOR)
    }
}

impl Checks {
    /// Returns whether at least a few probes have run after `since`, and most got a response. Passes
    /// are not reported, so each check is assumed to have been probed once per interval.
    pub(crate) fn can_reach_origins(&self, now: Time, since: Time) -> bool {
        let is_measured = |check: &&Check| check.measured().is_some();
        let (mut probed, mut failed) = (0, 0);
        for check in self.sample_probed_checks().filter(is_measured) {
            if !check.is_down() && !check.is_silent_pass() {
                // Only probes that started at least one timeout ago are known to have ended.
                let ended_us = now
                    .saturating_duration_since(since)
                    .saturating_sub(check.meta.timeout)
                    .as_micros();
                let interval_us = self.stretched_interval(check).as_micros().max(1);
                probed += (ended_us * 1_000 / interval_us).min(1_000) as u64;
                failed += 1_000
                    * u64::from(
                        check
                            .streak()
                            .is_some_and(|streak| streak.started_at >= since),
                    );
            }
        }
        probed >= 1_000 * REACHING_PROBES && 2 * failed <= probed
    }
}
