//! Reads the system clocks. The sans-IO crates never read a clock, and receive the time from here.

use std::io;

use nix::time::{ClockId, clock_gettime};
use watchfire_wire::Time;

use crate::host::warn_once;

/// Returns the `CLOCK_MONOTONIC` time in whole microseconds. This clock is the time base of the
/// whole agent.
#[must_use]
pub fn now() -> Time {
    Time(read_clock_us(ClockId::CLOCK_MONOTONIC))
}

/// Returns the wall-clock time in microseconds since the Unix epoch.
pub(crate) fn wall_clock_us() -> u64 {
    read_clock_us(ClockId::CLOCK_REALTIME)
}

/// Returns the user and system CPU time of the calling thread, in microseconds.
pub(crate) fn thread_cpu_us() -> u64 {
    read_clock_us(ClockId::CLOCK_THREAD_CPUTIME_ID)
}

/// Returns whether the kernel reports the wall clock as synchronised (NTP, PTP). If the query
/// fails, this logs the error once and returns `false`.
#[must_use]
pub fn is_synchronised() -> bool {
    read_clock_sync().unwrap_or_else(|error| {
        warn_once!(
            "failed to read the clock's status with adjtimex: {error}; treating the clock as \
             not synchronised. Allow the call (systemd: remove ProtectClock=, and add adjtimex \
             and clock_adjtime to SystemCallFilter=)"
        );
        false
    })
}

/// Queries the kernel whether the wall clock is synchronised.
///
/// # Errors
///
/// Fails if a seccomp filter blocks `adjtimex`.
pub fn read_clock_sync() -> io::Result<bool> {
    // SAFETY: All fields of `timex` are integers, so the all-zero value is valid.
    let mut timex: libc::timex = unsafe { core::mem::zeroed() };
    // SAFETY: `timex` is a valid local that outlives the call. With `modes` set to zero, the call
    // only fills it in.
    let state = unsafe { libc::adjtimex(&raw mut timex) };
    if state == -1 {
        return Err(io::Error::last_os_error());
    }
    Ok(state != libc::TIME_ERROR && timex.status & libc::STA_UNSYNC == 0)
}

fn read_clock_us(clock: ClockId) -> u64 {
    // These clocks exist on every Linux kernel, and the call cannot fail for another reason.
    clock_gettime(clock).map_or(0, |time| {
        time.tv_sec() as u64 * 1_000_000 + time.tv_nsec() as u64 / 1_000
    })
}
