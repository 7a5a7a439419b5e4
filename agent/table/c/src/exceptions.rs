//! The C functions for the exceptions to the pool rule: a stale table, the last resort, and a missing health
//! path.

use std::ffi::c_int;
use std::slice;
use std::sync::atomic::AtomicU64;

use watchfire_table::last_resort::{is_last_resort, needs_last_resort};
use watchfire_table::missing_path::{PathMemory, PathResult};
use watchfire_table::{AddressMatch, Reader, StalePolicy, Usage};

use super::{ServerNames, policy_from_c};

/// Returns 1 if a pool with the policy `when_stale` must watch its tries, and otherwise 0.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_awaits_failure(
    table: Option<&Reader>,
    now_ns: u64,
    when_stale: c_int,
) -> c_int {
    let freshness = table.map(|table| table.freshness(now_ns));
    c_int::from(policy_from_c(when_stale).awaits_failure(freshness))
}

/// Returns 1 if a try is evidence against the verdicts of a stale table, and otherwise 0.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_ends_stale_verdicts(has_failed: c_int, status: u16) -> c_int {
    c_int::from(StalePolicy::ends_verdicts(has_failed != 0, status))
}

/// Returns 1 if a proxy's server is a last resort of its pool, and otherwise 0.
///
/// # Safety
/// The requirements of [`watchfire_coverage`](super::watchfire_coverage) apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_is_last_resort(
    table: Option<&Reader>,
    server: &ServerNames,
    now_ns: u64,
    has_panic_mode: c_int,
) -> c_int {
    // SAFETY: The caller guarantees that the server's names are valid for the duration of this call.
    let server = unsafe { server.as_server() };
    let found = table.and_then(|table| table.match_server(&server, now_ns));
    c_int::from(found.is_some_and(|found| is_last_resort(&found, has_panic_mode != 0)))
}

/// Returns 1 if a request should try a last resort, and otherwise 0.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_needs_last_resort(failed: usize, remaining: usize) -> c_int {
    c_int::from(needs_last_resort(failed, remaining))
}

/// The layout of `watchfire_paths`.
#[derive(Debug)]
#[repr(C)]
pub struct Paths {
    slots: *const AtomicU64,
    count: usize,
}

impl Paths {
    /// # Safety
    /// Unless `count` is 0, `slots` must point to `count` words that only this library accesses.
    const unsafe fn as_memory(&self) -> PathMemory<'_> {
        if self.count == 0 {
            return PathMemory(&[]);
        }
        // SAFETY: The caller guarantees `count` words, and this library accesses them atomically.
        PathMemory(unsafe { slice::from_raw_parts(self.slots, self.count) })
    }
}

/// Changes the `usages` of the servers that lack their health path, if the pool cannot spare them.
///
/// # Safety
/// `paths` must be valid. `servers`, `weights` and `usages` must hold `count` valid values each.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_keep_without_path(
    paths: &Paths,
    table: Option<&Reader>,
    servers: *const ServerNames,
    weights: *const u32,
    count: usize,
    lost_weight: u64,
    now_ns: u64,
    usages: *mut u8,
) -> c_int {
    let Some(table) = table.filter(|_| count > 0) else {
        return 0;
    };
    // SAFETY: The caller guarantees valid slots, and `count` values in each array.
    let (memory, servers, weights, usages) = unsafe {
        (
            paths.as_memory(),
            slice::from_raw_parts(servers, count),
            slice::from_raw_parts(weights, count),
            slice::from_raw_parts_mut(usages.cast::<Usage>(), count),
        )
    };
    c_int::from(memory.apply(usages, lost_weight, |index| {
        // SAFETY: The caller guarantees that the names are valid for the duration of this call.
        let server = unsafe { servers[index].as_server() };
        let found = table.match_server(&server, now_ns);
        let result = PathResult::of(found.filter(|found| found.address != AddressMatch::Other));
        (server, weights[index], result)
    }))
}

/// Records the `status` of a response of `server`. Returns 1 if its pool must be evaluated again.
///
/// # Safety
/// `paths` and the names of `server` must be valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_record_status(
    paths: &Paths,
    server: &ServerNames,
    status: u16,
) -> c_int {
    // SAFETY: The caller guarantees valid slots and names.
    let (memory, server) = unsafe { (paths.as_memory(), server.as_server()) };
    c_int::from(memory.record_status(&server, status))
}
