//! The C library for reading the table. `include/watchfire.h` documents each function.
//!
//! The header is the contract, and a test compiles it and compares it with this crate. No function
//! unwinds into C: lookups cannot panic, and a panic in an `extern "C"` function aborts.

// The validity of pointers from C depends on the caller. Each unsafe block states which of the
// caller's guarantees it relies on.
#![allow(unsafe_code)]

pub mod client;
pub mod controller;
pub mod host_index;
pub mod lazy;
pub mod link;
pub mod outcomes;
pub mod ranking;
pub mod report;
pub mod tracker;

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::slice;

use nix::errno::Errno;
use watchfire_table::answer::Answer;
use watchfire_table::layout::hash_name;
use watchfire_table::limits::NAME_BYTES;
use watchfire_table::{
    AddressMatch, Cursor, Lookup, Moved, PoolRule, Reader, Server, StalePolicy, Usage, rule,
};
use watchfire_wire::NodeId;
use watchfire_wire::limits::NODE_NAME_BYTES;

/// Opens the table at `path` and stores its handle in `table`. Returns 0, or a negative errno with
/// a message in `error`.
///
/// # Safety
/// `path` must be a NUL-terminated string, `table` must be writable, and `error` must point to
/// `error_bytes` writable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_open(
    path: *const c_char,
    table: *mut *mut Reader,
    error: *mut c_char,
    error_bytes: usize,
) -> c_int {
    // SAFETY: The caller guarantees that `path` is NUL-terminated.
    let path = unsafe { CStr::from_ptr(path) };
    let path = Path::new(OsStr::from_bytes(path.to_bytes()));
    let (reader, code) = match Reader::open(path) {
        Ok(reader) => (Box::into_raw(Box::new(reader)), 0),
        Err(open_error) => {
            // SAFETY: The caller guarantees that `error` has `error_bytes` writable bytes.
            unsafe { write_text(&open_error.to_string(), error, error_bytes) };
            (std::ptr::null_mut(), -open_error.errno())
        }
    };
    // SAFETY: The caller guarantees that `table` is writable.
    unsafe { table.write(reader) };
    code
}

/// Closes a table handle and frees its memory.
///
/// # Safety
/// `table` must be null or come from [`watchfire_open`], and must not be used afterwards.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_close(table: *mut Reader) {
    if !table.is_null() {
        // SAFETY: The pointer came from `Box::into_raw` in `watchfire_open`, and the caller no
        // longer uses it.
        drop(unsafe { Box::from_raw(table) });
    }
}

/// Looks up an origin by name.
///
/// # Safety
/// `table` must be open or null, `name` must point to `name_bytes` readable bytes, and `answer` must be
/// writable or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lookup(
    table: *const Reader,
    name: *const c_void,
    name_bytes: usize,
    now_ns: u64,
    answer: *mut Answer,
) -> c_int {
    // SAFETY: The caller guarantees that `name` points to `name_bytes` readable bytes.
    let name = unsafe { bytes_from_raw(name, name_bytes) };
    // SAFETY: The caller guarantees that `table` is open or null.
    let Some(table) = (unsafe { table.as_ref() }) else {
        // SAFETY: The caller guarantees that `answer` is writable or null.
        return unsafe { write_answer(NO_TABLE, answer) };
    };
    let found = table.get(name, now_ns);
    // SAFETY: The caller guarantees that `answer` is writable or null.
    unsafe { write_answer(found.into(), answer) }
}

/// Looks a name up like [`watchfire_lookup`].
///
/// The hash is ignored: each table file has its own seed, so a hash that was computed in
/// advance cannot locate the name.
///
/// # Safety
/// The requirements of [`watchfire_lookup`] apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lookup_hashed(
    table: *const Reader,
    _hash: u64,
    name: *const c_void,
    name_bytes: usize,
    now_ns: u64,
    answer: *mut Answer,
) -> c_int {
    // SAFETY: The caller meets the requirements of `watchfire_lookup`.
    unsafe { watchfire_lookup(table, name, name_bytes, now_ns, answer) }
}

/// Returns the hash of the origin `name` with seed 0.
///
/// # Safety
/// `name` must point to `name_bytes` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_hash(name: *const c_void, name_bytes: usize) -> u64 {
    // SAFETY: The caller guarantees that these bytes are readable.
    hash_name(0, unsafe { bytes_from_raw(name, name_bytes) })
}

/// Returns whether a proxy should send requests to the origin `name`.
///
/// # Safety
/// The requirements of [`watchfire_lookup`] apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_use(
    table: *const Reader,
    name: *const c_void,
    name_bytes: usize,
    now_ns: u64,
    when_stale: c_int,
    answer: *mut Answer,
) -> c_int {
    // SAFETY: The caller guarantees that `name` points to `name_bytes` readable bytes.
    let name = unsafe { bytes_from_raw(name, name_bytes) };
    // SAFETY: The caller guarantees that `table` is open or null.
    let table = unsafe { table.as_ref() };
    let found = table.map(|table| table.get(name, now_ns));
    let usage = rule::usage(found.as_ref(), policy_from_c(when_stale));
    // SAFETY: The caller guarantees that `answer` is writable or null.
    unsafe { write_answer(found.map_or(NO_TABLE, Answer::from), answer) };
    c_int::from(usage as u8)
}

/// Decides whether to use each origin of a pool.
///
/// # Safety
/// `table` must be open or null, `names` must point to `count` valid names, `pool_rule` must be
/// readable, and `usages` must point to `count` writable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool(
    table: *const Reader,
    names: *const Name,
    count: usize,
    now_ns: u64,
    pool_rule: *const Rule,
    usages: *mut u8,
) -> c_int {
    let lookup_at = |table: &Reader, at: usize| {
        // SAFETY: `at` is less than `count`, and the caller guarantees `count` valid names.
        let name = unsafe { bytes_from_raw((*names.add(at)).bytes, (*names.add(at)).length) };
        Some(table.get(name, now_ns))
    };
    // SAFETY: The caller's guarantees include the requirements of `apply_pool_rule`.
    unsafe { apply_pool_rule(table, count, pool_rule, usages, lookup_at) }
}

/// Finds the origin that a proxy's server matches.
///
/// # Safety
/// `table` must be open or null, `server` must point to valid names, `name` must have space for the
/// longest origin name, and `answer` must be writable or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_match(
    table: *const Reader,
    server: *const ServerNames,
    now_ns: u64,
    name: *mut c_char,
    answer: *mut Answer,
) -> c_int {
    // SAFETY: The caller guarantees that `table` is open or null, and that `server` and its names
    // are valid for the duration of this call.
    let (table, server) = unsafe { (table.as_ref(), (*server).as_server()) };
    let found = table.and_then(|table| table.find_server_origin(&server, now_ns));
    let missing = |table: &Reader| Lookup::NotInTable {
        freshness: table.freshness(now_ns),
    };
    let lookup = found.map(|it| it.1).or_else(|| table.map(missing));
    let origin = found.as_ref().map_or(&[][..], |it| it.0.as_bytes());
    // SAFETY: The caller guarantees that `name` has space for any origin name, and that `answer` is
    // writable or null.
    unsafe {
        name.copy_from_nonoverlapping(origin.as_ptr().cast(), origin.len());
        write_answer(lookup.map_or(NO_TABLE, Answer::from), answer);
    }
    origin.len() as c_int
}

/// Returns whether the origin that a proxy's server matches probes the server's address.
///
/// # Safety
/// `table` must be open or null, and `server` must point to valid names.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_coverage(
    table: *const Reader,
    server: *const ServerNames,
    now_ns: u64,
) -> c_int {
    // SAFETY: The caller guarantees that `table` is open or null, and that `server` and its names
    // are valid for the duration of this call.
    let (table, server) = unsafe { (table.as_ref(), (*server).as_server()) };
    let found = table.and_then(|table| table.match_server(&server, now_ns));
    match found.map(|it| it.address) {
        None => 0,
        _ if found.is_some_and(|it| it.is_unverified) => 4,
        Some(AddressMatch::Other) => 1,
        Some(AddressMatch::Unknown) => 2,
        Some(_) => 3,
    }
}

/// Returns 1 if a proxy's server is degraded only because it lacks a guessed health path, and otherwise 0.
///
/// # Safety
/// The requirements of [`watchfire_coverage`] apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lacks_health_path(
    table: *const Reader,
    server: *const ServerNames,
    now_ns: u64,
) -> c_int {
    // SAFETY: The caller guarantees that `table` is open or null, and that `server` and its names
    // are valid for the duration of this call.
    let (table, server) = unsafe { (table.as_ref(), (*server).as_server()) };
    let found = table.and_then(|table| table.match_server(&server, now_ns));
    c_int::from(found.is_some_and(|found| found.lacks_health_path))
}

/// Decides whether to use each server of a pool.
///
/// # Safety
/// The requirements of [`watchfire_pool`] apply, with `servers` in place of `names`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_route(
    table: *const Reader,
    servers: *const ServerNames,
    count: usize,
    now_ns: u64,
    pool_rule: *const Rule,
    usages: *mut u8,
) -> c_int {
    let lookup_at = |table: &Reader, at: usize| {
        // SAFETY: `at` is less than `count`, and the caller guarantees `count` valid servers.
        let server = unsafe { (*servers.add(at)).as_server() };
        Some(table.find_server_origin(&server, now_ns)?.1)
    };
    // SAFETY: The caller's guarantees include the requirements of `apply_pool_rule`.
    unsafe { apply_pool_rule(table, count, pool_rule, usages, lookup_at) }
}

/// Applies the pool rule to `count` origins, which `lookup_at` looks up by index.
///
/// # Safety
/// `table` must be open or null. Unless `count` is 0, `pool_rule` must be readable and `usages`
/// must point to `count` writable bytes.
unsafe fn apply_pool_rule(
    table: *const Reader,
    count: usize,
    pool_rule: *const Rule,
    usages: *mut u8,
    lookup_at: impl Fn(&Reader, usize) -> Option<Lookup>,
) -> c_int {
    if count == 0 {
        return 0;
    }
    // SAFETY: The caller guarantees that `table` is open or null, `pool_rule` is readable, and
    // `usages` has `count` writable bytes. A `Usage` is one byte, and zero is one of its values, so
    // the zeroed bytes are a valid slice.
    let (table, pool_rule, usages) = unsafe {
        usages.write_bytes(0, count);
        let usages = slice::from_raw_parts_mut(usages.cast::<Usage>(), count);
        (table.as_ref(), *pool_rule, usages)
    };
    let lookup = |at| lookup_at(table?, at);
    c_int::from(rule::pool(&pool_rule.to_pool_rule(), lookup, usages))
}

/// Returns a value that changes whenever the result of a lookup may have changed.
///
/// # Safety
/// `table` must be open or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_version(table: *const Reader, now_ns: u64) -> u64 {
    // SAFETY: The caller guarantees that `table` is open or null.
    unsafe { table.as_ref() }.map_or(0, |table| table.version(now_ns))
}

/// Returns the state of the POP.
///
/// # Safety
/// `table` must be open or null, and `since_ms` must be writable or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pop_state(table: *const Reader, since_ms: *mut u64) -> c_int {
    // SAFETY: The caller guarantees that `table` is open or null.
    let state = unsafe { table.as_ref() }
        .map(Reader::pop_state)
        .unwrap_or_default();
    if !since_ms.is_null() {
        // SAFETY: The caller guarantees that a non-null `since_ms` is writable.
        unsafe { since_ms.write(state.since_ms) };
    }
    c_int::from(state.condition as u8)
}

/// Returns whether the table is fresh.
///
/// # Safety
/// `table` must be open or null, and `age_ns` must be writable or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_fresh(
    table: *const Reader,
    now_ns: u64,
    age_ns: *mut u64,
) -> c_int {
    // SAFETY: The caller guarantees that `table` is open or null.
    let freshness = unsafe { table.as_ref() }.map(|table| table.freshness(now_ns));
    if !age_ns.is_null() {
        // SAFETY: The caller guarantees that a non-null `age_ns` is writable.
        unsafe { age_ns.write(freshness.map_or(NO_TABLE.age_ns, |freshness| freshness.age_ns)) };
    }
    c_int::from(freshness.is_some_and(|freshness| freshness.fresh))
}

/// Advances the cursor to the next origin.
///
/// # Safety
/// `table` must be open or null, and `name` must have space for the longest origin name. The other pointers
/// must be writable, and `cursor` must also be readable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_next(
    table: *const Reader,
    cursor: *mut Cursor,
    now_ns: u64,
    name: *mut c_char,
    name_bytes: *mut usize,
    answer: *mut Answer,
) -> c_int {
    // SAFETY: The caller guarantees that `table` is open or null, and `cursor` is readable and writable.
    let (Some(reader), cursor) = (unsafe { (table.as_ref(), &mut *cursor) }) else {
        return 0;
    };
    let freshness = reader.freshness(now_ns);
    let mut found = [0; NAME_BYTES];
    match reader.next(cursor, &mut found) {
        Err(Moved) => -(Errno::EAGAIN as c_int),
        Ok(None) => 0,
        Ok(Some((length, entry))) => {
            // SAFETY: The caller guarantees that `name` has space for the longest origin name, and
            // that `name_bytes` and `answer` are writable.
            unsafe {
                name.copy_from_nonoverlapping(found.as_ptr().cast(), length);
                name_bytes.write(length);
                answer.write(Answer::from(Lookup::Found { entry, freshness }));
            }
            1
        }
    }
}

/// Looks up the name of a member by its id.
///
/// # Safety
/// `table` must be open or null, and `name` must have space for the longest member name.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_node_name(
    table: *const Reader,
    node: u64,
    name: *mut c_char,
) -> c_int {
    let mut found = [0; NODE_NAME_BYTES];
    // SAFETY: The caller guarantees that `table` is open or null.
    let table = unsafe { table.as_ref() };
    let length = table.and_then(|table| table.owner_name_into(NodeId(node), &mut found));
    let length = length.unwrap_or(0);
    // SAFETY: The caller guarantees that `name` has space for the longest member name.
    unsafe { name.copy_from_nonoverlapping(found.as_ptr().cast(), length) };
    length as c_int
}

/// Returns the description of a reason code.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_reason(reason: u8) -> *const c_char {
    reasons::DESCRIPTIONS[usize::from(reason)].as_ptr()
}

/// Switches to the agent's current table file.
///
/// # Safety
/// `table` must be open or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_refresh(table: *const Reader) -> c_int {
    // SAFETY: The caller guarantees that `table` is open or null.
    match unsafe { table.as_ref() }.map(Reader::refresh) {
        None => 0,
        Some(Ok(moved)) => c_int::from(moved),
        Some(Err(error)) => -error.errno(),
    }
}

/// Returns the `CLOCK_MONOTONIC` time in nanoseconds.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_now_ns() -> u64 {
    watchfire_table::monotonic_ns()
}

/// A name as a pointer and a length. This is `watchfire_name` in the C header.
#[derive(Debug)]
#[repr(C)]
pub struct Name {
    /// The bytes of the name.
    pub bytes: *const c_void,
    /// The length of the name, in bytes.
    pub length: usize,
}

/// The names by which a proxy identifies one of its servers. This is `watchfire_server` in the C
/// header.
#[derive(Debug)]
#[repr(C)]
pub struct ServerNames {
    /// The name of the upstream, backend or cluster.
    pub pool: Name,
    /// The server's name in the proxy's configuration.
    pub name: Name,
    /// The server's IP address and port.
    pub address: Name,
    /// The origin name that the operator specified.
    pub origin: Name,
}

impl ServerNames {
    /// Borrows these names as a [`Server`].
    ///
    /// # Safety
    /// Each name must point to as many readable bytes as its length states.
    unsafe fn as_server(&self) -> Server<'_> {
        let names = [&self.pool, &self.name, &self.address, &self.origin];
        // SAFETY: The caller guarantees that each name points to `length` readable bytes.
        let [pool, name, address, origin] =
            names.map(|it| unsafe { bytes_from_raw(it.bytes, it.length) });
        Server::new(pool, name, address).with_origin(origin)
    }
}

/// The thresholds for a pool's panic mode. This is `watchfire_rule` in the C header.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Rule {
    /// The minimum number of usable origins, below which the pool enters panic mode.
    pub at_least: u32,
    /// The minimum percentage of usable origins, below which the pool enters panic mode.
    pub share_percent: u8,
    /// How to treat a stale table.
    pub when_stale: u8,
    /// Reserved. Set it to zero.
    pub reserved: u16,
}

impl Rule {
    fn to_pool_rule(self) -> PoolRule {
        PoolRule {
            at_least: self.at_least,
            share_percent: self.share_percent,
            when_stale: policy_from_c(self.when_stale.into()),
        }
    }
}

/// Converts the C value `number` of `when_stale`. An unknown value selects the default.
const fn policy_from_c(number: c_int) -> StalePolicy {
    match number {
        0 => StalePolicy::Static,
        1 => StalePolicy::Open,
        _ => StalePolicy::LastResort,
    }
}

/// The lookup result for a null table handle.
const NO_TABLE: Answer = Answer {
    since_ms: 0,
    owner: 0,
    age_ns: u64::MAX,
    latency_us: 0,
    verdict: watchfire_table::answer::NOT_IN_TABLE,
    flags: 0,
    reason: 0,
    fresh: 0,
};

/// Returns the `length` bytes at `start`. If `length` is zero, the pointer is ignored.
///
/// # Safety
/// Unless `length` is zero, `start` must point to `length` readable bytes that do not change while
/// the returned slice is in use.
#[inline]
unsafe fn bytes_from_raw<'a>(start: *const c_void, length: usize) -> &'a [u8] {
    if length == 0 {
        return &[];
    }
    // SAFETY: `length` is not zero here, so the caller guarantees that these bytes are readable and
    // do not change.
    unsafe { slice::from_raw_parts(start.cast(), length) }
}

/// Writes as much of `text` as fits, and a NUL, to `buffer`.
///
/// # Safety
/// `buffer` must point to `buffer_bytes` writable bytes.
unsafe fn write_text(text: &str, buffer: *mut c_char, buffer_bytes: usize) {
    if buffer_bytes > 0 {
        let copied = text.len().min(buffer_bytes - 1);
        // SAFETY: `copied` is less than `buffer_bytes`, so the text and its NUL both fit.
        unsafe {
            buffer.copy_from_nonoverlapping(text.as_ptr().cast(), copied);
            buffer.add(copied).write(0);
        }
    }
}

/// Writes `found` to `answer` unless that is null, and returns the verdict code.
///
/// # Safety
/// `answer` must be null, or aligned and writable.
#[inline]
unsafe fn write_answer(found: Answer, answer: *mut Answer) -> c_int {
    if !answer.is_null() {
        // SAFETY: The caller guarantees that a non-null `answer` is aligned and writable.
        unsafe { answer.write(found) };
    }
    c_int::from(found.verdict)
}

mod reasons {
    //! The description of every reason code as a C string, built on first use.

    use std::ffi::CString;
    use std::sync::LazyLock;

    use watchfire_table::Cause;

    pub(super) static DESCRIPTIONS: LazyLock<Vec<CString>> = LazyLock::new(|| {
        (0..=u8::MAX)
            .map(|code| CString::new(Cause::from_code(code).words()).unwrap_or_default())
            .collect()
    });
}
