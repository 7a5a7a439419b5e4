//! The C functions that rank a pool, and those that apply one of the ranking's rules.

use std::ffi::{c_int, c_void};
use std::slice;
use std::sync::atomic::AtomicU64;

use watchfire_table::last_resort::{is_last_resort, needs_last_resort};
use watchfire_table::missing_path::{PathKey, PathMemory, PathResult};
use watchfire_table::outcome_table::OutcomeSlot;
use watchfire_table::ranking::{Evaluation, Member, Ranking};
use watchfire_table::{Reader, Removals, ReturningDowns, StalePolicy, TryState, Usage, avoidance};

use super::{Rule, ServerNames, policy_from_c};

/// The layout of `watchfire_ranking`.
#[derive(Debug)]
#[repr(C)]
pub struct RankingArguments {
    rule: Rule,
    paths: *const Paths,
    removals: *mut Removals,
    find_outcomes: Option<unsafe extern "C" fn(*mut c_void, usize) -> *const OutcomeSlot>,
    context: *mut c_void,
    returning_downs: ReturningDowns,
    avoids: u8,
    ejects: u8,
    has_failed_try: u8,
    has_own_panic_mode: u8,
}

/// Sets the rank of each of a pool's `members`.
///
/// # Safety
/// The pointers in `arguments` must be null or valid, as must the results of its function. No other thread may
/// use its removals.
/// `servers` and `members` must hold `count` valid values each.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_rank(
    arguments: &RankingArguments,
    table: Option<&Reader>,
    servers: *const ServerNames,
    members: *mut Member,
    count: usize,
    now_ns: u64,
) -> Evaluation {
    let members = match count {
        0 => &mut [],
        // SAFETY: The caller guarantees `count` valid members.
        _ => unsafe { slice::from_raw_parts_mut(members, count) },
    };
    // SAFETY: Every `index` is less than `count`, and the caller guarantees `count` valid servers.
    let server = |index: usize| unsafe { (*servers.add(index)).as_server() };
    let ranking = Ranking {
        rule: arguments.rule.to_pool_rule(),
        // SAFETY: The caller guarantees that the pointer is null, or that it and its slots are valid.
        paths: unsafe { arguments.paths.as_ref().map(|paths| paths.as_memory()) },
        // SAFETY: The caller guarantees that the pointer is null, or valid and not in use.
        removals: unsafe { arguments.removals.as_mut() },
        returning_downs: arguments.returning_downs,
        avoids: arguments.avoids != 0,
        ejects: arguments.ejects != 0,
        has_failed_try: arguments.has_failed_try != 0,
        has_own_panic_mode: arguments.has_own_panic_mode != 0,
    };
    if ranking.paths.is_some() {
        for (index, member) in members.iter_mut().enumerate() {
            member.path_key = PathKey::of(&server(index));
        }
    }
    let freshness = table.map(|table| table.freshness(now_ns));
    let find = |index| table?.find_match(&server(index), now_ns);
    let find_try_state = |index| {
        // SAFETY: The caller guarantees that the function accepts its context, and returns null or valid outcomes.
        let outcomes = arguments
            .find_outcomes
            .and_then(|find| unsafe { find(arguments.context, index).as_ref() });
        outcomes.map_or(TryState::Normal, |outcomes| outcomes.try_state(now_ns))
    };
    let usages = &mut Vec::new();
    ranking.rank(members, freshness, now_ns, usages, find, find_try_state)
}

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
    let found = unsafe { server.match_in(table, now_ns) };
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
        let result = PathResult::of(table.find_match(&server, now_ns).as_ref());
        (PathKey::of(&server), weights[index], result)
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
    c_int::from(memory.record_status(PathKey::of(&server), status))
}

/// Changes the `usages` of a pool's avoided servers, if the pool can spare them.
///
/// # Safety
/// The requirements of [`watchfire_route`](super::watchfire_route) apply, and `usages` must hold its
/// results.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_avoid(
    state: *mut c_void,
    table: Option<&Reader>,
    servers: *const ServerNames,
    count: usize,
    lost: usize,
    now_ns: u64,
    rule: *const Rule,
    usages: *mut u8,
) -> c_int {
    let (weights, lost) = (std::ptr::null(), lost as u64);
    // SAFETY: The requirements are the same, and null weights are allowed.
    unsafe {
        watchfire_avoid_weighted(
            state, table, servers, weights, count, lost, now_ns, rule, usages,
        )
    }
}

/// Changes the `usages` like [`watchfire_avoid`], in a pool whose servers have `weights`.
///
/// # Safety
/// The requirements of [`watchfire_avoid`] apply, and `weights` must be null or hold `count` values.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_avoid_weighted(
    _state: *mut c_void,
    table: Option<&Reader>,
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
    // SAFETY: The caller guarantees a valid rule, and `count` values of `Usage`.
    let (rule, usages) = unsafe { (*rule, slice::from_raw_parts_mut(usages.cast(), count)) };
    let table = table.filter(|table| table.has_avoided_origins());
    // SAFETY: `index` is less than `count`, and the caller guarantees `count` valid servers.
    let find = |index: usize| unsafe { (*servers.add(index)).match_in(table, now_ns) };
    let is_avoided = |index| find(index).is_some_and(|found| found.is_avoided);
    let weight = |index: usize| {
        if weights.is_null() {
            return 1;
        }
        // SAFETY: `index` is less than `count`, and the caller guarantees `count` weights.
        unsafe { *weights.add(index) }
    };
    let rule = rule.to_pool_rule();
    avoidance::apply(&rule, lost_weight, usages, weight, is_avoided).into()
}
