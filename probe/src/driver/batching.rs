//! Decides how long a driver lets I/O events accumulate. Waking the thread costs about as much as
//! a probe, so the drivers handle several events per wake-up.

use core::time::Duration;

use watchfire_probe_core::engine::{Slot, SocketAction};
use watchfire_wire::Time;

use crate::limits::{BATCH_EVENTS_MAX, BATCH_WAIT};

/// The minimum number of I/O events per [`BATCH_WAIT`] at which sleeping before a poll reduces the
/// number of thread wake-ups.
const DENSE_EVENTS: u32 = 2;

/// The minimum number of outstanding responses at which that sleep is likely to collect several.
const OUTSTANDING_MIN: usize = 4;

/// Tracks the recent activity of one driver, to decide whether to batch its I/O events.
#[derive(Default)]
pub(super) struct Batching {
    /// The number of operations that were started in this loop iteration and wait for an origin.
    started: usize,
    /// The number of operations from earlier loop iterations that still wait for an origin.
    earlier: usize,
    /// Whether each slot holds an idle keep-alive connection.
    is_idle: Vec<bool>,
    idle: usize,
    reaped_at: Time,
    /// Whether the last batch was small although events are arriving at a high rate.
    is_dense: bool,
}

impl Batching {
    pub(super) fn new(slots: u32) -> Self {
        Self {
            is_idle: vec![false; slots as usize],
            ..Self::default()
        }
    }

    /// Updates the counts of outstanding operations from the `actions` of this loop iteration.
    pub(super) fn on_actions(&mut self, actions: &[SocketAction], slots_in_use: usize) {
        self.started = 0;
        let mut closing = 0;
        for &action in actions {
            match action {
                SocketAction::Open(slot) | SocketAction::Exchange(slot) => {
                    self.started += 1;
                    self.set_idle(slot, false);
                }
                SocketAction::Close { slot, .. } => {
                    closing += 1;
                    self.set_idle(slot, false);
                }
                SocketAction::Watch(slot) => self.set_idle(slot, true),
                SocketAction::Receive(_) | SocketAction::Cancel(_) => {}
            }
        }
        self.earlier = slots_in_use.saturating_sub(self.started + closing + self.idle);
    }

    fn set_idle(&mut self, slot: Slot, is_idle: bool) {
        let was_idle = core::mem::replace(&mut self.is_idle[slot as usize], is_idle);
        self.idle = self.idle + usize::from(is_idle) - usize::from(was_idle);
    }

    /// Records that the driver handled `events` events at `now`.
    pub(super) fn on_events_dispatched(&mut self, events: usize, now: Time) {
        let gap = now.saturating_duration_since(self.reaped_at);
        self.reaped_at = now;
        self.is_dense = (1..BATCH_EVENTS_MAX).contains(&events)
            && gap * DENSE_EVENTS <= BATCH_WAIT * events as u32;
    }

    /// Returns how long to sleep before polling for events, at most `timeout`, or `None` if the
    /// driver should poll immediately.
    ///
    /// The responses of distant or busy origins arrive one at a time. If several are outstanding, the thread
    /// collects them once per [`BATCH_WAIT`].
    pub(super) fn pause_before_poll(
        &self,
        now: impl FnOnce() -> Time,
        timeout: Duration,
    ) -> Option<Duration> {
        if !self.is_dense || self.earlier < OUTSTANDING_MIN {
            return None;
        }
        let pause = BATCH_WAIT.saturating_sub(now().saturating_duration_since(self.reaped_at));
        Some(pause.min(timeout)).filter(|pause| !pause.is_zero())
    }

    /// Returns the number of events to wait for, for up to [`BATCH_WAIT`]. Returns `None` if at
    /// most one operation was started or `timeout` is too short for batching.
    pub(super) fn batch_size(&self, timeout: Duration) -> Option<usize> {
        (self.started > 1 && timeout > BATCH_WAIT).then(|| self.started.min(BATCH_EVENTS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pause 100 µs after a batch of `events` that took `gap_us` to arrive.
    fn pause_after_batch(events: usize, gap_us: u64, in_use: usize, idle: u32) -> Option<Duration> {
        let mut batching = Batching::new(1_000);
        let watches: Vec<_> = (0..idle).map(SocketAction::Watch).collect();
        batching.on_events_dispatched(events, Time(gap_us));
        batching.on_actions(&watches, in_use);
        batching.pause_before_poll(|| Time(gap_us + 100), Duration::from_secs(1))
    }

    #[test]
    fn only_frequent_responses_of_several_probes_are_delayed() {
        assert_eq!(
            pause_after_batch(1, 60, 500, 0),
            Some(Duration::from_micros(400))
        );
        assert_eq!(pause_after_batch(1, 5_000, 500, 0), None, "rare events");
        assert_eq!(
            pause_after_batch(200, 600, 500, 0),
            None,
            "the batch is large already"
        );
        assert!(pause_after_batch(1, 60, 4, 0).is_some());
        assert_eq!(pause_after_batch(1, 60, 3, 0), None, "few probes");
        assert_eq!(
            pause_after_batch(1, 60, 500, 497),
            None,
            "idle keep-alive connections"
        );
    }
}
