//! Queues checks for later when one event affects more checks than one turn can reconcile.

use std::collections::VecDeque;

use watchfire_wire::Time;

use crate::ownership::checks::CheckIx;

/// A FIFO queue of checks without duplicates, so the number of checks bounds its length.
#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    queue: VecDeque<CheckIx>,
    queued: Vec<bool>,
    /// The time at which a check was last added.
    since: Time,
}

impl Backlog {
    /// Returns when the backlog must be processed: a past time if any check is queued, and
    /// `Time::NEVER` otherwise.
    pub(super) fn deadline(&self) -> Time {
        if self.queue.is_empty() {
            Time::NEVER
        } else {
            self.since
        }
    }

    pub(super) fn extend(&mut self, now: Time, checks: impl Iterator<Item = CheckIx>) {
        for ix in checks {
            let index = ix as usize;
            if self.queued.len() <= index {
                self.queued.resize(index + 1, false);
            }
            if !core::mem::replace(&mut self.queued[index], true) {
                self.queue.push_back(ix);
                self.since = now;
            }
        }
    }

    /// Removes and returns up to `most` checks, oldest first.
    pub(super) fn take_oldest(&mut self, most: usize) -> Vec<CheckIx> {
        let taken: Vec<CheckIx> = self.queue.drain(..most.min(self.queue.len())).collect();
        for &ix in &taken {
            self.queued[ix as usize] = false;
        }
        if self.queue.is_empty() {
            self.queue.shrink_to(most);
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backlog_is_fifo_without_duplicates() {
        let (mut backlog, now) = (Backlog::default(), Time::from_millis(7));
        backlog.extend(now, [5, 1, 5, 9].into_iter());
        assert_eq!(backlog.take_oldest(2), [5, 1]);
        backlog.extend(now, [5, 9].into_iter());
        assert_eq!(backlog.deadline(), now);
        assert_eq!(backlog.take_oldest(9), [9, 5]);
        assert_eq!(backlog.deadline(), Time::NEVER);
    }
}
