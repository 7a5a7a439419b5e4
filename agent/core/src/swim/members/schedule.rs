//! The common ping schedule, under which each member is pinged by exactly one other member in every
//! period of POP time.
//!
//! With random targets, one member in a hundred goes unpinged for nearly a second, regardless of
//! the POP's size, which delays the detection of a crash. The schedule needs agreement only on POP
//! time: the index of the current period determines an offset, and each member pings the member at
//! that offset in ID order. In a cycle of one period per other member, each member pings every
//! other member once. If views or clocks differ, some targets are effectively random.

use core::time::Duration;

use watchfire_wire::{NodeId, Time};

/// Divides POP time into protocol periods. The schedule is unavailable while POP time is unknown.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PingSchedule {
    /// The POP time at this node's monotonic zero, in milliseconds since the Unix epoch.
    zero_ms: Option<u64>,
}

impl PingSchedule {
    /// Records that the POP time at `now` is `pop_ms`, or is unknown if `pop_ms` is `None`.
    pub(crate) fn set_pop_time(&mut self, now: Time, pop_ms: Option<u64>) {
        self.zero_ms = pop_ms.map(|ms| ms.saturating_sub(now.as_millis()));
    }

    /// Returns the index of the period that contains `now`, or `None` if POP time is unknown.
    pub(crate) fn period_index(self, now: Time, period: Duration) -> Option<u64> {
        Some(self.pop_time_us(now)? / clamped_period_us(period))
    }

    /// Returns the start time of this node's next round, or `None` if POP time is unknown. Each
    /// node has its own phase within a period. The phase avoids the period's boundaries, because
    /// clocks differ slightly.
    pub(crate) fn next_round_start(self, now: Time, me: NodeId, period: Duration) -> Option<Time> {
        let (pop_us, period_us) = (self.pop_time_us(now)?, clamped_period_us(period));
        let phase_us = period_us / 10 + splitmix64_finalize(me.0) % (period_us * 8 / 10).max(1);
        let wait = period_us - pop_us % period_us + phase_us;
        // Keep the wait between 0.75 and 1.75 periods, so that a round never starts at once.
        let wait = if wait >= period_us * 7 / 4 {
            wait - period_us
        } else {
            wait
        };
        let wait = if wait < period_us * 3 / 4 {
            wait + period_us
        } else {
            wait
        };
        Some(now + Duration::from_micros(wait))
    }

    fn pop_time_us(self, now: Time) -> Option<u64> {
        Some(self.zero_ms?.saturating_mul(1_000).saturating_add(now.0))
    }
}

/// Returns the distance in ID order between each member and its ping target in the period
/// `period_index`. Each offset from 1 to `others` occurs once per cycle of `others` periods.
///
/// The offsets are shuffled. With a fixed stride, they could all be even for seconds, and
/// piggybacked rumors would then stay in one half of the POP.
pub(crate) fn target_offset(period_index: u64, others: usize) -> usize {
    let others = others.max(1) as u64;
    let bits = u64::BITS - others.leading_zeros();
    // Each step is a bijection on `bits`-bit numbers. A result that is out of range is permuted
    // again (cycle walking).
    let step = |offset: u64, key: u64| {
        let offset = offset.wrapping_mul(key | 1).wrapping_add(key >> 32) % (1 << bits);
        offset ^ (offset >> bits.div_ceil(2))
    };
    let keys =
        [1, 2, 3].map(|nth| splitmix64_finalize(splitmix64_finalize(period_index / others) ^ nth));
    let mut offset = period_index % others;
    loop {
        offset = keys.into_iter().fold(offset, step);
        if offset < others {
            return 1 + offset as usize;
        }
    }
}

/// Applies the SplitMix64 finalizer, which maps similar inputs to unrelated outputs.
const fn splitmix64_finalize(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

fn clamped_period_us(period: Duration) -> u64 {
    u64::try_from(period.as_micros())
        .unwrap_or(u64::MAX)
        .max(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_millis(200);

    #[test]
    fn each_offset_is_used_once_per_cycle() {
        for others in 1..=168 {
            for round in [0, 7, 8_983_067_350] {
                let first = round * others as u64;
                let mut seen: Vec<_> = (first..first + others as u64)
                    .map(|period_index| target_offset(period_index, others))
                    .collect();
                seen.sort_unstable();
                assert!(seen.into_iter().eq(1..=others), "{others} others");
            }
        }
    }

    /// A node starts exactly one round in each period, even if its timer fires late.
    #[test]
    fn a_node_starts_one_round_per_period() {
        for node in 0..50 {
            let mut schedule = PingSchedule::default();
            assert_eq!(
                schedule.next_round_start(Time::ZERO, NodeId(node), PERIOD),
                None
            );
            schedule.set_pop_time(Time::from_millis(5_000), Some(1_797_570_731_458 + node));
            let mut now = Time::from_millis(5_000);
            now = schedule
                .next_round_start(now, NodeId(node), PERIOD)
                .expect("POP time is set");
            for late_us in [0, 900, 20, 3_000, 0, 15_000, 0] {
                let before = schedule.period_index(now, PERIOD).expect("POP time is set");
                now += Duration::from_micros(late_us);
                now = schedule
                    .next_round_start(now, NodeId(node), PERIOD)
                    .expect("POP time is set");
                assert_eq!(schedule.period_index(now, PERIOD), Some(before + 1));
            }
        }
    }

    #[test]
    fn pings_do_not_stay_in_one_half_of_the_pop_for_long() {
        for others in [63, 167] {
            let offsets: Vec<usize> = (0..100_000)
                .map(|period_index| target_offset(period_index, others))
                .collect();
            let apart = offsets
                .windows(15)
                .filter(|three_s| three_s.iter().all(|offset| offset % 2 == 0));
            // Uniformly random offsets would give about three such windows.
            assert!(apart.count() <= 20, "{others}");
        }
    }
}
