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

use std::borrow::Cow;
use std::ffi::{CStr, CString, OsStr, c_char, c_int, c_void};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::slice;
use std::sync::LazyLock;

use nix::errno::Errno;
use watchfire_table::answer::Answer;
use watchfire_table::layout::hash_name;
use watchfire_table::limits::NAME_BYTES;
use watchfire_table::{
    AddressMatch, Cause, Cursor, Lookup, Moved, PoolRule, Reader, Server, ServerMatch, StalePolicy,
    rule,
};
use watchfire_wire::NodeId;
use watchfire_wire::limits::NODE_NAME_BYTES;

/// A pointer to memory for a result. It may be null, and the memory may be uninitialized.
type Output<'a, T> = Option<&'a mut MaybeUninit<T>>;

/// Opens the table at `path` and stores its handle in `table`. Returns 0, or a negative errno with
/// a message in `error`.
///
/// # Safety
/// `path` must be a NUL-terminated string, and `error` must point to `error_bytes` writable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_open(
    path: *const c_char,
    table: &mut MaybeUninit<Option<Box<Reader>>>,
    error: *mut c_char,
    error_bytes: usize,
) -> c_int {
    // SAFETY: The caller guarantees that `path` is NUL-terminated.
    let (reader, code) = match Reader::open(unsafe { read_path(path) }) {
        Ok(reader) => (Some(Box::new(reader)), 0),
        Err(open_error) => {
            // SAFETY: The caller guarantees that `error` has `error_bytes` writable bytes.
            unsafe { write_text(&open_error.to_string(), error, error_bytes) };
            (None, -open_error.errno())
        }
    };
    table.write(reader);
    code
}

/// Closes a table handle and frees its memory.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_close(table: Option<Box<Reader>>) {
    drop(table);
}

/// Looks up an origin by name.
///
/// # Safety
/// `name` must point to `name_bytes` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lookup(
    table: Option<&Reader>,
    name: *const c_void,
    name_bytes: usize,
    now_ns: u64,
    answer: Output<'_, Answer>,
) -> c_int {
    // SAFETY: The caller guarantees that `name` points to `name_bytes` readable bytes.
    let name = unsafe { bytes_from_raw(name, name_bytes) };
    match table {
        Some(table) => write_answer(table.get(name, now_ns).into(), answer),
        None => write_answer(NO_TABLE, answer),
    }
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
    table: Option<&Reader>,
    _hash: u64,
    name: *const c_void,
    name_bytes: usize,
    now_ns: u64,
    answer: Output<'_, Answer>,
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
    table: Option<&Reader>,
    name: *const c_void,
    name_bytes: usize,
    now_ns: u64,
    when_stale: c_int,
    answer: Output<'_, Answer>,
) -> c_int {
    // SAFETY: The caller guarantees that `name` points to `name_bytes` readable bytes.
    let name = unsafe { bytes_from_raw(name, name_bytes) };
    let found = table.map(|table| table.get(name, now_ns));
    write_answer(found.map_or(NO_TABLE, Answer::from), answer);
    rule::usage(found.as_ref(), policy_from_c(when_stale)) as c_int
}

/// Decides whether to use each origin of a pool.
///
/// # Safety
/// `names` must point to `count` valid names, `pool_rule` must be readable, and `usages` must point
/// to `count` writable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pool(
    table: Option<&Reader>,
    names: *const Name,
    count: usize,
    now_ns: u64,
    pool_rule: *const Rule,
    usages: *mut u8,
) -> c_int {
    let lookup_at = |table: &Reader, at: usize| {
        // SAFETY: `at` is less than `count`, and the caller guarantees `count` valid names.
        Some(table.get(unsafe { (*names.add(at)).as_bytes() }, now_ns))
    };
    // SAFETY: The caller's guarantees include the requirements of `apply_pool_rule`.
    unsafe { apply_pool_rule(table, count, pool_rule, usages, lookup_at) }
}

/// Finds the origin that a proxy's server matches.
///
/// # Safety
/// The names of `server` must be readable, and `name` must have space for the longest origin name.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_match(
    table: Option<&Reader>,
    server: &ServerNames,
    now_ns: u64,
    name: *mut c_char,
    answer: Output<'_, Answer>,
) -> c_int {
    // SAFETY: The caller guarantees that the names are readable.
    let server = unsafe { server.as_server() };
    let found = table.and_then(|table| table.find_server_origin(&server, now_ns));
    let missing = |table: &Reader| Lookup::NotInTable {
        freshness: table.freshness(now_ns),
    };
    let lookup = found.map(|it| it.1).or_else(|| table.map(missing));
    let origin = found.as_ref().map_or(&[][..], |it| it.0.as_bytes());
    // SAFETY: The caller guarantees that `name` has space for any origin name.
    unsafe { name.copy_from_nonoverlapping(origin.as_ptr().cast(), origin.len()) };
    write_answer(lookup.map_or(NO_TABLE, Answer::from), answer);
    origin.len() as c_int
}

/// Returns whether the origin that a proxy's server matches probes the server's address.
///
/// # Safety
/// The names of `server` must be readable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_coverage(
    table: Option<&Reader>,
    server: &ServerNames,
    now_ns: u64,
) -> c_int {
    // SAFETY: The caller guarantees that the names are readable.
    let found = unsafe { server.match_in(table, now_ns) };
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
    table: Option<&Reader>,
    server: &ServerNames,
    now_ns: u64,
) -> c_int {
    // SAFETY: The caller guarantees that the names are readable.
    let found = unsafe { server.match_in(table, now_ns) };
    c_int::from(found.is_some_and(|found| found.lacks_health_path))
}

/// Decides whether to use each server of a pool.
///
/// # Safety
/// The requirements of [`watchfire_pool`] apply, with `servers` in place of `names`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_route(
    table: Option<&Reader>,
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
/// Unless `count` is 0, `pool_rule` must be readable and `usages` must point to `count` writable bytes.
unsafe fn apply_pool_rule(
    table: Option<&Reader>,
    count: usize,
    pool_rule: *const Rule,
    usages: *mut u8,
    lookup_at: impl Fn(&Reader, usize) -> Option<Lookup>,
) -> c_int {
    if count == 0 {
        return 0;
    }
    // SAFETY: The caller guarantees that `pool_rule` is readable, and that `usages` has `count` writable
    // bytes. A `Usage` is one byte, and zero is one of its values, so the zeroed bytes are a valid slice.
    let (pool_rule, usages) = unsafe {
        usages.write_bytes(0, count);
        (*pool_rule, slice::from_raw_parts_mut(usages.cast(), count))
    };
    let lookup = |at| lookup_at(table?, at);
    c_int::from(rule::pool(&pool_rule.to_pool_rule(), lookup, usages))
}

/// Returns a value that changes whenever the result of a lookup may have changed.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_version(table: Option<&Reader>, now_ns: u64) -> u64 {
    table.map_or(0, |table| table.version(now_ns))
}

/// Returns the state of the POP.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_pop_state(table: Option<&Reader>, since_ms: Output<'_, u64>) -> c_int {
    let state = table.map_or_default(Reader::pop_state);
    if let Some(since_ms) = since_ms {
        since_ms.write(state.since_ms);
    }
    c_int::from(state.condition as u8)
}

/// Returns whether the table is fresh.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_fresh(
    table: Option<&Reader>,
    now_ns: u64,
    age_ns: Output<'_, u64>,
) -> c_int {
    let freshness = table.map(|table| table.freshness(now_ns));
    if let Some(age_ns) = age_ns {
        age_ns.write(freshness.map_or(NO_TABLE.age_ns, |freshness| freshness.age_ns));
    }
    c_int::from(freshness.is_some_and(|freshness| freshness.fresh))
}

/// Advances the cursor to the next origin.
///
/// # Safety
/// `name` must have space for the longest origin name, and `name_bytes` and `answer` must be writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_next(
    table: Option<&Reader>,
    cursor: &mut Cursor,
    now_ns: u64,
    name: *mut c_char,
    name_bytes: *mut usize,
    answer: *mut Answer,
) -> c_int {
    let Some(reader) = table else {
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
/// `name` must have space for the longest member name.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_node_name(
    table: Option<&Reader>,
    node: u64,
    name: *mut c_char,
) -> c_int {
    let mut found = [0; NODE_NAME_BYTES];
    let length = table.and_then(|table| table.owner_name_into(NodeId(node), &mut found));
    let length = length.unwrap_or(0);
    // SAFETY: The caller guarantees that `name` has space for the longest member name.
    unsafe { name.copy_from_nonoverlapping(found.as_ptr().cast(), length) };
    length as c_int
}

/// Returns the description of a reason code.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_reason(reason: u8) -> *const c_char {
    static DESCRIPTIONS: LazyLock<Vec<CString>> = LazyLock::new(|| {
        let describe = |code| CString::new(Cause::from_code(code).words()).unwrap_or_default();
        (0..=u8::MAX).map(describe).collect()
    });
    DESCRIPTIONS[usize::from(reason)].as_ptr()
}

/// Switches to the agent's current table file.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_refresh(table: Option<&Reader>) -> c_int {
    let result = table.map_or(Ok(false), Reader::refresh);
    result.map_or_else(|error| -error.errno(), c_int::from)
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

impl Name {
    /// # Safety
    /// The name must point to as many readable bytes as its length states.
    unsafe fn as_bytes(&self) -> &[u8] {
        // SAFETY: The caller guarantees that these bytes are readable.
        unsafe { bytes_from_raw(self.bytes, self.length) }
    }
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
        let [pool, name, address, origin] = names.map(|it| unsafe { it.as_bytes() });
        Server::new(pool, name, address).with_origin(origin)
    }

    /// # Safety
    /// The requirements of [`as_server`](Self::as_server) apply.
    unsafe fn match_in(&self, table: Option<&Reader>, now_ns: u64) -> Option<ServerMatch> {
        // SAFETY: The caller meets the requirements.
        table?.match_server(&unsafe { self.as_server() }, now_ns)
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

/// # Safety
/// `path` must be a NUL-terminated string that outlives the result.
unsafe fn read_path<'a>(path: *const c_char) -> &'a Path {
    // SAFETY: The caller guarantees that `path` is NUL-terminated.
    OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes()).as_ref()
}

/// # Safety
/// `text` must be a NUL-terminated string that outlives the result.
unsafe fn read_lossy<'a>(text: *const c_char) -> Cow<'a, str> {
    // SAFETY: The caller guarantees that `text` is NUL-terminated.
    unsafe { CStr::from_ptr(text) }.to_string_lossy()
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
#[inline]
fn write_answer(found: Answer, answer: Output<'_, Answer>) -> c_int {
    if let Some(answer) = answer {
        answer.write(found);
    }
    c_int::from(found.verdict)
}
