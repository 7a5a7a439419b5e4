//! Estimates the duration of a server's tries from HAProxy's counters. This module does no IO.
//!
//! HAProxy has only averages over 1,024 requests, which react too slowly. By Little's law, the mean duration is
//! the time for which tries were open, divided by the number of those that have ended.

use watchfire_table::{Strain, TimedTry, TryState};

use super::limits::{SAMPLE_GAP_NS, TRIES_PER_SAMPLE};

#[cfg(test)]
mod tests;

/// The runtime API does not reveal `timeout server`. This value makes a try late at 250 ms above the usual mean.
const ASSUMED_TIMEOUT_MS: u32 = 1_250;

/// The open time that is ignored in each estimate. A short try that a sample happens to see counts for the whole
/// interval, and would otherwise be late on a quiet server.
const DISCOUNT_MS: f64 = 250.0;

/// The value that an estimate approaches as it grows. A try stays open during a download or a WebSocket, and
/// such long estimates vary by seconds, which must not count as lateness.
const CEILING_MS: f64 = 1_000.0;

/// One reading of a server's counters.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    /// The tries that are running, or that wait for the server in a queue.
    pub(super) open: f64,
    /// The tries that have ended since the last reading, and those of them that have failed.
    pub(super) ended: u64,
    pub(super) failed: u64,
    /// The last time at which the backend is known to have had no activity.
    pub(super) quiet_at_ns: u64,
}

/// The estimated durations of one server's tries.
#[derive(Debug, Default)]
pub(super) struct Durations {
    strain: Strain,
    /// The time of the last sample, and its open tries.
    last: Option<(u64, f64)>,
    /// The sum of the times for which tries were open, since the last one was recorded.
    open_ms: f64,
    /// The tries that have not been recorded yet.
    ended: u64,
    failed: u64,
}

impl Durations {
    /// Starts the time that the next sample covers.
    pub(super) const fn resume(&mut self, open: f64, now_ns: u64) {
        self.last = Some((now_ns, open));
    }

    pub(super) fn record(&mut self, sample: Sample, now_ns: u64) {
        let Some((last_ns, last_open)) = self.last else {
            return self.resume(sample.open, now_ns);
        };
        self.ended += sample.ended.max(sample.failed);
        self.failed += sample.failed;
        if now_ns < last_ns + SAMPLE_GAP_NS {
            return;
        }
        self.resume(sample.open, now_ns);
        let began_ns = sample.quiet_at_ns.clamp(last_ns, now_ns);
        let (quiet_ns, active_ns) = (began_ns - last_ns, now_ns - began_ns);
        self.open_ms += (last_open * quiet_ns as f64 + sample.open * active_ns as f64) / 1e6;
        if self.ended == 0 {
            return;
        }
        let ended = std::mem::take(&mut self.ended);
        let failed = std::mem::take(&mut self.failed);
        let mean_ms = (std::mem::take(&mut self.open_ms) - DISCOUNT_MS).max(0.0) / ended as f64;
        let duration_ms = (CEILING_MS * mean_ms / (CEILING_MS + mean_ms)) as u32;
        // The tries and their failures are spread evenly over the time.
        let failures_among = |tries: u64| tries.saturating_mul(failed) / ended;
        let count = ended.min(TRIES_PER_SAMPLE);
        for number in 1..=count {
            let estimate = TimedTry {
                duration_ms,
                timeout_ms: ASSUMED_TIMEOUT_MS,
                has_failed: Some(failures_among(number) > failures_among(number - 1)),
            };
            let ended_ns = began_ns + active_ns * number / count;
            self.strain.record(estimate, to_wrapping_ms(ended_ns));
        }
    }

    pub(super) fn try_state(&self, now_ns: u64) -> TryState {
        self.strain.state(to_wrapping_ms(now_ns))
    }
}

const fn to_wrapping_ms(time_ns: u64) -> u32 {
    (time_ns / 1_000_000) as u32
}
