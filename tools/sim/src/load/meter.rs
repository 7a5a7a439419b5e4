//! Rate meters: a token bucket that reports excess without limiting it, and a peak-rate tracker.

/// A token bucket that measures whether traffic exceeds an average rate and a burst allowance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokenBucket {
    per_us: f64,
    burst: f64,
    level: f64,
    at_us: u64,
}

impl TokenBucket {
    pub(crate) fn new(per_s: f64, burst: f64) -> Self {
        Self {
            per_us: per_s / 1e6,
            burst,
            level: burst,
            at_us: 0,
        }
    }

    /// Refills the bucket to its burst allowance.
    pub(crate) fn refill(&mut self) {
        self.level = self.burst;
    }

    /// Consumes `amount` tokens, and returns the deficit if the bucket had too few. The deficit
    /// that carries over is capped at the burst size, so that one excess is not reported forever.
    pub(crate) fn consume(&mut self, now_us: u64, amount: f64) -> Option<f64> {
        let passed_us = now_us.saturating_sub(self.at_us);
        self.at_us = now_us;
        self.level = (self.level + passed_us as f64 * self.per_us).min(self.burst) - amount;
        let over = -self.level;
        self.level = self.level.max(-self.burst);
        (over > 0.0).then_some(over)
    }
}

/// The number of buckets in the sliding window of one second.
const PARTS: usize = 10;
const PART_US: u64 = 100_000;

/// Tracks the highest total within a sliding window of one second, at a resolution of 100 ms.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeakMeter {
    parts: [u64; PARTS],
    part: u64,
    sum: u64,
    most: u64,
}

impl PeakMeter {
    pub(crate) fn record(&mut self, now_us: u64, amount: u64) {
        let part = now_us / PART_US;
        if part.saturating_sub(self.part) >= PARTS as u64 {
            self.parts = [0; PARTS];
            self.sum = 0;
        } else {
            for gone in self.part + 1..=part {
                let gone = &mut self.parts[gone as usize % PARTS];
                self.sum -= std::mem::take(gone);
            }
        }
        self.part = self.part.max(part);
        self.parts[self.part as usize % PARTS] += amount;
        self.sum += amount;
        self.most = self.most.max(self.sum);
    }

    /// Returns the highest total since the previous call.
    pub(crate) fn take_peak(&mut self) -> u64 {
        std::mem::take(&mut self.most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_beyond_the_burst_is_reported() {
        let mut bucket = TokenBucket::new(50.0, 200.0);
        let over = (0..250)
            .filter(|_| bucket.consume(0, 1.0).is_some())
            .count();
        assert_eq!(over, 50);
        assert!(bucket.consume(10_000_000, 1.0).is_none());
    }

    #[test]
    fn the_peak_is_summed_over_a_sliding_second() {
        let mut peak = PeakMeter::default();
        for at_ms in (0..5_000).step_by(20) {
            peak.record(at_ms * 1_000, 1);
        }
        assert_eq!(peak.take_peak(), 50);
        peak.record(9_000_000, 3);
        assert_eq!(peak.take_peak(), 3);
    }
}
