//! The backoff, the rate limiter and the deadline queue that Watchfire's crates share.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::Time;

/// An exponential backoff policy. The caller stores the attempt's number or the previous delay.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
}

impl Backoff {
    /// Creates a policy whose delay starts at `first` and doubles up to `max`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// Returns the delay for `attempt`, which counts from zero.
    #[must_use]
    pub fn delay(self, attempt: u32) -> Duration {
        let factor = 1_u32.checked_shl(attempt).unwrap_or(u32::MAX);
        self.first.saturating_mul(factor).min(self.max)
    }

    /// Returns the delay that follows `previous`. The first delay follows a delay of zero.
    #[must_use]
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.first).min(self.max)
    }
}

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
    pub fn set_rate(&mut self, per_s: u32) {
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

/// A queue of keys, ordered by deadline and then by key. The caller stores each key's deadline.
#[derive(Clone, Debug)]
pub struct Deadlines<K>(BTreeSet<(Time, K)>);

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

impl<K: Ord + Copy> Deadlines<K> {
    /// Returns the earliest deadline, or [`Time::NEVER`] if the queue is empty.
    #[must_use]
    pub fn next(&self) -> Time {
        self.0.first().map_or(Time::NEVER, |&(at, _)| at)
    }

    /// Moves the deadline of `key` from `old` to `new`. [`Time::NEVER`] means "not queued".
    pub fn reschedule(&mut self, key: K, old: Time, new: Time) {
        if old != Time::NEVER {
            self.0.remove(&(old, key));
        }
        if new != Time::NEVER {
            self.0.insert((new, key));
        }
    }

    /// Returns the first key whose deadline is at or before `now`.
    #[must_use]
    pub fn first_due(&self, now: Time) -> Option<K> {
        match self.0.first() {
            Some(&(at, key)) if at <= now => Some(key),
            _ => None,
        }
    }

    /// Removes and returns the first key whose deadline is at or before `now`.
    pub fn pop_due(&mut self, now: Time) -> Option<K> {
        let key = self.first_due(now)?;
        self.0.pop_first();
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_backoff_doubles_up_to_its_maximum() {
        let backoff = Backoff::new(SECOND, 5 * SECOND);
        let mut previous = Duration::ZERO;
        for (attempt, seconds) in [(0, 1), (1, 2), (2, 4), (3, 5), (32, 5), (u32::MAX, 5)] {
            previous = backoff.after(previous);
            assert_eq!(previous, seconds * SECOND);
            assert_eq!(backoff.delay(attempt), previous);
        }
        assert_eq!(backoff.after(Duration::MAX), 5 * SECOND);
    }

    #[test]
    fn a_bucket_allows_a_burst_and_then_the_steady_rate() {
        let mut rate = TokenBucket::new(10, 5);
        let start = Time::from_millis(50_000);
        let burst = (0..100).filter(|_| rate.try_acquire(start)).count();
        assert_eq!(burst, 5);
        let later = (1..=10_000).filter(|&ms| rate.try_acquire(Time::from_millis(50_000 + ms)));
        assert_eq!(later.count(), 100);
    }

    #[test]
    fn deadlines_expire_in_the_order_of_time_and_key() {
        let mut deadlines = Deadlines::default();
        for (key, at) in [('d', 5), ('c', 5), ('b', 1), ('a', 2)] {
            deadlines.reschedule(key, Time::NEVER, Time(at));
        }
        deadlines.reschedule('b', Time(1), Time(9));
        deadlines.reschedule('a', Time(2), Time::NEVER);
        assert_eq!(deadlines.next(), Time(5));
        assert_eq!(deadlines.pop_due(Time(4)), None);
        assert_eq!(deadlines.first_due(Time(5)), Some('c'));
        for expected in [Some('c'), Some('d'), Some('b'), None] {
            assert_eq!(deadlines.pop_due(Time(9)), expected);
        }
        assert_eq!(deadlines.next(), Time::NEVER);
    }
}
