//! Tracks the probes of a local check that were not measured.
//!
//! The shared Up is not current on a server that cannot verify it after a report. The check therefore
//! continues without further reports, which stop once the proxy's own check has marked the server down.

use std::time::Duration;

use watchfire_core::ownership::Symptom;
use watchfire_probe_core::Outcome;
use watchfire_wire::{Reason, Time, Unmeasured};

use super::{BACKOFF_FIRST, Decision, LocalCheck, SPREAD, State};
use crate::limits::LOCAL_BACKOFF_MAX;

/// Returns whether `cause` shows that this server has no route to the origin.
pub(crate) const fn is_missing_route(cause: Unmeasured) -> bool {
    matches!(cause, Unmeasured::NetUnreachable | Unmeasured::NetDown)
}

/// Returns the reason and the symptom with which `outcome` counts towards `fall`, if it does.
pub(super) const fn classify_failure(outcome: Outcome) -> Option<(Reason, Option<Symptom>)> {
    match outcome {
        Outcome::Fail(reason) => Some((reason, Symptom::of(reason))),
        // The proxy uses the same routes. Packet loss cannot explain this failure.
        Outcome::NotMeasured(cause) if is_missing_route(cause) => {
            Some((Reason::HostUnreachable, Some(Symptom::Refusal)))
        }
        _ => None,
    }
}

/// Consecutive probes that were not measured.
#[derive(Clone, Copy, Debug)]
pub(super) struct Streak {
    /// The cause of the last probe.
    cause: Unmeasured,
    since: Time,
    is_repeated: bool,
}

impl Streak {
    /// Returns the streak that follows `before` and a probe with `outcome`.
    pub(super) fn extend(before: Option<Self>, now: Time, outcome: Outcome) -> Option<Self> {
        let Outcome::NotMeasured(cause) = outcome else {
            return None;
        };
        Some(Self {
            cause,
            since: before.map_or(now, |before| before.since),
            is_repeated: before.is_some(),
        })
    }
}

impl LocalCheck {
    /// Returns the cause for which this server cannot verify the origin's state, if there is one. A Down
    /// needs no further verification while the route is missing.
    pub(crate) fn unmeasured_cause(&self) -> Option<Unmeasured> {
        let streak = self.streak?;
        let is_unverifiable = match is_missing_route(streak.cause) {
            true => self.down_reason().is_none(),
            false => streak.is_repeated,
        };
        is_unverifiable.then_some(streak.cause)
    }

    /// Returns the cause of the last probe, if that had no route.
    pub(crate) fn missing_route(&self) -> Option<Unmeasured> {
        let cause = self.streak.map(|streak| streak.cause);
        cause.filter(|cause| is_missing_route(*cause))
    }

    /// Returns the cause of the deciding probe, if the check is Down because that had no route.
    pub(crate) fn route_of_down(&self) -> Option<Unmeasured> {
        self.down_reason().and(self.deciding_route)
    }

    /// Omits the rest of `fall` if the first probe had no route, and the shared Up has lasted only `up_for`. The
    /// route may have been lost during the shared Down, so that the proxy alone would have kept the server down.
    pub(crate) fn decide_after_recovery(&mut self, now: Time, up_for: Duration) {
        let is_first = self.streak.is_some_and(|streak| !streak.is_repeated);
        if is_first
            && self.missing_route().is_some()
            && matches!(self.state, State::Failing(1, _) | State::Deciding(_))
            && up_for <= self.pace.down.max(SPREAD)
        {
            self.state = State::Deciding(Decision {
                at: now,
                tests_at: now,
                refusal_delay: Duration::ZERO,
                failures: self.failures(),
            });
            self.due = now;
        }
    }

    /// Schedules another probe if the origin's state cannot be verified, and returns whether it has. The
    /// gap is a quarter of the streak's duration.
    pub(super) fn retry_unmeasured(&mut self, now: Time) -> bool {
        let Some(streak) = self.streak.filter(|_| self.unmeasured_cause().is_some()) else {
            return false;
        };
        let gap = (now.saturating_duration_since(streak.since) / 4).max(self.pace.fast);
        self.state = State::Unmeasured;
        self.due = now + gap.clamp(BACKOFF_FIRST, LOCAL_BACKOFF_MAX);
        self.measured_at = now;
        true
    }
}
