//! Tracks a check's consecutive probes without a response, which the network path may have caused.

use core::time::Duration;

use watchfire_wire::{Cause, Time};

use crate::ownership::failure::{Failures, Symptom};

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
