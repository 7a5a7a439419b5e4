//! The one place where the agent reads clocks.

use nix::time::{ClockId, clock_gettime};
use watchfire_wire::Time;

/// Returns the time of `CLOCK_MONOTONIC`, which the protocol cores and the table's heartbeat use.
pub fn now() -> Time {
    Time::from_micros(now_ns() / 1_000)
}

/// Returns the time of `CLOCK_MONOTONIC` in nanoseconds, the unit of the table's API.
pub fn now_ns() -> u64 {
    read_clock_ns(ClockId::CLOCK_MONOTONIC)
}

/// Returns the CPU time that the calling thread has used. Unlike reading the other clocks, this
/// needs a system call.
pub(crate) fn thread_cpu_time() -> std::time::Duration {
    std::time::Duration::from_nanos(read_clock_ns(ClockId::CLOCK_THREAD_CPUTIME_ID))
}

/// Returns the wall-clock time in Unix milliseconds.
pub fn wall_ms() -> u64 {
    read_clock_ns(ClockId::CLOCK_REALTIME) / 1_000_000
}

/// Returns the time of `CLOCK_BOOTTIME` in milliseconds, which includes any suspension of the server.
pub(crate) fn boot_ms() -> u64 {
    read_clock_ns(ClockId::CLOCK_BOOTTIME) / 1_000_000
}

/// Returns the wall-clock time that corresponds to monotonic time zero, and whether the wall clock
/// is synchronized.
pub(crate) fn wall_clock_at_monotonic_zero() -> watchfire_core::overrides::Wall {
    watchfire_core::overrides::Wall {
        at_zero_ms: wall_ms_at_monotonic_zero(),
        synchronised: watchfire_probe::is_synchronised(),
    }
}

/// Returns the Unix time in milliseconds at which the monotonic clock was zero.
pub(crate) fn wall_ms_at_monotonic_zero() -> u64 {
    wall_ms().saturating_sub(now().as_millis())
}

/// Returns the wall-clock time as a duration since the Unix epoch.
pub(crate) fn since_unix_epoch() -> std::time::Duration {
    std::time::Duration::from_nanos(read_clock_ns(ClockId::CLOCK_REALTIME))
}

/// Formats the Unix time `ms` as RFC 3339 in UTC, to the second. Times after the year 9999 are
/// clamped, so no value from a member or a file can cause a panic.
pub fn format_rfc3339_seconds(ms: u64) -> String {
    humantime::format_rfc3339_seconds(to_clamped_system_time(ms)).to_string()
}

/// Formats the Unix time `ms` as RFC 3339 in UTC, to the millisecond. Times after the year 9999 are
/// clamped.
pub fn format_rfc3339_millis(ms: u64) -> String {
    humantime::format_rfc3339_millis(to_clamped_system_time(ms)).to_string()
}

fn to_clamped_system_time(ms: u64) -> std::time::SystemTime {
    /// The last millisecond of the year 9999, which is the latest time that RFC 3339 can represent.
    const LAST_MS: u64 = 253_402_300_799_999;
    std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms.min(LAST_MS))
}

fn read_clock_ns(clock: ClockId) -> u64 {
    let time = clock_gettime(clock).expect("Linux has this clock");
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    let nanoseconds = u64::try_from(time.tv_nsec()).unwrap_or(0);
    seconds * 1_000_000_000 + nanoseconds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_timestamp_can_be_formatted() {
        assert_eq!(format_rfc3339_seconds(1_000), "1970-01-01T00:00:01Z");
        for far in [253_402_300_799_999, 253_402_300_800_000, u64::MAX] {
            assert_eq!(format_rfc3339_seconds(far), "9999-12-31T23:59:59Z");
            assert_eq!(format_rfc3339_millis(far), "9999-12-31T23:59:59.999Z");
        }
    }
}
