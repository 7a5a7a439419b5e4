//! Detects when this node runs behind schedule.
//!
//! A node that is late processes acks, refutations and its own probe results late. A missing
//! message is then more likely caused by the node itself than by a peer. The node therefore
//! suspects members and takes over checks more slowly, until it has been on time for a while.
//!
//! If a whole POP is short of CPU time, every message is late, and repairs of supposed losses would
//! add to the load. A lasting delay therefore also [slows](LoadMeter::slowdown) all gossip down.

use core::time::Duration;

use watchfire_wire::Time;

use crate::limits::{LATE, LATE_HOLD, LATE_LONG, QUEUEING_TIME_MAX, SLOWDOWN_MAX};
use crate::ownership::Load;

/// The number of members for each step of the slowdown. The gossip of a smaller POP costs little.
const MEMBERS_PER_SLOWDOWN: usize = 16;

/// Tracks the episodes in which this node runs behind schedule.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoadMeter {
    late_until: Option<Time>,
    late_since: Time,
    /// The earliest scheduled time of any work that was delayed in the current episode.
    behind_since: Time,
    /// The longest delay in the current episode.
    longest_delay: Duration,
    /// The time at which a delay last counted against this node's local health.
    counted: Option<Time>,
    /// The number of times that this node has started to run behind schedule.
    pub(super) episodes: u64,
}

impl LoadMeter {
    /// Records that a timer, loop iteration, received datagram or probe was handled `delay` behind
    /// schedule. Returns `true` if the delay should count against local health, which happens at
    /// most once per [`LATE_HOLD`].
    pub(super) fn record_delay(&mut self, now: Time, delay: Duration) -> bool {
        if delay < LATE {
            return false;
        }
        if !self.is_behind_schedule(now) {
            self.episodes += 1;
            self.late_since = now;
            self.behind_since = now;
            self.longest_delay = delay;
        }
        self.longest_delay = self.longest_delay.max(delay);
        self.behind_since = self.behind_since.min(now - delay);
        self.late_until = Some(now + LATE_HOLD);
        let due = self
            .counted
            .is_none_or(|counted| now.saturating_duration_since(counted) >= LATE_HOLD);
        if due {
            self.counted = Some(now);
        }
        due
    }

    /// Returns whether a delay of at least [`LATE`] was recorded within the last [`LATE_HOLD`].
    pub(super) fn is_behind_schedule(&self, now: Time) -> bool {
        self.late_until.is_some_and(|until| until > now)
    }

    /// Returns the overload state at `now`, as ownership sees it.
    pub(super) fn load_at(&self, now: Time) -> Load {
        let late = self.is_behind_schedule(now);
        Load {
            late,
            behind_since: if late { self.behind_since } else { now },
            late_since: if late { self.late_since } else { now },
        }
    }

    /// Returns 0 if this node is on time, 1 if it is late, and 2 if it has been late for at least
    /// [`LATE_LONG`].
    pub(super) fn lateness_level(&self, now: Time) -> u32 {
        if !self.is_behind_schedule(now) {
            0
        } else if now.saturating_duration_since(self.late_since) < LATE_LONG {
            1
        } else {
            2
        }
    }

    /// Returns the factor by which this node lengthens the gaps between its batches, pings and repairs
    /// in a POP of `members`. It is 1 unless the node has been late for [`LATE_LONG`], and then grows
    /// with the delay.
    pub(super) fn slowdown(&self, now: Time, members: usize) -> u32 {
        if self.lateness_level(now) < 2 {
            return 1;
        }
        let limit = (members / MEMBERS_PER_SLOWDOWN).clamp(1, SLOWDOWN_MAX as usize) as u32;
        limit.min(1 + self.longest_delay.div_duration_f32(LATE) as u32)
    }

    /// Returns the time that a request and its reply may wait in sockets, or zero unless this node
    /// has been late for [`LATE_LONG`]. The estimate is this node's longest delay for the reply, and
    /// twice that for the request, because the peer's backlog is unknown.
    pub(super) fn queueing_time(&self, now: Time) -> Duration {
        if self.lateness_level(now) < 2 {
            return Duration::ZERO;
        }
        (self.longest_delay * 3).min(QUEUEING_TIME_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lateness_persists_and_counts_once_per_hold_period() {
        let mut load = LoadMeter::default();
        let at = Time::from_millis;
        assert!(!load.record_delay(at(0), LATE - Duration::from_micros(1)));
        assert!(!load.is_behind_schedule(at(0)));
        assert!(load.record_delay(at(10), LATE));
        assert!(
            !load.record_delay(at(20), LATE),
            "already counted in this hold period"
        );
        assert!(load.is_behind_schedule(at(20) + LATE_HOLD - Duration::from_micros(1)));
        assert!(!load.is_behind_schedule(at(20) + LATE_HOLD));
        assert!(load.record_delay(at(20) + LATE_HOLD, LATE));
        assert_eq!(load.episodes, 2);
    }

    #[test]
    fn the_slowdown_follows_the_delay_up_to_the_limit_for_the_size_of_the_pop() {
        for (delay_ms, members, expected) in
            [(60, 168, 2), (900, 168, 10), (900, 64, 4), (900, 16, 1)]
        {
            let (mut load, delay) = (LoadMeter::default(), Duration::from_millis(delay_ms));
            for now in (10..16).map(|step| Time::from_millis(500 * step)) {
                load.record_delay(now, delay);
                assert_eq!(load.slowdown(now, members), 1);
            }
            assert_eq!(load.slowdown(Time::from_millis(8_000), members), expected);
            assert_eq!(load.slowdown(Time::from_millis(8_500), members), 1);
        }
    }

    #[test]
    fn the_queueing_time_needs_a_lasting_delay_and_has_a_limit() {
        for (delay_s, expected_s) in [(2, 6), (100, 60)] {
            let mut load = LoadMeter::default();
            for now in (0..6).map(|step| Time::from_millis(200_000 + 500 * step)) {
                load.record_delay(now, Duration::from_secs(delay_s));
                assert_eq!(load.queueing_time(now), Duration::ZERO);
            }
            let seconds_at = |ms| load.queueing_time(Time::from_millis(ms)).as_secs();
            assert_eq!((seconds_at(203_000), seconds_at(203_500)), (expected_s, 0));
        }
    }

    #[test]
    fn stall_backdates_the_backlog_but_not_the_late_episode() {
        let (mut load, now) = (LoadMeter::default(), Time::from_millis(5_000));
        load.record_delay(now, Duration::from_secs(3));
        assert_eq!(load.load_at(now).behind_since, Time::from_millis(2_000));
        assert_eq!(load.load_at(now).late_since, now);
    }
}
