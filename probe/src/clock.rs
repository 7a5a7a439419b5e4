//! The clocks, read here and nowhere below.

use std::io;
use std::sync::Once;

use nix::time::{ClockId, clock_gettime};
use watchfire_wire::Time;

/// `CLOCK_MONOTONIC`, whole microseconds: the time base of the whole agent.
#[must_use]
pub fn now() -> Time {
    Time(micros(ClockId::CLOCK_MONOTONIC))
}

/// The wall clock, microseconds since 1970.
pub(crate) fn wall_us() -> u64 {
    micros(ClockId::CLOCK_REALTIME)
}

/// CPU time that this thread has used, user and system, microseconds.
pub(crate) fn thread_cpu_us() -> u64 {
    micros(ClockId::CLOCK_THREAD_CPUTIME_ID)
}

/// Returns whether the kernel reports the wall clock as synchronised (NTP, PTP). If the query
/// fails, this logs the error once and returns `false`.
#[must_use]
pub fn is_synchronised() -> bool {
    static LOGGED: Once = Once::new();
    read_clock_sync().unwrap_or_else(|error| {
        LOGGED.call_once(|| {
            tracing::warn!(
                "failed to read the clock's status with adjtimex: {error}; treating the clock as \
                 not synchronised. Allow the call (systemd: remove ProtectClock=, and add adjtimex \
                 and clock_adjtime to SystemCallFilter=)"
            );
        });
        false
    })
}

/// Queries the kernel whether the wall clock is synchronised.
///
/// # Errors
///
/// A seccomp filter blocks `adjtimex`.
pub fn read_clock_sync() -> io::Result<bool> {
    // SAFETY: all fields of a timex are integers, so zeros are one.
    let mut timex: libc::timex = unsafe { core::mem::zeroed() };
    // SAFETY: with `modes` zero the call only fills the structure in, which is
    // ours and lives longer than the call.
    let state = unsafe { libc::adjtimex(&raw mut timex) };
    if state == -1 {
        return Err(io::Error::last_os_error());
    }
    Ok(state != libc::TIME_ERROR && timex.status & libc::STA_UNSYNC == 0)
}

fn micros(clock: ClockId) -> u64 {
    // These clocks exist on every Linux; the call has no other way to fail.
    clock_gettime(clock).map_or(0, |time| {
        time.tv_sec() as u64 * 1_000_000 + time.tv_nsec() as u64 / 1_000
    })
}
