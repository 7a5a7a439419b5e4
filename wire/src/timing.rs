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

/// A token bucket rate limiter.
///
/// A bucket either counts events, with [`new`](Self::new) and [`try_acquire`](Self::try_acquire), or
/// meters costs, with [`metered`](Self::metered) and [`spend`](Self::spend). Each refill of a
/// metered bucket rounds down, so its tokens must be a small unit, such as bytes.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    /// The level at `refilled_at`. It is negative while the bucket is overdrawn.
    tokens: i64,
    refilled_at: Time,
    /// The number of tokens that the bucket gains in `period_us`.
    rate: i64,
    period_us: i64,
    burst: i64,
}

impl TokenBucket {
    /// Creates a full bucket that allows `per_s` events per second, and `burst` events at once.
    #[must_use]
    pub const fn new(per_s: u32, burst: u32) -> Self {
        Self::metered(per_s as i64, 1_000_000, burst as i64)
    }

    /// Creates a full bucket of `burst` tokens that gains `rate` tokens in `period_us`.
    #[must_use]
    pub const fn metered(rate: i64, period_us: i64, burst: i64) -> Self {
        Self {
            tokens: burst,
            refilled_at: Time::ZERO,
            rate,
            period_us,
            burst,
        }
    }

    /// Sets the rate, and scales the burst size and the tokens with it.
    pub fn scale_to_rate(&mut self, rate: i64) {
        self.tokens = self.tokens.saturating_mul(rate) / self.rate.max(1);
        self.burst = self.burst.saturating_mul(rate) / self.rate.max(1);
        self.rate = rate;
    }

    /// Sets the rate and the burst size that apply from `now`.
    pub fn set_limits(&mut self, now: Time, rate: i64, burst: i64) {
        self.refill(now);
        self.rate = rate;
        self.burst = burst;
    }

    /// Refills the bucket and takes one token. Returns `false` if no token is available.
    pub fn try_acquire(&mut self, now: Time) -> bool {
        // The time since the last whole token counts towards the next one.
        let each_us = (self.period_us / self.rate.max(1)).max(1);
        let earned = self.elapsed_us(now) / each_us;
        self.tokens = self.tokens.saturating_add(earned).min(self.burst);
        self.refilled_at.0 += (earned * each_us) as u64;
        self.try_spend(self.refilled_at, 1)
    }

    /// Takes `cost` tokens. Returns `false` and takes none if the bucket has too few.
    pub fn try_spend(&mut self, now: Time, cost: i64) -> bool {
        let is_covered = self.refill(now) >= cost;
        if is_covered {
            self.tokens -= cost;
        }
        is_covered
    }

    /// Takes `cost` tokens, even if that overdraws the bucket.
    pub fn spend(&mut self, now: Time, cost: i64) {
        self.tokens = self.refill(now) - cost;
    }

    /// Adds the tokens that the bucket has gained until `now`, and returns its level.
    #[inline]
    pub fn refill(&mut self, now: Time) -> i64 {
        self.tokens = self.level_at(now);
        self.refilled_at = self.refilled_at.max(now);
        self.tokens
    }

    /// Returns the number of tokens at `now`, or at the last refill if that is later.
    #[must_use]
    #[inline]
    pub fn level_at(&self, now: Time) -> i64 {
        // Most calls end here, without a division.
        if self.tokens >= self.burst || now <= self.refilled_at {
            return self.tokens.min(self.burst);
        }
        let earned = self.elapsed_us(now).saturating_mul(self.rate) / self.period_us;
        self.tokens.saturating_add(earned).min(self.burst)
    }

    /// Returns the time from which the bucket holds more than `level`, which is below the burst size.
    #[must_use]
    pub fn exceeds_at(&self, level: i64) -> Time {
        if self.tokens > level {
            return Time::ZERO;
        }
        let missing = (level - self.tokens).saturating_mul(self.period_us);
        match missing.checked_div(self.rate) {
            Some(wait_us) => Time(self.refilled_at.0.saturating_add(wait_us as u64 + 1)),
            None => Time::NEVER,
        }
    }

    fn elapsed_us(&self, now: Time) -> i64 {
        i64::try_from(now.0.saturating_sub(self.refilled_at.0)).unwrap_or(i64::MAX)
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

impl<K: Ord + Clone> Deadlines<K> {
    /// Returns the earliest deadline, or [`Time::NEVER`] if the queue is empty.
    #[must_use]
    pub fn next(&self) -> Time {
        self.0.first().map_or(Time::NEVER, |&(at, _)| at)
    }

    /// Queues `key` for the deadline `at`.
    pub fn insert(&mut self, key: K, at: Time) {
        if at != Time::NEVER {
            self.0.insert((at, key));
        }
    }

    /// Moves the deadline of `key` from `old` to `new`. [`Time::NEVER`] means "not queued".
    pub fn reschedule(&mut self, key: K, old: Time, new: Time) {
        if old != Time::NEVER {
            self.0.remove(&(old, key.clone()));
        }
        self.insert(key, new);
    }

    /// Returns the first key whose deadline is at or before `now`.
    #[must_use]
    pub fn first_due(&self, now: Time) -> Option<K> {
        match self.0.first() {
            Some((at, key)) if *at <= now => Some(key.clone()),
            _ => None,
        }
    }

    /// Returns the keys whose deadlines are at or before `now`, in order.
    pub fn list_due(&self, now: Time) -> impl Iterator<Item = K> + '_ {
        let due = self.0.iter().take_while(move |(at, _)| *at <= now);
        due.map(|(_, key)| key.clone())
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
    fn a_counting_bucket_keeps_the_time_towards_the_next_token() {
        let mut bucket = TokenBucket::new(10, 1);
        for (ms, expected) in [(150, true), (199, false), (200, true), (200, false)] {
            assert_eq!(bucket.try_acquire(Time::from_millis(ms)), expected);
        }
    }

    #[test]
    fn a_new_rate_scales_the_burst() {
        let mut bucket = TokenBucket::new(10, 5);
        bucket.scale_to_rate(30);
        let burst = (0..100).filter(|_| bucket.try_acquire(Time::ZERO));
        assert_eq!(burst.count(), 15);
    }

    #[test]
    fn a_metered_bucket_repays_its_debt_and_rounds_each_refill_down() {
        let mut bucket = TokenBucket::metered(1, 10, 100);
        assert_eq!(bucket.exceeds_at(99), Time::ZERO);
        assert!(!bucket.try_spend(Time(1_000), 101));
        bucket.spend(Time(1_000), 130);
        assert_eq!(bucket.exceeds_at(0), Time(1_301));
        assert_eq!(bucket.level_at(Time(1_020)), -28);
        assert_eq!(bucket.refill(Time(1_019)), -29);
        assert_eq!(bucket.refill(Time(1_020)), -29);
        assert_eq!(bucket.level_at(Time::NEVER), 100);
    }

    #[test]
    fn new_limits_apply_only_to_the_future() {
        let mut bucket = TokenBucket::metered(0, 1, 0);
        assert_eq!(bucket.exceeds_at(0), Time::NEVER);
        bucket.set_limits(Time(50), 2, 100);
        assert_eq!(bucket.level_at(Time(60)), 20);
        bucket.set_limits(Time(60), 0, 5);
        assert!(!bucket.try_spend(Time(60), 6));
        assert!(bucket.try_spend(Time(60), 5));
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
