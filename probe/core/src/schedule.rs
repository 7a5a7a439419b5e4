//! Computes when a check is due.
//!
//! Each check has a phase on the wall clock, so it is due at the same instants, within 100 ms, on
//! every server and after every restart. The caller samples the wall clock once to build the
//! [`Schedule`]. All later times are monotonic, so a clock step has no effect.
//!
//! Waking a thread costs more than a probe. The schedule therefore [batches](Schedule::set_batching_rate)
//! starts by rounding phases down to a grid that is coarse enough for several probes to start
//! together.

use core::time::Duration;

use watchfire_wire::{CheckId, FirstProbe, Time};

use crate::check::CheckSpec;
use crate::health::Health;
use crate::limits::{BUSY_BATCH_SIZE, BUSY_GRID_US, GATHERED, GRIDS_US, SLEW_PARTS};

/// Computes the due times of checks. Each check has a phase, which is a fixed offset within its
/// interval on the wall clock. The wall clock is sampled once, and all later times are monotonic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The wall clock minus the monotonic clock, in microseconds, modulo 2^64.
    offset_us: u64,
    /// The granularity to which due times are rounded down so that probes start in batches, in
    /// microseconds. A value of 1 disables rounding.
    grid_us: u64,
    /// The offset of the instants to which due times are rounded, in microseconds. It keeps
    /// different servers from starting their batches of probes at the same instant.
    shift_us: u64,
}

/// The next due time of a check, and the number of due times that were skipped to reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NextDue {
    /// The time at which the next probe is due.
    pub due: Time,
    /// The number of due times that passed without a probe.
    pub skipped: u64,
}

/// Two due times of a check are at least its interval divided by this number apart. A check that
/// realigns with its regular schedule therefore waits between 1/8 and 9/8 of its interval.
const MIN_GAP_DIVISOR: u64 = 8;

/// Limits the rounding of due times for batching to the check's interval divided by this number.
/// The limit applies if the interval is not a multiple of any batching granularity.
const ROUNDING_DIVISOR: u64 = 16;
const _: () = assert!(ROUNDING_DIVISOR > MIN_GAP_DIVISOR);

impl Schedule {
    /// Creates a schedule from simultaneous readings of the monotonic clock (`now`) and the wall
    /// clock (`wall_us`, in microseconds since the Unix epoch).
    #[must_use]
    pub const fn new(now: Time, wall_us: u64) -> Self {
        Self {
            offset_us: wall_us.wrapping_sub(now.0),
            grid_us: 1,
            shift_us: 0,
        }
    }

    /// Returns a copy of this schedule in which the instants at which batches of probes start are
    /// offset by `shift_us` microseconds.
    #[must_use]
    pub const fn shifted(self, shift_us: u64) -> Self {
        Self { shift_us, ..self }
    }

    /// Selects the granularity to which due times are rounded, so that probes start in batches.
    /// `per_1000_s` is the thread's total number of probes per 1,000 seconds.
    ///
    /// A batch has about [`GATHERED`] probes. It has more on a busy thread, and fewer if the rate
    /// is too low for even the coarsest granularity. A change of granularity can shift a check's
    /// next due time.
    pub(crate) fn set_batching_rate(&mut self, per_1000_s: u64) {
        let time_of_us = |starts: u64| starts * 1_000_000_000 / per_1000_s.max(1);
        // After a sleep, the kernel's network code runs with cold caches, which can cost as much
        // as 25 probes.
        let together_us = time_of_us(GATHERED).max(time_of_us(BUSY_BATCH_SIZE).min(BUSY_GRID_US));
        let grid_us = (GRIDS_US.into_iter()).find(|&grid_us| grid_us <= together_us);
        self.grid_us = grid_us.unwrap_or(1);
    }

    /// Returns the offset of `check` within an interval of `step_us`, and the granularity to which
    /// each due time must still be rounded down. Both are in microseconds.
    fn phase_and_grid_us(&self, check: CheckId, step_us: u64) -> (u64, u64) {
        let phase = check.prefix() % step_us;
        let mut grids = (GRIDS_US.into_iter()).filter(|&grid_us| grid_us <= self.grid_us);
        // If the interval is not a multiple of the current grid, use the coarsest finer grid that
        // divides it.
        match grids
            .clone()
            .find(|&grid_us| step_us.is_multiple_of(grid_us))
        {
            Some(grid_us) => (phase - phase % grid_us + self.shift_us % grid_us, 1),
            // No grid divides the interval, so round each due time, which varies the interval
            // slightly.
            None => {
                let little = grids.find(|grid_us| grid_us * ROUNDING_DIVISOR <= step_us);
                (phase, little.unwrap_or(1))
            }
        }
    }

    /// Returns the first time at or after `from` that matches the phase of `check`, which is its
    /// fixed offset within `interval`.
    #[must_use]
    pub fn first(&self, check: CheckId, interval: Duration, from: Time) -> Time {
        let step = clamped_micros(interval);
        let (phase, grid_us) = self.phase_and_grid_us(check, step);
        let wall = from.0.wrapping_add(self.offset_us);
        // The time from the previous due time to `from`, or 0 if `from` is a due time.
        let past = (wall % step + step - phase) % step;
        let ahead = (step - past) % step;
        let shift = grid_us - self.shift_us % grid_us;
        let beyond_grid = |ahead: u64| wall.wrapping_add(ahead).wrapping_add(shift) % grid_us;
        let early = beyond_grid(ahead);
        let ahead = if early <= ahead {
            ahead - early
        } else {
            // Rounding would move this due time before `from`, so use the following one.
            ahead + step - beyond_grid(ahead + step)
        };
        Time(from.0.saturating_add(ahead))
    }

    /// Returns the time of the first probe of a check that starts at `now`, as `first` specifies.
    #[must_use]
    pub(crate) fn begin(
        &self,
        check: CheckId,
        interval: Duration,
        first: FirstProbe,
        now: Time,
    ) -> Time {
        match first {
            FirstProbe::At(first) => first.max(now),
            FirstProbe::Phase { ahead } => self.first(check, interval, now + ahead) - ahead,
            FirstProbe::AfterPhase(delay) => self.first(check, interval, now) + delay,
        }
    }

    /// Returns the first due time after both `due` and `now`, and counts the due times that it
    /// skips. If `align` is set, the result matches the check's phase (its fixed offset within the
    /// interval `step`). Otherwise, it is a multiple of `step` after `due`.
    #[must_use]
    pub(crate) fn next(
        &self,
        check: CheckId,
        due: Time,
        step: Duration,
        align: bool,
        now: Time,
    ) -> NextDue {
        let step_us = clamped_micros(step);
        let after = Time(due.0.saturating_add(1));
        let next = if align {
            let on_grid = self.first(check, step, after);
            // After a change of interval or an off-phase probe, the next aligned time may be too
            // close.
            if on_grid.0 - due.0 < step_us / MIN_GAP_DIVISOR {
                Time(on_grid.0.saturating_add(step_us))
            } else {
                on_grid
            }
        } else {
            Time(due.0.saturating_add(step_us))
        };
        NextDue::first_after(now, next, step_us)
    }

    /// Returns the next due time like [`next`](Self::next), but realigns the check with its regular
    /// schedule gradually. Each call corrects the due time by at most `step` divided by
    /// [`SLEW_PARTS`].
    pub(crate) fn next_due_slewed(
        &self,
        check: CheckId,
        due: Time,
        step: Duration,
        now: Time,
    ) -> NextDue {
        let (nominal, slew) = (due + step, step / SLEW_PARTS);
        let nearest = self.first(check, step, due + step / 2);
        NextDue::first_after(
            now,
            nearest.clamp(nominal - slew, nominal + slew),
            clamped_micros(step),
        )
    }

    /// Records that overload has delayed the whole schedule by the additional time `by`.
    pub(crate) fn add_clock_delay(&mut self, by: Duration) {
        let by_us = u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
        self.offset_us = self.offset_us.wrapping_add(by_us);
    }
}

impl NextDue {
    /// Returns the first time after `now` in the series that starts at `next`.
    fn first_after(now: Time, next: Time, step_us: u64) -> Self {
        let skipped = now.0.checked_sub(next.0).map_or(0, |us| us / step_us + 1);
        Self {
            due: Time(next.0.saturating_add(skipped.saturating_mul(step_us))),
            skipped,
        }
    }
}

/// Returns the probe interval for a check in the state `health`, and whether that is the base
/// interval. Only probes at the base interval are aligned to a fixed offset. If `hurry` is `false`,
/// the check's `fast_interval` is not used.
#[must_use]
pub(crate) fn current_interval(spec: &CheckSpec, health: &Health, hurry: bool) -> (Duration, bool) {
    let is_down = health.verdict() == watchfire_wire::Verdict::Down;
    let other = if health.in_doubt() {
        spec.fast_interval.filter(|_| hurry)
    } else {
        spec.down_interval.filter(|_| is_down)
    };
    other.map_or((spec.interval, true), |step| (step, false))
}

/// Converts `duration` to microseconds, clamped to at least 1 and to a range that cannot overflow.
fn clamped_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros())
        .unwrap_or(u64::MAX / 4)
        .clamp(1, u64::MAX / 4)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn check_id(n: u64) -> CheckId {
        CheckId::from_canonical_bytes(&n.to_le_bytes())
    }

    #[test]
    fn servers_with_different_uptimes_agree_on_the_instant() {
        let wall = 1_700_000_000_123_456;
        let here = Schedule::new(Time(5), wall);
        let there = Schedule::new(Time(9_999_999_999), wall);
        let first_here = here.first(check_id(1), SECOND, Time(5));
        let first_there = there.first(check_id(1), SECOND, Time(9_999_999_999));
        assert_eq!(first_here.0 - 5, first_there.0 - 9_999_999_999);
    }

    #[test]
    fn checks_spread_over_the_interval() {
        let schedule = Schedule::new(Time(0), 1_700_000_000_000_000);
        let mut buckets = [0_u32; 10];
        for n in 0..10_000 {
            let due = schedule.first(check_id(n), SECOND, Time(0));
            buckets[usize::try_from(due.0 / 100_000).unwrap()] += 1;
        }
        for count in buckets {
            assert!((850..1_150).contains(&count), "{buckets:?}");
        }
    }

    #[test]
    fn missed_due_times_are_skipped_and_counted() {
        let schedule = Schedule::new(Time(0), 0);
        let due = schedule.first(check_id(1), SECOND, Time(0));
        let on_time = schedule.next(check_id(1), due, SECOND, true, due + SECOND / 2);
        assert_eq!((on_time.due, on_time.skipped), (due + SECOND, 0));
        let stalled = schedule.next(
            check_id(1),
            due,
            SECOND,
            true,
            due + SECOND * 3 + SECOND / 2,
        );
        assert_eq!((stalled.due, stalled.skipped), (due + SECOND * 4, 3));
    }

    #[test]
    fn coming_back_from_a_fast_step_rejoins_the_grid() {
        let schedule = Schedule::new(Time(0), 0);
        let fast = SECOND / 5;
        let base = schedule.first(check_id(1), SECOND, Time(0));
        let fast_due = schedule.next(check_id(1), base, fast, false, base).due;
        assert_eq!(fast_due, base + fast);
        let back = schedule
            .next(check_id(1), fast_due, SECOND, true, fast_due)
            .due;
        assert_eq!(back, base + SECOND);
        // If the aligned time is too close to the previous probe, the following one is used.
        let late_due = base + SECOND - fast / 2;
        let back = schedule
            .next(check_id(1), late_due, SECOND, true, late_due)
            .due;
        assert_eq!(back, base + SECOND * 2);
    }

    #[test]
    fn the_batching_grid_follows_the_probe_rate() {
        let mut schedule = Schedule::new(Time(0), 0).shifted(777_777);
        let instants = |schedule: &Schedule, checks: u64, interval| {
            let due = |n| schedule.first(check_id(n), interval, Time(0));
            (0..checks)
                .map(due)
                .collect::<std::collections::BTreeSet<_>>()
        };
        // At 120 probes per second, the starts fall on ten instants per second.
        for (checks, seconds) in [(120, 1), (600, 5)] {
            schedule.set_batching_rate(120_000);
            let seen = instants(&schedule, checks, SECOND * seconds);
            assert_eq!(seen.len() as u32, 10 * seconds);
            assert!(seen.iter().all(|due| due.0 % 100_000 == 77_777));
        }
        let odd = instants(&schedule, 30, SECOND / 4);
        assert!(odd.len() <= 5 && odd.iter().all(|due| due.0 % 50_000 == 27_777));
        // An interval that no grid divides is rounded by at most a sixteenth of its length.
        let none = Duration::from_micros(1_000_003);
        let odd = instants(&schedule, 300, none);
        assert!(odd.len() <= 21 && odd.iter().all(|due| due.0 % 50_000 == 27_777));
        // A busy thread uses the coarsest grid that keeps its batches within the limit.
        for (per_s, wake_ups) in [(1_600, 50), (15_000, 100), (50_000, 200)] {
            schedule.set_batching_rate(per_s * 1_000);
            assert_eq!(instants(&schedule, per_s, SECOND).len(), wake_ups);
        }
        schedule.set_batching_rate(200_000_000);
        assert!(instants(&schedule, 1_600, SECOND).len() > 1_500);
        // At very low rates, the coarsest grid limits how far a start is moved.
        schedule.set_batching_rate(1);
        assert_eq!(schedule.grid_us, GRIDS_US[0]);
    }

    proptest! {
        #[test]
        fn batching_shifts_by_less_than_the_grid_and_skips_nothing(
            n in any::<u64>(),
            shift in any::<u64>(),
            from in 0_u64..1 << 50,
            interval_us in 10_000_u64..3_600_000_000,
            per_1000_s in 0_u64..100_000_000,
        ) {
            let plain = Schedule::new(Time(0), 77);
            let mut gathered = plain.shifted(shift);
            gathered.set_batching_rate(per_1000_s);
            let interval = Duration::from_micros(interval_us);
            let due = gathered.first(check_id(n), interval, Time(from));
            prop_assert!(due.0 >= from && due.0 - from < interval_us);
            let own = plain.first(check_id(n), interval, Time(from));
            let apart = due.0.abs_diff(own.0);
            prop_assert!(apart.min(interval_us - apart) < GRIDS_US[0]);
            let next = gathered.first(check_id(n), interval, Time(due.0 + 1));
            let apart = (next.0 - due.0).abs_diff(interval_us);
            let on_a_grid = GRIDS_US.iter().any(|&grid_us| {
                grid_us <= gathered.grid_us && interval_us.is_multiple_of(grid_us)
            });
            prop_assert!(apart == 0 || !on_a_grid && apart < interval_us / ROUNDING_DIVISOR + 1);
            // The rounding errors do not accumulate.
            let many = |due: Time, _| gathered.next(check_id(n), due, interval, true, due).due;
            let last = (0..50).fold(due, many);
            prop_assert!((last.0 - due.0).abs_diff(50 * interval_us) <= interval_us / ROUNDING_DIVISOR);
        }

        #[test]
        fn the_first_due_time_is_on_the_grid_and_within_one_interval(
            n in any::<u64>(),
            wall in 0_u64..1 << 52,
            boot in 0_u64..1 << 50,
            ahead in 0_u64..1 << 40,
            interval_us in 10_000_u64..3_600_000_000,
        ) {
            let schedule = Schedule::new(Time(boot), wall);
            let interval = Duration::from_micros(interval_us);
            let from = Time(boot + ahead);
            let due = schedule.first(check_id(n), interval, from);
            prop_assert!(due >= from && due.0 - from.0 < interval_us);
            let due_wall = wall + ahead + (due.0 - from.0);
            prop_assert_eq!(due_wall % interval_us, check_id(n).prefix() % interval_us);
        }

        #[test]
        fn the_next_due_time_is_in_the_future_and_not_too_close(
            n in any::<u64>(),
            due in 0_u64..1 << 40,
            late in 0_u64..1 << 34,
            interval_us in 10_000_u64..3_600_000_000,
            align in any::<bool>(),
        ) {
            let schedule = Schedule::new(Time(0), 77);
            let interval = Duration::from_micros(interval_us);
            let now = Time(due + late);
            let next = schedule.next(check_id(n), Time(due), interval, align, now);
            prop_assert!(next.due > now);
            prop_assert!(next.due.0 - due >= interval_us / MIN_GAP_DIVISOR);
        }
    }
}
