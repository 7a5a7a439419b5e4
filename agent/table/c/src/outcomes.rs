//! The C functions that count a server's tries, and report its failures with their severity.

use std::ffi::{c_int, c_void};

use nix::errno::Errno;
use watchfire_table::outcome_table::{OutcomeSlot, OutcomeTable};
use watchfire_table::{Finding, Reporter, Severity, TimedTry, Tries, TryState, monotonic_ns};

use super::bytes_from_raw;

/// Returns the element for the server `key` in a hash table of `count` elements.
///
/// # Safety
/// `slots` must point to `count` initialized elements, and `count` must be at least 1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_find_outcomes(
    slots: *const OutcomeSlot,
    count: usize,
    key: u64,
) -> *const OutcomeSlot {
    // SAFETY: The caller guarantees `count` elements.
    OutcomeTable(unsafe { std::slice::from_raw_parts(slots, count) }).find(key)
}

/// Records one successful try.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_record_success(slot: &OutcomeSlot) {
    slot.record_successes(1);
}

/// Records a batch of tries. Returns the finding to report, or 0.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_record_tries(
    slot: &OutcomeSlot,
    successes: u32,
    errors: u32,
    connect_failures: u32,
    now_ns: u64,
) -> c_int {
    slot.record(Tries::new(successes, errors, connect_failures), now_ns)
        .map_or(0, encode_finding)
}

/// Records the duration of a try, and returns the server's new state. `has_failed` is negative without an outcome.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_record_duration(
    slot: &OutcomeSlot,
    duration_ms: u32,
    timeout_ms: u32,
    has_failed: c_int,
    now_ns: u64,
) -> TryState {
    let ended = TimedTry {
        duration_ms,
        timeout_ms,
        has_failed: (has_failed >= 0).then_some(has_failed > 0),
    };
    slot.record_duration(ended, now_ns)
}

/// Returns the result of a server's recent tries.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_try_state(slot: &OutcomeSlot, now_ns: u64) -> TryState {
    slot.try_state(now_ns)
}

/// Makes a server that is due for a retest count as failing again.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_begin_retest(slot: &OutcomeSlot, now_ns: u64) {
    slot.begin_retest(now_ns);
}

fn encode_finding(finding: Finding) -> c_int {
    2 * finding.severity as c_int + c_int::from(finding.is_connect_failure)
}

fn decode_finding(code: c_int) -> Option<Finding> {
    let severities = Severity::ALL[1..].iter().copied();
    severities
        .flat_map(|it| [Finding::of_responses(it), Finding::of_connections(it)])
        .find(|finding| encode_finding(*finding) == code)
}

/// Reports the `finding` that [`watchfire_record_tries`] has returned for `slot`.
///
/// # Safety
/// The requirements of [`watchfire_report`](super::report::watchfire_report) apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_report_finding(
    reporter: Option<&Reporter>,
    slot: &OutcomeSlot,
    finding: c_int,
    name: *const c_void,
    name_bytes: usize,
) -> c_int {
    let Some(finding) = decode_finding(finding) else {
        return -(Errno::EINVAL as c_int);
    };
    let Some(reporter) = reporter else {
        return -(Errno::EBADF as c_int);
    };
    // SAFETY: The caller guarantees that these bytes are readable.
    let name = unsafe { bytes_from_raw(name, name_bytes) };
    let Err(error) = reporter.report_finding(name, finding) else {
        return 0;
    };
    slot.record_unsent(finding, monotonic_ns());
    -error.errno()
}
