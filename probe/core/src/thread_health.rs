//! Tracks whether a probe thread is unhealthy, which means that its probes end in local errors.
//!
//! The POP moves checks away from an unhealthy thread, which leaves the thread without probes that
//! could show its recovery. The unhealthy state therefore expires after a retry delay. If the
//! thread soon fails again, the delay doubles, so a persistent problem rarely moves checks.

use core::time::Duration;

use watchfire_wire::timing::Backoff;
use watchfire_wire::{Time, Unmeasured};

use crate::limits::{UNHEALTHY_MIN_OUTCOMES, UNHEALTHY_RETRY_DELAY, UNHEALTHY_RETRY_DELAY_MAX};
use crate::outcome::Outcome;

/// Tracks whether one probe thread is healthy.
#[derive(Clone, Copy, Debug)]
pub struct ThreadHealthTracker {
    is_unhealthy: bool,
    /// If the thread is unhealthy, the time at which it was last observed to fail. Otherwise, the
    /// time at which it became healthy.
    since: Time,
    /// The time after which an unhealthy thread counts as healthy again if it runs too few probes
    /// to be evaluated. It is zero until the thread first becomes unhealthy.
    retry_delay: Duration,
}

impl ThreadHealthTracker {
    /// Creates a tracker in the healthy state.
    #[must_use]
    pub const fn new(now: Time) -> Self {
        Self {
            is_unhealthy: false,
            since: now,
            retry_delay: Duration::ZERO,
        }
    }

    /// Records that `local_errors` of the `outcomes` since the last call were local errors, and
    /// returns `true` if the thread is unhealthy. The thread becomes unhealthy if at least half are
    /// local errors. A sample that is too small is ignored.
    pub fn observe(&mut self, now: Time, local_errors: u64, outcomes: u64) -> bool {
        if outcomes < UNHEALTHY_MIN_OUTCOMES {
            if self.is_unhealthy && now.saturating_duration_since(self.since) >= self.retry_delay {
                self.mark_healthy(now);
            }
        } else if local_errors * 2 >= outcomes {
            self.mark_unhealthy(now);
        } else if self.is_unhealthy {
            self.mark_healthy(now);
        }
        self.is_unhealthy
    }

    fn mark_unhealthy(&mut self, now: Time) {
        if !self.is_unhealthy {
            if now.saturating_duration_since(self.since) >= UNHEALTHY_RETRY_DELAY_MAX {
                self.retry_delay = Duration::ZERO;
            }
            let backoff = Backoff::new(UNHEALTHY_RETRY_DELAY, UNHEALTHY_RETRY_DELAY_MAX);
            self.retry_delay = backoff.after(self.retry_delay);
        }
        self.is_unhealthy = true;
        self.since = now;
    }

    const fn mark_healthy(&mut self, now: Time) {
        self.is_unhealthy = false;
        self.since = now;
    }
}

/// Returns `true` if `outcome` is a local error that affects the whole thread, regardless of the
/// destination.
///
/// Probes that were late, or that exceeded their tenant's share of the concurrency slots, do not
/// count. A member already hands over any check that stays unmeasured for a long time, and the POP
/// must keep probing even if all members are late.
#[must_use]
pub(crate) const fn is_local_error(outcome: Outcome) -> bool {
    matches!(
        outcome,
        Outcome::NotMeasured(
            Unmeasured::OutOfFiles
                | Unmeasured::OutOfPorts
                | Unmeasured::OutOfBuffers
                | Unmeasured::OutOfMemory
                | Unmeasured::RingFull
                | Unmeasured::Internal
        )
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const IDLE: (u64, u64) = (0, 0);
    const FAILING: (u64, u64) = (9, 10);
    const HEALTHY: (u64, u64) = (1, 10);

    /// A simulated thread that reports its outcomes once a second.
    struct Thread {
        now: Time,
        tracker: ThreadHealthTracker,
    }

    impl Thread {
        fn new() -> Self {
            let now = Time(7_000_000);
            Self {
                now,
                tracker: ThreadHealthTracker::new(now),
            }
        }

        fn advance_one_second(&mut self, (local_errors, outcomes): (u64, u64)) -> bool {
            self.now += SECOND;
            self.tracker.observe(self.now, local_errors, outcomes)
        }

        /// Advances time without outcomes, and returns the seconds until the thread is healthy.
        fn idle_until_healthy(&mut self) -> u64 {
            (1..=100)
                .find(|_| !self.advance_one_second(IDLE))
                .expect("the thread never recovered")
        }
    }

    #[test]
    fn only_a_large_enough_sample_changes_the_state() {
        let mut thread = Thread::new();
        assert!(
            !thread.advance_one_second((UNHEALTHY_MIN_OUTCOMES - 1, UNHEALTHY_MIN_OUTCOMES - 1))
        );
        assert!(!thread.advance_one_second((4, 10)));
        assert!(thread.advance_one_second((5, 10)));
        assert!(
            thread.advance_one_second((0, UNHEALTHY_MIN_OUTCOMES - 1)),
            "the sample is too small"
        );
        assert!(
            !thread.advance_one_second((4, 10)),
            "the thread has recovered"
        );
    }

    #[test]
    fn the_unhealthy_state_expires_without_outcomes() {
        let mut thread = Thread::new();
        assert!(thread.advance_one_second(FAILING));
        assert_eq!(thread.idle_until_healthy(), UNHEALTHY_RETRY_DELAY.as_secs());
        assert!(!thread.advance_one_second(IDLE));
    }

    #[test]
    fn the_retry_delay_counts_from_the_last_failure() {
        let mut thread = Thread::new();
        for _ in 0..60 {
            assert!(thread.advance_one_second(FAILING));
        }
        assert_eq!(thread.idle_until_healthy(), UNHEALTHY_RETRY_DELAY.as_secs());
    }

    #[test]
    fn the_retry_delay_doubles_up_to_its_limit() {
        let mut thread = Thread::new();
        let waits: Vec<u64> = (0..7)
            .map(|_| {
                assert!(thread.advance_one_second(FAILING));
                thread.idle_until_healthy()
            })
            .collect();
        assert_eq!(waits, [2, 4, 8, 16, 30, 30, 30]);
    }

    #[test]
    fn a_long_healthy_period_resets_the_retry_delay() {
        let mut thread = Thread::new();
        for _ in 0..5 {
            assert!(thread.advance_one_second(FAILING));
            thread.idle_until_healthy();
        }
        for _ in 0..UNHEALTHY_RETRY_DELAY_MAX.as_secs() {
            assert!(!thread.advance_one_second(HEALTHY));
        }
        assert!(thread.advance_one_second(FAILING));
        assert_eq!(thread.idle_until_healthy(), UNHEALTHY_RETRY_DELAY.as_secs());
    }

    #[test]
    fn the_first_failure_uses_the_initial_retry_delay() {
        let mut thread = Thread::new();
        assert!(thread.advance_one_second(FAILING));
        assert_eq!(thread.idle_until_healthy(), UNHEALTHY_RETRY_DELAY.as_secs());
        assert!(!thread.advance_one_second(HEALTHY));
        assert!(thread.advance_one_second(FAILING));
        assert_eq!(
            thread.idle_until_healthy(),
            2 * UNHEALTHY_RETRY_DELAY.as_secs()
        );
    }
}
