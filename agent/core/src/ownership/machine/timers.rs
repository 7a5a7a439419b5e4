//! A binary heap with one deadline per check. Setting and firing a timer take O(log n).

use core::time::Duration;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

use watchfire_wire::Time;

use crate::compact;
use crate::ownership::checks::CheckIx;
use crate::prefetch::prefetch;

/// The minimum delay of a timer.
const MIN_DELAY: Duration = Duration::from_millis(1);

/// The deadlines of all checks. A heap entry that differs from its check's entry in `due` is stale
/// and is skipped. Stale entries are purged when they outnumber the checks several times.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    heap: BinaryHeap<Reverse<(Time, CheckIx)>>,
    due: Vec<Time>,
}

impl Timers {
    /// Replaces the deadline of `ix` with `at`, but no earlier than [`MIN_DELAY`] from `now`.
    /// Without that minimum, a deadline in the past would fire in an endless loop.
    pub(super) fn set_deadline(&mut self, now: Time, ix: CheckIx, at: Time) {
        let at = at.max(now + MIN_DELAY);
        let index = ix as usize;
        compact::extend_to_len(&mut self.due, index + 1, Time::NEVER);
        if self.due[index] == at {
            return;
        }
        self.due[index] = at;
        if at != Time::NEVER {
            self.heap.push(Reverse((at, ix)));
            if self.heap.len() > 64 + 4 * self.due.len() {
                let due = &self.due;
                self.heap
                    .retain(|&Reverse((at, ix))| due[ix as usize] == at);
            }
        }
    }

    /// Sets the deadline of `ix` to `at`, unless it has an earlier one.
    pub(super) fn advance_deadline(&mut self, now: Time, ix: CheckIx, at: Time) {
        if self.due.get(ix as usize).is_none_or(|&due| at < due) {
            self.set_deadline(now, ix, at);
        }
    }

    /// Loads the deadlines at `indices` into the CPU cache.
    pub(super) fn prefetch(&self, indices: &[CheckIx]) {
        prefetch(indices, |&ix| self.due.get(ix as usize).copied());
    }

    pub(super) fn cancel(&mut self, ix: CheckIx) {
        if let Some(due) = self.due.get_mut(ix as usize) {
            *due = Time::NEVER;
        }
    }

    /// Returns the earliest deadline. It may be stale, which costs one needless wake-up.
    pub(super) fn next_deadline(&self) -> Time {
        self.heap.peek().map_or(Time::NEVER, |&Reverse((at, _))| at)
    }

    /// Removes and returns one check whose deadline has passed.
    pub(super) fn pop_expired(&mut self, now: Time) -> Option<CheckIx> {
        while let Some(&Reverse((at, ix))) = self.heap.peek() {
            if at > now {
                return None;
            }
            self.heap.pop();
            // Every check has a deadline after a start, but few have one in the steady state.
            if self.heap.capacity() > 64 + 4 * self.heap.len() {
                self.heap.shrink_to(2 * self.heap.len());
            }
            if self.due[ix as usize] == at {
                self.due[ix as usize] = Time::NEVER;
                return Some(ix);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_in_the_past_does_not_fire_in_a_loop() {
        let mut timers = Timers::default();
        let mut now = Time::from_millis(10);
        timers.set_deadline(now, 3, Time::from_millis(2));
        assert_eq!(timers.pop_expired(now), None);
        now += MIN_DELAY;
        let mut firings = 0;
        while let Some(ix) = timers.pop_expired(now) {
            timers.set_deadline(now, ix, Time::from_millis(2));
            firings += 1;
        }
        assert_eq!(firings, 1);
        assert_eq!(timers.next_deadline(), now + MIN_DELAY);
    }

    #[test]
    fn a_new_deadline_replaces_the_previous_one() {
        let mut timers = Timers::default();
        let now = Time::ZERO;
        timers.set_deadline(now, 1, Time::from_millis(5));
        timers.set_deadline(now, 1, Time::from_millis(9));
        timers.set_deadline(now, 2, Time::from_millis(7));
        timers.cancel(2);
        assert_eq!(timers.pop_expired(Time::from_millis(8)), None);
        assert_eq!(timers.pop_expired(Time::from_millis(9)), Some(1));
        assert_eq!(timers.pop_expired(Time::from_millis(99)), None);
    }
}
