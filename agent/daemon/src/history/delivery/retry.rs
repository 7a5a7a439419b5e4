//! Computes the size limit of the next batch of events, and the backoff after a failed delivery.

use std::time::Duration;

use watchfire_wire::timing::Backoff;

use super::transport::{DeliveryFailure, SizeFault};
use crate::limits::{BATCH_EVENTS, DELIVERY_RETRY, DELIVERY_RETRY_MAX};

/// The number of consecutive successful deliveries of full batches after which a reduced batch size
/// limit is doubled.
const SUCCESSES_TO_GROW: u32 = 8;

/// The backoff and the batch size limit for the delivery of events to one destination.
#[derive(Debug)]
pub(super) struct RetryState {
    /// The maximum number of events in the next batch.
    pub(super) batch_limit: usize,
    /// The number of events at the front of the queue that the destination may already have
    /// received. They are marked as possible duplicates when they are sent.
    pub(super) in_doubt: usize,
    successes: u32,
    backoff: Duration,
}

impl RetryState {
    /// Creates the initial retry state. If `has_backlog` is set, the first batch counts as possibly
    /// delivered, because the previous process may have been killed while sending it.
    pub(super) const fn new(has_backlog: bool) -> Self {
        Self {
            batch_limit: BATCH_EVENTS,
            in_doubt: if has_backlog { BATCH_EVENTS } else { 0 },
            successes: 0,
            backoff: DELIVERY_RETRY,
        }
    }

    /// Records the successful delivery of a batch with `events` events, and resets the backoff.
    pub(super) fn record_success(&mut self, events: usize) {
        self.in_doubt = self.in_doubt.saturating_sub(events);
        self.backoff = DELIVERY_RETRY;
        self.successes += u32::from(events >= self.batch_limit);
        if self.successes == SUCCESSES_TO_GROW {
            self.successes = 0;
            self.batch_limit = (self.batch_limit * 2).min(BATCH_EVENTS);
        }
    }

    /// Records the failed delivery of a batch with `events` events, and returns the delay before
    /// the next attempt. `random` adds jitter, so that the POP's agents do not retry in step.
    pub(super) fn record_failure(
        &mut self,
        events: usize,
        failure: &DeliveryFailure,
        random: u32,
    ) -> Duration {
        self.successes = 0;
        if failure.size != SizeFault::Unrelated {
            self.batch_limit = events.div_ceil(2);
        }
        let requested = failure.retry_after.unwrap_or_default();
        match failure.size {
            SizeFault::Certain if events > 1 => return requested,
            SizeFault::Certain => {}
            SizeFault::Possible | SizeFault::Unrelated => self.in_doubt = self.in_doubt.max(events),
        }
        let delay = self.backoff * (256 + random % 512) / 512;
        self.backoff = Backoff::new(DELIVERY_RETRY, DELIVERY_RETRY_MAX).after(self.backoff);
        delay.max(requested)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delivery_failure(size: SizeFault) -> DeliveryFailure {
        DeliveryFailure {
            size,
            ..String::new().into()
        }
    }

    #[test]
    fn a_batch_that_is_too_large_is_halved_at_once_and_the_limit_recovers() {
        let mut state = RetryState::new(false);
        let delay = state.record_failure(250, &delivery_failure(SizeFault::Certain), 0);
        assert_eq!((delay, state.batch_limit), (Duration::ZERO, 125));
        assert_eq!(state.in_doubt, 0);
        for _ in 0..3 * SUCCESSES_TO_GROW {
            state.record_success(1);
        }
        assert_eq!(state.batch_limit, 125);
        for _ in 0..3 * SUCCESSES_TO_GROW {
            state.record_success(state.batch_limit);
        }
        assert_eq!(state.batch_limit, BATCH_EVENTS);
    }

    #[test]
    fn both_halves_of_an_interrupted_batch_are_in_doubt() {
        let mut state = RetryState::new(false);
        assert!(
            state.record_failure(10, &delivery_failure(SizeFault::Possible), 0) > Duration::ZERO
        );
        state.record_failure(5, &delivery_failure(SizeFault::Unrelated), 0);
        assert_eq!((state.batch_limit, state.in_doubt), (5, 10));
        state.record_success(5);
        assert_eq!(state.in_doubt, 5);
    }

    #[test]
    fn retry_after_lengthens_the_backoff_but_never_shortens_it() {
        for (seconds, expected) in [(0, DELIVERY_RETRY), (9, Duration::from_secs(9))] {
            let refusal = DeliveryFailure {
                retry_after: Some(Duration::from_secs(seconds)),
                ..delivery_failure(SizeFault::Certain)
            };
            let delay = RetryState::new(false).record_failure(1, &refusal, 256);
            assert_eq!(delay, expected);
        }
    }
}
