//! Simulates a host's clocks. The monotonic clock can drift and jump forward, and the wall clock
//! can have an arbitrary offset.

use watchfire_wire::Time;

/// One second in microseconds, which are the unit of virtual time.
pub(crate) const SECOND_US: u64 = 1_000_000;

/// The denominator of a rate in parts per million.
const MILLION: i128 = 1_000_000;

/// The monotonic clock and the wall clock of one host, as functions of virtual time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// The monotonic time at the start of the simulation, including all jumps.
    local_us: u64,
    rate_ppm: i32,
    wall_offset_ms: i64,
}

impl Clock {
    /// Creates a clock that reads `local_us` at virtual time zero and drifts by `rate_ppm`.
    #[must_use]
    pub(crate) const fn new(local_us: u64, rate_ppm: i32) -> Self {
        Self {
            local_us,
            rate_ppm,
            wall_offset_ms: 0,
        }
    }

    /// Returns the reading of the monotonic clock at the virtual time `now_us`.
    #[must_use]
    pub(crate) fn monotonic_time(&self, now_us: u64) -> Time {
        let passed = i128::from(now_us);
        let run = passed * (MILLION + i128::from(self.rate_ppm)) / MILLION;
        Time(self.local_us + u64::try_from(run).expect("clocks run forward"))
    }

    /// Returns the earliest virtual time at which the monotonic clock reads at least
    /// `local`, or `u64::MAX` if `local` is [`Time::NEVER`].
    #[must_use]
    pub(crate) fn virtual_time_us(&self, local: Time) -> u64 {
        if local == Time::NEVER {
            return u64::MAX;
        }
        let ahead = i128::from(local.0.saturating_sub(self.local_us));
        let rate = MILLION + i128::from(self.rate_ppm);
        let wait = (ahead * MILLION + rate - 1) / rate;
        u64::try_from(wait).unwrap_or(u64::MAX)
    }

    /// Returns the wall-clock time at which the monotonic clock was zero, in Unix milliseconds, as
    /// a process would calculate it at `now_us`.
    #[must_use]
    pub(crate) fn wall_at_zero_ms(&self, now_us: u64) -> u64 {
        let wall_ms = WALL_START_MS + (now_us / 1_000) as i64 + self.wall_offset_ms;
        u64::try_from(wall_ms - self.monotonic_time(now_us).as_millis() as i64).unwrap_or(0)
    }

    /// Advances the monotonic clock by `by_us`.
    pub(crate) fn jump_forward(&mut self, by_us: u64) {
        self.local_us += by_us;
    }

    /// Sets the error of the wall clock. An agent reads the wall clock when it starts.
    pub(crate) fn set_wall_offset_ms(&mut self, offset_ms: i64) {
        self.wall_offset_ms = offset_ms;
    }
}

/// The wall-clock time at the start of a simulation, in Unix milliseconds. The value lies in 2027
/// and is a multiple of every common check interval.
pub(crate) const WALL_START_MS: i64 = 1_800_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_time_is_the_earliest_at_which_the_clock_reaches_a_reading() {
        for rate_ppm in [-50_000, -100, 0, 100, 50_000] {
            let mut clock = Clock::new(77_000_123, rate_ppm);
            clock.jump_forward(333);
            for local in (78_100_000..79_000_000).step_by(33_331).map(Time) {
                let at_us = clock.virtual_time_us(local);
                assert!(clock.monotonic_time(at_us) >= local);
                assert!(clock.monotonic_time(at_us - 1) < local);
            }
        }
        assert_eq!(Clock::new(0, 0).virtual_time_us(Time::NEVER), u64::MAX);
    }

    #[test]
    fn wall_clock_offset_shifts_the_wall_time_at_zero() {
        let mut clock = Clock::new(5_000_000, 0);
        let honest = clock.wall_at_zero_ms(2_000_000);
        assert_eq!(honest, WALL_START_MS as u64 - 5_000);
        clock.set_wall_offset_ms(-3_600_000);
        assert_eq!(clock.wall_at_zero_ms(2_000_000), honest - 3_600_000);
    }
}
