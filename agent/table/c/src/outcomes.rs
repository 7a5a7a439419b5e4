//! The C functions that count a server's tries, and report its failures with their severity.

use std::ffi::{c_int, c_void};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use nix::errno::Errno;
use watchfire_table::{Finding, Outcomes, Reporter, Severity, Tries, monotonic_ns};

use super::bytes_from_raw;

/// The number of consecutive elements in which [`watchfire_find_outcomes`] searches for a key.
const SEARCHED_SLOTS: usize = 16;

/// The layout of `watchfire_outcomes`.
#[derive(Debug, Default)]
#[repr(C)]
pub struct OutcomeSlot {
    /// The key of the server, or 0 in an unused slot.
    key: AtomicU64,
    outcomes: Outcomes,
    reserved: [AtomicU64; 2],
}

const _: () = assert!(size_of::<OutcomeSlot>() == 128);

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
    let home =
        ((u128::from(key.wrapping_mul(0x9e37_79b9_7f4a_7c15)) * count as u128) >> 64) as usize;
    // SAFETY: The caller guarantees `count` elements, and `home` is less than `count`.
    let (slots, first) = unsafe { (std::slice::from_raw_parts(slots, count), &*slots.add(home)) };
    if first.key.load(Relaxed) == key {
        first
    } else {
        find_or_claim(slots, home, key)
    }
}

#[inline(never)]
fn find_or_claim(slots: &[OutcomeSlot], home: usize, key: u64) -> &OutcomeSlot {
    for offset in 0..SEARCHED_SLOTS {
        let slot = &slots[(home + offset) % slots.len()];
        let found = match slot.key.load(Relaxed) {
            0 => slot
                .key
                .compare_exchange(0, key, Relaxed, Relaxed)
                .err()
                .unwrap_or(key),
            found => found,
        };
        if found == key {
            return slot;
        }
    }
    // An evicted server that is still in use evicts another, until that is one that has been removed.
    let victim = &slots[(home + (monotonic_ns() / 1_000) as usize % SEARCHED_SLOTS) % slots.len()];
    victim.key.store(key, Relaxed);
    victim.outcomes.clear();
    victim
}

/// Records one successful try.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_record_success(slot: &OutcomeSlot) {
    slot.outcomes.record_successes(1);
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
    slot.outcomes
        .record(Tries::new(successes, errors, connect_failures), now_ns)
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
    slot.outcomes.record_unsent(finding, monotonic_ns());
    -error.errno()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_that_collide_keep_their_own_outcomes_until_the_table_is_full() {
        let slots: [OutcomeSlot; 4] = Default::default();
        let is_reported =
            |key| watchfire_record_tries(find_or_claim(&slots, 3, key), 0, 1, 0, 1) > 0;
        assert_eq!([1, 2, 3, 4].map(is_reported), [true; 4]);
        assert_eq!([1, 2, 3, 4].map(is_reported), [false; 4]);
        assert_eq!([5, 5].map(is_reported), [true, false]);
    }
}
