//! Learns the usual latency of a check with early avoidance, and signals the probes that deviate.

use core::time::Duration;

use crate::limits::OVERDUE_MARGIN_MIN;
use crate::outcome::{Outcome, Phases};

const MARGIN_MIN_US: u32 = OVERDUE_MARGIN_MIN.as_micros() as u32;

/// The state of a scheduled probe of a check with [early avoidance](crate::CheckDraft::avoids).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeliness {
    /// The probe passed in the usual time. Only the first of a series is signalled.
    Timely,
    /// The probe is still running after the usual time.
    Overdue,
    /// An overdue probe has passed.
    Late,
    /// The probe failed, and the check is still Up.
    Failed,
}

/// A scheduled probe that deviates from the usual latency of its check, or that returns to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal {
    /// The state of the probe.
    pub timeliness: Timeliness,
    /// The outcome of the probe, unless it is still running.
    pub outcome: Option<Outcome>,
    /// The time after which a probe on a new connection is overdue.
    pub limit: Duration,
}

/// The latency model of one check. A probe is overdue after 1.5 times the mean, plus a margin.
///
/// The mean follows a lasting change within a few probes. The margin covers the tail: an isolated
/// late pass multiplies it by 3/2, and a timely one by 63/64, so it settles where at most 4% of the
/// probes are such outliers, whatever their distribution is.
#[derive(Clone, Copy, Debug)]
pub(super) struct LatencyWatch {
    /// The moving average of the passed probes, or 0 before the first.
    mean_us: u32,
    margin_us: u32,
    /// The duration of the last handshakes, which the probes on a reused connection lack.
    handshake_us: u32,
    reuses_connection: bool,
    /// Whether the probe in flight is overdue.
    is_overdue: bool,
    /// Whether the last probe was timely, and the engine's caller knows that.
    pub(super) is_settled: bool,
}

impl LatencyWatch {
    pub(super) const NEW: Self = Self {
        mean_us: 0,
        margin_us: MARGIN_MIN_US,
        handshake_us: 0,
        reuses_connection: false,
        is_overdue: false,
        is_settled: false,
    };

    const fn limit_us(&self) -> u32 {
        self.margin_us
            .saturating_add((self.mean_us / 2).saturating_mul(3))
    }

    pub(super) fn new_connection_limit_us(&self) -> u32 {
        self.limit_us()
            .saturating_add(self.handshake_us * u32::from(self.reuses_connection))
    }

    /// Returns the time after which the probe in flight becomes overdue, if it still can.
    pub(super) fn pending_limit(&self, is_reused: bool) -> Option<Duration> {
        let limit_us = if is_reused {
            self.limit_us()
        } else {
            self.new_connection_limit_us()
        };
        (self.mean_us > 0 && !self.is_overdue).then(|| Duration::from_micros(limit_us.into()))
    }

    pub(super) const fn mark_overdue(&mut self) {
        self.is_overdue = true;
    }

    /// Records the end of a probe, and returns its signal if it needs one.
    pub(super) fn record(&mut self, outcome: Outcome, phases: &Phases) -> Option<Timeliness> {
        let was_overdue = core::mem::take(&mut self.is_overdue);
        let was_settled = self.is_settled;
        self.is_settled = outcome == Outcome::Pass && !was_overdue;
        match outcome {
            Outcome::NotMeasured(_) => return None,
            Outcome::Fail(_) => return Some(Timeliness::Failed),
            Outcome::Pass => {}
        }
        let handshake_us = phases.tls_us.or(phases.connect_us);
        self.reuses_connection = handshake_us.is_none();
        self.handshake_us = handshake_us.unwrap_or(self.handshake_us);
        self.mean_us = match self.mean_us {
            0 => phases.total_us.max(1),
            mean_us => (mean_us - mean_us / 8).saturating_add(phases.total_us / 8),
        };
        if !was_overdue {
            self.margin_us = MARGIN_MIN_US.max(self.margin_us - self.margin_us / 64);
            return (!was_settled).then_some(Timeliness::Timely);
        }
        if was_settled {
            self.margin_us = self.margin_us.saturating_add(self.margin_us / 2);
        }
        Some(Timeliness::Late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of overdue probes among passes with these latencies.
    fn count_overdue(
        watch: &mut LatencyWatch,
        latencies_ms: impl IntoIterator<Item = u32>,
    ) -> usize {
        let is_late = |ms: &u32| {
            let phases = Phases {
                total_us: ms * 1_000,
                ..Phases::default()
            };
            watch.is_overdue = phases.total_us > watch.limit_us();
            watch.record(Outcome::Pass, &phases) == Some(Timeliness::Late)
        };
        latencies_ms.into_iter().filter(is_late).count()
    }

    #[test]
    fn a_lasting_latency_becomes_normal_and_is_forgotten_afterwards() {
        let mut watch = LatencyWatch::NEW;
        assert_eq!(count_overdue(&mut watch, [2; 10]), 0);
        assert_eq!(count_overdue(&mut watch, [700; 1_000]), 3);
        assert_eq!(count_overdue(&mut watch, [2; 40]), 0);
        assert!(watch.limit_us() < 310_000);
    }

    #[test]
    fn few_probes_are_overdue_however_frequent_the_outliers_are() {
        for period in 2..60 {
            let latencies = (1..5_000).map(|index| if index % period == 0 { 1_500 } else { 5 });
            let mut watch = LatencyWatch::NEW;
            assert!(count_overdue(&mut watch, latencies) < 200, "{period}");
        }
    }
}
