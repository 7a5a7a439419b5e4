//! Whether this node is late with its own work.
//!
//! A node that is late sees everything late: acks, refutations, its own probes.
//! What it would conclude from silence is then more likely its own doing, so it
//! suspects and takes over more slowly until it has been on time for a while.

use core::time::Duration;

use watchfire_wire::Time;

use crate::limits::{LATE, LATE_HOLD, LATE_LONG};

/// This node's own lateness.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoadMeter {
    late_until: Option<Time>,
    late_since: Time,
    /// When the first of that was due which came late since then.
    behind_since: Time,
    /// When health was last worsened for it.
    counted: Option<Time>,
    episodes: u64,
}

impl LoadMeter {
    /// Something of this node's own was late by so much: a timer, a turn, a
    /// datagram in the socket, a probe. True if that is to count against its
    /// health now, at most once in [`LATE_HOLD`].
    pub(super) fn note(&mut self, now: Time, by: Duration) -> bool {
        if by < LATE {
            return false;
        }
        if !self.is_late(now) {
            self.episodes += 1;
            self.late_since = now;
            self.behind_since = now;
        }
        self.behind_since = self.behind_since.min(now - by);
        self.late_until = Some(now + LATE_HOLD);
        let due = self
            .counted
            .is_none_or(|counted| now.since(counted) >= LATE_HOLD);
        if due {
            self.counted = Some(now);
        }
        due
    }

    /// It was late within the last [`LATE_HOLD`].
    pub(super) fn is_late(&self, now: Time) -> bool {
        self.late_until.is_some_and(|until| until > now)
    }

    /// Since when it has not kept up; now if it does.
    pub(super) fn behind_since(&self, now: Time) -> Time {
        if self.is_late(now) {
            self.behind_since
        } else {
            now
        }
    }

    /// Since when it knows that; now if it keeps up.
    pub(super) fn late_since(&self, now: Time) -> Time {
        if self.is_late(now) {
            self.late_since
        } else {
            now
        }
    }

    /// 0: on time; 1: late; 2: late for [`LATE_LONG`] or longer.
    pub(super) fn level(&self, now: Time) -> u32 {
        if !self.is_late(now) {
            0
        } else if now.since(self.late_since) < LATE_LONG {
            1
        } else {
            2
        }
    }

    /// How many times it began to be late.
    pub(super) const fn episodes(&self) -> u64 {
        self.episodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lateness_lasts_a_while_and_counts_once_in_it() {
        let mut load = LoadMeter::default();
        let at = Time::from_millis;
        assert!(!load.note(at(0), LATE - Duration::from_micros(1)));
        assert!(!load.is_late(at(0)));
        assert!(load.note(at(10), LATE));
        assert!(!load.note(at(20), LATE), "counted already");
        assert!(load.is_late(at(20) + LATE_HOLD - Duration::from_micros(1)));
        assert!(!load.is_late(at(20) + LATE_HOLD));
        assert!(load.note(at(20) + LATE_HOLD, LATE));
        assert_eq!(load.episodes(), 2);
    }

    #[test]
    fn after_a_stall_it_is_behind_for_long_and_late_from_now_on() {
        let (mut load, now) = (LoadMeter::default(), Time::from_millis(5_000));
        load.note(now, Duration::from_secs(3));
        assert_eq!(load.behind_since(now), Time::from_millis(2_000));
        assert_eq!(load.late_since(now), now);
    }
}
