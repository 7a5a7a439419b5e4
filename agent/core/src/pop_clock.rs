//! Estimates POP time, which lets an override expire on all members at once even if one server's
//! clock is wrong.
//!
//! POP time is this node's monotonic clock plus the median offset of the members' wall clocks,
//! which acks carry. A median of fewer than three clocks cannot identify a wrong one, so a node
//! with too few clocks keeps its previous estimate. A node that has never had three clocks uses the
//! available ones, once it has the clock of every live member or after one minute.

use core::time::Duration;

use watchfire_wire::{NodeId, Time};

use crate::node_map::NodeMap;

/// The minimum number of clocks whose median tolerates one wrong clock.
pub const MIN_CLOCKS: usize = 3;

/// The time after startup at which a node accepts an estimate from too few clocks.
const CLOCK_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A wall clock, expressed as an offset from this node's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wall {
    /// The wall-clock time at which this node's monotonic clock was zero, in milliseconds since
    /// 1970.
    pub at_zero_ms: u64,
    /// Whether the kernel reports the clock as synchronised, for example by NTP.
    pub synchronised: bool,
}

/// One node's estimate of POP time, which is the median of the members' wall clocks.
#[derive(Clone, Debug)]
pub struct PopClock {
    own: Wall,
    /// The latest reading of each member's wall clock, and the time at which it was received.
    peer_clocks: NodeMap<(Wall, Time)>,
    started: Time,
    /// The POP time at which this node's monotonic clock was zero, or `None` until it is known.
    at_zero_ms: Option<u64>,
    /// The number of clocks from which `at_zero_ms` was computed.
    clocks: usize,
}

impl PopClock {
    /// Creates the clock of a node that starts at `now` with the wall clock `own`. POP time is
    /// initially unknown.
    #[must_use]
    pub(crate) fn new(own: Wall, now: Time) -> Self {
        Self {
            own,
            peer_clocks: NodeMap::default(),
            started: now,
            at_zero_ms: None,
            clocks: 0,
        }
    }

    /// Records a new reading of this node's own wall clock, and updates POP time.
    pub(crate) fn set_own_wall_clock(&mut self, own: Wall) {
        self.own = own;
        self.recompute_median(false);
    }

    /// Records that the wall clock of the member `from` shows `wall_ms` at `now`, and updates POP
    /// time.
    pub(crate) fn record_peer_clock(
        &mut self,
        now: Time,
        from: NodeId,
        wall_ms: u64,
        synchronised: bool,
    ) {
        let wall = Wall {
            at_zero_ms: wall_ms.saturating_sub(now.as_millis()),
            synchronised,
        };
        let before = self.peer_clocks.insert(from, (wall, now));
        if before.is_none_or(|(before, _)| before != wall) {
            self.recompute_median(false);
        }
    }

    /// Discards the clocks of the members for which `living` returns `false`, and updates POP time.
    pub(crate) fn retain_live_members(&mut self, living: impl Fn(NodeId) -> bool) {
        self.peer_clocks.retain(living);
        self.recompute_median(false);
    }

    /// If POP time is still unknown, computes it from the available clocks once every live member's
    /// clock is known or one minute has passed. `others` is the number of other live members, or
    /// `None` while this node is still joining.
    pub(crate) fn fall_back_to_available_clocks(&mut self, now: Time, others: Option<usize>) {
        if self.at_zero_ms.is_some() {
            return;
        }
        let waited = now.saturating_duration_since(self.started) >= CLOCK_WAIT_TIMEOUT;
        let all = others.is_some_and(|others| self.peer_clocks.len() >= others);
        if waited || all {
            self.recompute_median(true);
        }
    }

    /// Returns POP time at `now` in milliseconds since 1970, or `None` if it is not known yet.
    #[must_use]
    pub fn now_ms(&self, now: Time) -> Option<u64> {
        self.at_zero_ms
            .map(|zero| zero.saturating_add(now.as_millis()))
    }

    /// Returns POP time in milliseconds since 1970, or this node's wall-clock time if POP time is
    /// not known yet.
    #[must_use]
    pub fn now_or_local_ms(&self, now: Time) -> u64 {
        let own = self.own.at_zero_ms.saturating_add(now.as_millis());
        self.now_ms(now).unwrap_or(own)
    }

    /// Returns POP time in milliseconds since 1970. If it is not known yet, returns this node's
    /// wall-clock time if that clock is synchronised, and `None` otherwise.
    #[must_use]
    pub(crate) fn trusted_now_ms(&self, now: Time) -> Option<u64> {
        let own = self.own.synchronised.then(|| self.now_or_local_ms(now));
        self.now_ms(now).or(own)
    }

    /// Converts the POP time `pop_ms` to this node's monotonic time. Returns [`Time::NEVER`] if POP
    /// time is not known yet.
    #[must_use]
    pub(crate) fn to_monotonic_time(&self, pop_ms: u64) -> Time {
        self.at_zero_ms.map_or(Time::NEVER, |zero| {
            Time::from_millis(pop_ms.saturating_sub(zero))
        })
    }

    /// Returns the time at which this node stops waiting for more clocks, or [`Time::NEVER`] if POP
    /// time is already known.
    #[must_use]
    pub(crate) fn fallback_deadline(&self) -> Time {
        match self.at_zero_ms {
            Some(_) => Time::NEVER,
            None => self.started + CLOCK_WAIT_TIMEOUT,
        }
    }

    /// Returns the number of clocks from which POP time was computed, or 0 if it is not known yet.
    #[must_use]
    pub const fn source_clock_count(&self) -> usize {
        self.clocks
    }

    /// Returns how far this node's wall clock is ahead of POP time, in milliseconds. The result is
    /// negative if the clock is behind.
    #[must_use]
    pub fn own_clock_offset_ms(&self) -> i64 {
        let zero = self.at_zero_ms.unwrap_or(self.own.at_zero_ms);
        i64::try_from(i128::from(self.own.at_zero_ms) - i128::from(zero)).unwrap_or(i64::MAX)
    }

    /// Returns how far the wall clock of `node` is ahead of POP time in milliseconds, and when that
    /// reading was received. Returns `None` if there is no reading.
    #[must_use]
    pub fn peer_clock_offset_ms(&self, node: NodeId) -> Option<(i64, Time)> {
        let (wall, at) = self.peer_clocks.get(node)?;
        let zero = self.at_zero_ms.unwrap_or(self.own.at_zero_ms);
        let off = i128::from(wall.at_zero_ms) - i128::from(zero);
        Some((i64::try_from(off).unwrap_or(i64::MAX), *at))
    }

    /// Recomputes POP time as the median of the known clocks. If `allows_too_few` is set, fewer
    /// than [`MIN_CLOCKS`] clocks suffice for a first estimate.
    fn recompute_median(&mut self, allows_too_few: bool) {
        let peer_clocks = || self.peer_clocks.values().map(|(wall, _)| wall);
        let all = || peer_clocks().chain([&self.own]);
        let enough_synchronised = all().filter(|wall| wall.synchronised).count() >= MIN_CLOCKS;
        let counted = all().filter(|wall| wall.synchronised || !enough_synchronised);
        let mut zeros = Vec::with_capacity(self.peer_clocks.len() + 1);
        zeros.extend(counted.map(|wall| wall.at_zero_ms));
        let known_by_few = self.at_zero_ms.is_some() && self.clocks < MIN_CLOCKS;
        if zeros.len() < MIN_CLOCKS && !allows_too_few && !known_by_few {
            return;
        }
        // Never replace an estimate from enough clocks with one from too few.
        if zeros.len() < MIN_CLOCKS && self.clocks >= MIN_CLOCKS {
            return;
        }
        zeros.sort_unstable();
        let (low, high) = (zeros[(zeros.len() - 1) / 2], zeros[zeros.len() / 2]);
        self.at_zero_ms = Some(low + (high - low) / 2);
        self.clocks = zeros.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(5_000);
    const HOUR_MS: u64 = 3_600_000;
    const RIGHT: u64 = 100 * HOUR_MS;

    fn test_clock(own_ms: u64, synchronised: bool) -> PopClock {
        let own = Wall {
            at_zero_ms: own_ms - NOW.as_millis(),
            synchronised,
        };
        PopClock::new(own, NOW)
    }

    #[test]
    fn one_wrong_clock_does_not_shift_pop_time() {
        for own in [RIGHT, RIGHT + HOUR_MS, RIGHT - HOUR_MS] {
            let mut clock = test_clock(own, true);
            assert_eq!(clock.now_ms(NOW), None);
            clock.record_peer_clock(NOW, NodeId(1), RIGHT + 10, true);
            assert_eq!(clock.now_ms(NOW), None, "two clocks are too few");
            clock.record_peer_clock(NOW, NodeId(2), RIGHT, true);
            let now = clock.now_ms(NOW).unwrap();
            assert!(now.abs_diff(RIGHT) <= 10, "{now}");
            assert_eq!(clock.source_clock_count(), 3);
            assert_eq!(clock.to_monotonic_time(now + 7), Time::from_millis(5_007));
        }
    }

    #[test]
    fn unsynchronised_clocks_are_ignored_if_three_are_synchronised() {
        let mut clock = test_clock(RIGHT, true);
        for node in 1..=4 {
            clock.record_peer_clock(NOW, NodeId(node), RIGHT + HOUR_MS, false);
        }
        assert_eq!(
            clock.now_ms(NOW),
            Some(RIGHT + HOUR_MS),
            "only one clock is synchronised"
        );
        clock.record_peer_clock(NOW, NodeId(5), RIGHT, true);
        clock.record_peer_clock(NOW, NodeId(6), RIGHT, true);
        assert_eq!(clock.now_ms(NOW), Some(RIGHT));
    }

    #[test]
    fn too_few_clocks_are_used_only_after_waiting() {
        let mut alone = test_clock(RIGHT, true);
        alone.fall_back_to_available_clocks(NOW, None);
        assert_eq!(alone.now_ms(NOW), None);
        alone.fall_back_to_available_clocks(NOW, Some(0));
        assert_eq!(
            (alone.now_ms(NOW), alone.source_clock_count()),
            (Some(RIGHT), 1)
        );

        let mut two = test_clock(RIGHT, true);
        two.fall_back_to_available_clocks(NOW, Some(1));
        assert_eq!(two.now_ms(NOW), None, "the peer's clock is unknown");
        two.record_peer_clock(NOW, NodeId(1), RIGHT + HOUR_MS, true);
        two.fall_back_to_available_clocks(NOW, Some(1));
        assert_eq!(
            two.now_ms(NOW),
            Some(RIGHT + HOUR_MS / 2),
            "the mean of two clocks"
        );

        let mut cut = test_clock(RIGHT, true);
        assert_eq!(cut.fallback_deadline(), NOW + CLOCK_WAIT_TIMEOUT);
        cut.fall_back_to_available_clocks(NOW + CLOCK_WAIT_TIMEOUT, Some(9));
        assert_eq!(cut.now_ms(NOW), Some(RIGHT));
    }

    #[test]
    fn node_keeps_its_estimate_after_losing_all_peers() {
        let mut clock = test_clock(RIGHT + HOUR_MS, true);
        clock.record_peer_clock(NOW, NodeId(1), RIGHT, true);
        clock.record_peer_clock(NOW, NodeId(2), RIGHT, true);
        clock.retain_live_members(|_| false);
        clock.fall_back_to_available_clocks(NOW + CLOCK_WAIT_TIMEOUT, Some(0));
        assert_eq!(clock.now_ms(NOW), Some(RIGHT));
        assert_eq!(clock.own_clock_offset_ms(), HOUR_MS as i64);
    }
}
