//! A simple token bucket rate limiter.

use watchfire_wire::Time;

/// A token bucket that allows `per_s` events per second, with bursts of up to `burst` events.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    tokens: u32,
    refilled_at: Time,
    per_s: u32,
    burst: u32,
}

impl TokenBucket {
    /// Creates a full bucket.
    #[must_use]
    pub const fn new(per_s: u32, burst: u32) -> Self {
        Self {
            tokens: burst,
            refilled_at: Time::ZERO,
            per_s,
            burst,
        }
    }

    /// Sets the rate to `per_s`, and scales the burst size and the tokens with it.
    pub(crate) fn set_rate(&mut self, per_s: u32) {
        let scale = |it: u32| u64::from(it) * u64::from(per_s) / u64::from(self.per_s.max(1));
        let [tokens, burst] = [self.tokens, self.burst].map(|it| scale(it).try_into());
        (self.tokens, self.burst) = (tokens.unwrap_or(u32::MAX), burst.unwrap_or(u32::MAX));
        self.per_s = per_s;
    }

    /// Refills the bucket and takes one token. Returns `false` if no token is available.
    pub fn try_acquire(&mut self, now: Time) -> bool {
        let each_us = (1_000_000 / u64::from(self.per_s.max(1))).max(1);
        let earned = now.as_micros().saturating_sub(self.refilled_at.as_micros()) / each_us;
        if earned > 0 {
            let tokens = u64::from(self.tokens).saturating_add(earned);
            self.tokens = u32::try_from(tokens).unwrap_or(u32::MAX).min(self.burst);
            self.refilled_at = Time(self.refilled_at.as_micros() + earned * each_us);
        }
        let granted = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_burst_and_then_the_steady_rate() {
        let mut rate = TokenBucket::new(10, 5);
        let start = Time::from_millis(50_000);
        let burst = (0..100).filter(|_| rate.try_acquire(start)).count();
        assert_eq!(burst, 5);
        let later = (1..=10_000).filter(|&ms| rate.try_acquire(Time::from_millis(50_000 + ms)));
        assert_eq!(later.count(), 100);
    }
}
