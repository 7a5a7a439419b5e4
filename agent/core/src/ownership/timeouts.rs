//! Derives deadlines and windows from a check's timeout.
//!
//! The durations in [`OwnershipConfig`] suit a timeout of up to [`BASE_TIMEOUT`]. A window that
//! must span some number of probes grows by that number times the excess of the check's timeout.

use core::time::Duration;

use super::config::OwnershipConfig;

/// The probe timeout that the configured deadlines and windows assume. A longer one extends them.
const BASE_TIMEOUT: Duration = Duration::from_millis(500);

/// The number of consecutive probes that a second-opinion round has time for: those of the first
/// peers, of their replacements if they abstain, and of a tie-breaker.
const PROBES_PER_ROUND: u32 = 3;

/// Returns by how much `timeout` exceeds [`BASE_TIMEOUT`].
pub(super) const fn timeout_excess(timeout: Duration) -> Duration {
    timeout.saturating_sub(BASE_TIMEOUT)
}

/// Returns the time from the start of a probe that times out to the start of the next one.
/// The ticks of `interval` that fall inside the probe are skipped.
#[must_use]
pub fn timeout_period(interval: Duration, timeout: Duration) -> Duration {
    let skipped = timeout.as_micros() / interval.as_micros().max(1);
    interval.saturating_mul(u32::try_from(skipped + 1).unwrap_or(u32::MAX))
}

impl OwnershipConfig {
    /// Returns how long a peer has to answer a request for a second opinion. If this node is
    /// `late`, its peers probably are too.
    #[must_use]
    pub fn opinion_deadline(&self, timeout: Duration, late: bool) -> Duration {
        if late {
            self.opinion_bound + timeout_excess(timeout)
        } else {
            timeout + self.opinion_wait
        }
    }

    /// Returns how long a second-opinion round may last, including replacements and tie-breakers.
    pub(super) fn round_deadline(&self, timeout: Duration) -> Duration {
        self.opinion_bound + timeout_excess(timeout) * PROBES_PER_ROUND
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_that_times_out_skips_the_ticks_inside_it() {
        let ms = Duration::from_millis;
        for (timeout, period) in [(500, 1_000), (1_000, 2_000), (2_000, 3_000), (2_500, 3_000)] {
            assert_eq!(timeout_period(ms(1_000), ms(timeout)), ms(period));
        }
    }
}
