//! Estimates the round-trip time, from which reply timeouts are derived.
//!
//! The estimator keeps the smoothed mean and deviation of RFC 6298. One estimate covers all
//! members, because they share a network and each single member is sampled too rarely. Each ping
//! has its own sequence number, so even a late ack yields an unambiguous sample.

use core::time::Duration;

/// The minimum time to wait for an ack before a ping is repeated. A host's scheduling delays can
/// exceed the network's round-trip time.
const PING_TIMEOUT_MIN: Duration = Duration::from_millis(10);

/// The smoothed round-trip time and its mean deviation, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RttEstimator {
    measured: Option<(u64, u64)>,
}

impl RttEstimator {
    /// Updates the estimate with `sample`, a measured round-trip time.
    pub(crate) fn record_sample(&mut self, sample: Duration) {
        let us = u64::try_from(sample.as_micros()).unwrap_or(u64::MAX / 16);
        self.measured = Some(match self.measured {
            None => (us, us / 2),
            Some((mean, deviation)) => {
                ((7 * mean + us) / 8, (3 * deviation + mean.abs_diff(us)) / 4)
            }
        });
    }

    /// Returns the time to wait before a ping is repeated. The result is `initial` before the first
    /// sample, and at most `ceiling` afterwards.
    pub(crate) fn retry_timeout(&self, initial: Duration, ceiling: Duration) -> Duration {
        match self.measured {
            None => initial,
            Some(_) => self.rtt_upper_estimate().max(PING_TIMEOUT_MIN).min(ceiling),
        }
    }

    /// Returns the smoothed round-trip time, or zero before the first sample.
    pub(crate) fn smoothed_rtt(&self) -> Duration {
        Duration::from_micros(self.measured.unwrap_or_default().0)
    }

    /// Returns a likely upper bound on the round-trip time, which is the mean plus four deviations.
    /// Returns zero before the first sample.
    pub(crate) fn rtt_upper_estimate(&self) -> Duration {
        let (mean, deviation) = self.measured.unwrap_or_default();
        Duration::from_micros(mean.saturating_add(deviation.saturating_mul(4)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_follows_what_was_measured_within_its_bounds() {
        let (initial, ceiling) = (Duration::from_millis(30), Duration::from_millis(50));
        let mut rtt = RttEstimator::default();
        assert_eq!(rtt.retry_timeout(initial, ceiling), initial);
        for _ in 0..100 {
            rtt.record_sample(Duration::from_micros(200));
        }
        assert_eq!(rtt.retry_timeout(initial, ceiling), PING_TIMEOUT_MIN);
        for _ in 0..100 {
            rtt.record_sample(Duration::from_millis(20));
        }
        let wait = rtt.retry_timeout(initial, ceiling);
        assert!(wait >= Duration::from_millis(20) && wait < Duration::from_millis(40));
        for _ in 0..100 {
            rtt.record_sample(Duration::from_secs(1));
        }
        assert_eq!(rtt.retry_timeout(initial, ceiling), ceiling);
        assert!(rtt.rtt_upper_estimate() > Duration::from_millis(900));
    }
}
