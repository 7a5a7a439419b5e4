//! The one place where the agent reads clocks.

use nix::time::{ClockId, clock_gettime};
use watchfire_wire::Time;

/// `CLOCK_MONOTONIC`: what the cores and the table's heartbeat count in.
pub(crate) fn now() -> Time {
    Time::from_micros(now_ns() / 1_000)
}

/// `CLOCK_MONOTONIC` in nanoseconds, as the table wants it.
pub(crate) fn now_ns() -> u64 {
    read_ns(ClockId::CLOCK_MONOTONIC)
}

/// CPU time of the calling thread since its start. Unlike the others this is a system call.
pub(crate) fn thread_cpu() -> std::time::Duration {
    std::time::Duration::from_nanos(read_ns(ClockId::CLOCK_THREAD_CPUTIME_ID))
}

/// The wall clock, milliseconds since 1970.
pub(crate) fn wall_ms() -> u64 {
    read_ns(ClockId::CLOCK_REALTIME) / 1_000_000
}

/// What this server's wall clock shows at the monotonic clock's zero, and whether
/// something keeps it right.
pub(crate) fn wall_at_zero() -> watchfire_core::overrides::Wall {
    watchfire_core::overrides::Wall {
        at_zero_ms: wall_ms().saturating_sub(now().as_millis()),
        synchronised: watchfire_probe::is_synchronised(),
    }
}

/// The wall clock, since 1970.
pub(crate) fn wall() -> std::time::Duration {
    std::time::Duration::from_nanos(read_ns(ClockId::CLOCK_REALTIME))
}

/// A wall-clock time for people, UTC, to the second. Whatever a member or a file says of a
/// time, this ends well: later than the year 9999 is its end.
pub(crate) fn seconds_in_words(ms: u64) -> String {
    humantime::format_rfc3339_seconds(written(ms)).to_string()
}

/// The same to the millisecond.
pub(crate) fn millis_in_words(ms: u64) -> String {
    humantime::format_rfc3339_millis(written(ms)).to_string()
}

fn written(ms: u64) -> std::time::SystemTime {
    /// The last millisecond of the year 9999; no year after it can be written down.
    const LAST_MS: u64 = 253_402_300_799_999;
    std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms.min(LAST_MS))
}

fn read_ns(clock: ClockId) -> u64 {
    let time = clock_gettime(clock).expect("Linux has this clock");
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    let nanoseconds = u64::try_from(time.tv_nsec()).unwrap_or(0);
    seconds * 1_000_000_000 + nanoseconds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_time_can_be_written_down() {
        assert_eq!(seconds_in_words(1_000), "1970-01-01T00:00:01Z");
        for far in [253_402_300_799_999, 253_402_300_800_000, u64::MAX] {
            assert_eq!(seconds_in_words(far), "9999-12-31T23:59:59Z");
            assert_eq!(millis_in_words(far), "9999-12-31T23:59:59.999Z");
        }
    }
}
