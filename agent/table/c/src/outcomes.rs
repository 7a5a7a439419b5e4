//! The C functions that count a server's tries, and report its failures with their severity.

use std::ffi::{c_int, c_void};

use nix::errno::Errno;
use watchfire_table::outcome_table::{OutcomeSlot, OutcomeTable};
use watchfire_table::{Finding, Reporter, Severity, Tries, monotonic_ns};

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

fn encode_finding(finding: Finding) -> c_int {
    2 * finding.severity as c_int + c_int::from(finding.is_connect_failure)
}

fn decode_finding(code: c_int) -> Option<Finding> {
    let kinds = |severity: &Severity| {
        [
            Finding::of_responses(*severity),
            Finding::of_connections(*severity),
        ]
    };
    Severity::ALL[1..]
        .iter()
        .flat_map(kinds)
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
