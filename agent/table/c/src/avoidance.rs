//! The C function that applies early avoidance to a pool.

use std::ffi::c_int;
use std::slice;

use watchfire_table::{Avoidance, Reader, Usage};

use super::{Rule, ServerNames};

/// Changes the `usages` of a pool's avoided servers, if the pool can spare them.
///
/// # Safety
/// The requirements of [`watchfire_route`](super::watchfire_route) apply, and `usages` must hold its
/// results. `state` must be valid and not in use by another thread.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_avoid(
    state: *mut Avoidance,
    table: *const Reader,
    servers: *const ServerNames,
    count: usize,
    lost: usize,
    now_ns: u64,
    rule: *const Rule,
    usages: *mut u8,
) -> c_int {
    // SAFETY: The requirements are the same, and null weights are allowed.
    unsafe {
        watchfire_avoid_weighted(
            state,
            table,
            servers,
            std::ptr::null(),
            count,
            lost as u64,
            now_ns,
            rule,
            usages,
        )
    }
}

/// Changes the `usages` like [`watchfire_avoid`], in a pool whose servers have `weights`.
///
/// # Safety
/// The requirements of [`watchfire_avoid`] apply, and `weights` must be null or hold `count` values.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_avoid_weighted(
    state: *mut Avoidance,
    table: *const Reader,
    servers: *const ServerNames,
    weights: *const u32,
    count: usize,
    lost_weight: u64,
    now_ns: u64,
    rule: *const Rule,
    usages: *mut u8,
) -> c_int {
    if count == 0 {
        return 0;
    }
    // SAFETY: The caller guarantees valid pointers, a table that is open or null, and `count` values
    // of `Usage`.
    let (state, table, rule, usages) = unsafe {
        (
            &mut *state,
            table.as_ref(),
            *rule,
            slice::from_raw_parts_mut(usages.cast::<Usage>(), count),
        )
    };
    let table = table.filter(|table| table.has_avoided_origins());
    let find = |index: usize| {
        // SAFETY: `index` is less than `count`, and the caller guarantees `count` valid servers.
        table?.match_server(&unsafe { (*servers.add(index)).as_server() }, now_ns)
    };
    let is_avoided = |index| find(index).is_some_and(|found| found.is_avoided);
    let weight = |index: usize| {
        if weights.is_null() {
            return 1;
        }
        // SAFETY: `index` is less than `count`, and the caller guarantees `count` weights.
        unsafe { *weights.add(index) }
    };
    c_int::from(state.apply_weighted(
        &rule.to_pool_rule(),
        lost_weight,
        usages,
        now_ns,
        weight,
        is_avoided,
    ))
}
