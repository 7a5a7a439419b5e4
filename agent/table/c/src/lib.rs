//! The C library for reading the table. `include/watchfire.h` documents each function.
//!
//! The header is the contract, and a test compiles it and compares it with this crate. No function
//! unwinds into C: lookups cannot panic, and a panic in an `extern "C"` function aborts.

// Pointers from C are only as good as the caller's word. Each block names
// which word it takes.
#![allow(unsafe_code)]

pub mod report;

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::slice;

use nix::errno::Errno;
use watchfire_table::answer::Answer;
use watchfire_table::layout::hash_name;
use watchfire_table::limits::NAME_BYTES;
use watchfire_table::{Cursor, Lookup, Moved, PoolRule, Reader, Server, Usage, WhenStale, rule};
use watchfire_wire::NodeId;
use watchfire_wire::limits::NODE_NAME_BYTES;

/// Opens a table.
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
    // SAFETY: `path` is a string by the caller's word.
    let path = unsafe { CStr::from_ptr(path) };
    let path = Path::new(OsStr::from_bytes(path.to_bytes()));
    let (reader, code) = match Reader::open(path) {
        Ok(reader) => (Box::into_raw(Box::new(reader)), 0),
        Err(refusal) => {
            if error_bytes > 0 {
                let words = refusal.to_string();
                let kept = words.len().min(error_bytes - 1);
                // SAFETY: `error` has `error_bytes` writable bytes by the
                // caller's word, and `kept` is less.
                unsafe {
                    error.copy_from_nonoverlapping(words.as_ptr().cast(), kept);
                    error.add(kept).write(0);
                }
            }
            (std::ptr::null_mut(), -refusal.errno())
        }
    };
    // SAFETY: `table` may be written by the caller's word.
    unsafe { table.write(reader) };
    code
}

/// Closes a handle.
///
/// # Safety
/// `table` must be null or come from [`watchfire_open`], and must not be used afterwards.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_close(table: *mut Reader) {
    if !table.is_null() {
        // SAFETY: it came from `Box::into_raw` in `watchfire_open`, and the
        // caller gives it up.
        drop(unsafe { Box::from_raw(table) });
    }
}

/// Looks up an origin by name.
///
/// # Safety
/// `table` must be open, `name` must point to `name_bytes` readable bytes, and `answer` must be
/// writable or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lookup(
    table: *const Reader,
    name: *const c_void,
    name_bytes: usize,
    now_ns: u64,
    answer: *mut Answer,
) -> c_int {
    // SAFETY: by the caller's word.
    let name = unsafe { bytes(name, name_bytes) };
    // SAFETY: `table` is open by the caller's word.
    let found = unsafe { &*table }.get(name, now_ns);
    // SAFETY: by the caller's word.
    unsafe { give(found.into(), answer) }
}

/// Looks a name up like [`watchfire_lookup`].
///
/// The hash is ignored: each table file has its own seed, so a hash that was computed in
/// advance cannot locate the name.
///
/// # Safety
/// As for [`watchfire_lookup`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lookup_hashed(
    table: *const Reader,
    _hash: u64,
    name: *const c_void,
    name_bytes: usize,
    now_ns: u64,
    answer: *mut Answer,
) -> c_int {
    // SAFETY: the caller meets the requirements of `watchfire_lookup`.
    unsafe { watchfire_lookup(table, name, name_bytes, now_ns, answer) }
}

/// Returns the hash of a name with seed 0, which is the hash of table layout 1.
///
/// # Safety
/// `name` must point to `name_bytes` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_hash(name: *const c_void, name_bytes: usize) -> u64 {
    // SAFETY: the caller guarantees that these bytes are readable.
    hash_name(0, unsafe { bytes(name, name_bytes) })
}

/// Returns whether to use an origin.
///
/// # Safety
/// The requirements of [`watchfire_lookup`] apply, except that `table` may be null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_use(
    table: *const Reader,
    name: *const c_void,
    name_bytes: usize,
    now_ns: u64,
    when_stale: c_int,
    answer: *mut Answer,
) -> c_int {
    // SAFETY: by the caller's word.
    let name = unsafe { bytes(name, name_bytes) };
    // SAFETY: `table` is open or null by the caller's word.
    let table = unsafe { table.as_ref() };
    let found = table.map(|table| table.get(name, now_ns));
    let usage = rule::usage(found.as_ref(), stale_choice(when_stale));
    // SAFETY: by the caller's word.
    unsafe { give(found.map_or(NO_TABLE, Answer::from), answer) };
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
    let look = |table: &Reader, at: usize| {
        // SAFETY: `at` is less than `count`, and the caller guarantees so many valid names.
        let name = unsafe { bytes((*names.add(at)).bytes, (*names.add(at)).length) };
        Some(table.get(name, now_ns))
    };
    // SAFETY: the caller meets the same requirements.
    unsafe { decide_pool(table, count, pool_rule, usages, look) }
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
    // SAFETY: the caller guarantees that both are valid for the duration of this call.
    let (table, server) = unsafe { (table.as_ref(), (*server).read()) };
    let found = table.and_then(|table| table.find(&server, now_ns));
    let missing = |table: &Reader| Lookup::NotInTable {
        freshness: table.freshness(now_ns),
    };
    let lookup = found.map(|it| it.1).or_else(|| table.map(missing));
    let origin = found.as_ref().map_or(&[][..], |it| it.0.as_bytes());
    // SAFETY: the caller guarantees the space for any origin name, and a valid `answer`.
    unsafe {
        name.copy_from_nonoverlapping(origin.as_ptr().cast(), origin.len());
        give(lookup.map_or(NO_TABLE, Answer::from), answer);
    }
    origin.len() as c_int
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
    let look = |table: &Reader, at: usize| {
        // SAFETY: `at` is less than `count`, and the caller guarantees so many valid servers.
        let server = unsafe { (*servers.add(at)).read() };
        Some(table.find(&server, now_ns)?.1)
    };
    // SAFETY: the caller meets the same requirements.
    unsafe { decide_pool(table, count, pool_rule, usages, look) }
}

/// Applies the pool rule to `count` origins, which `look` looks up by index.
///
/// # Safety
/// `table` must be open or null. Unless `count` is 0, `pool_rule` must be readable and `usages` must
/// point to `count` writable bytes.
unsafe fn decide_pool(
    table: *const Reader,
    count: usize,
    pool_rule: *const Rule,
    usages: *mut u8,
    look: impl Fn(&Reader, usize) -> Option<Lookup>,
) -> c_int {
    if count == 0 {
        return 0;
    }
    // SAFETY: the caller guarantees the pointers. A `Usage` is one byte, and zero is one of its
    // values, so the zeroed bytes are a valid slice.
    let (table, pool_rule, usages) = unsafe {
        usages.write_bytes(0, count);
        let usages = slice::from_raw_parts_mut(usages.cast::<Usage>(), count);
        (table.as_ref(), (*pool_rule).read(), usages)
    };
    c_int::from(rule::pool(&pool_rule, |at| look(table?, at), usages))
}

/// Returns a value that changes whenever the result of a lookup may have changed.
///
/// # Safety
/// `table` must be open or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_version(table: *const Reader, now_ns: u64) -> u64 {
    // SAFETY: the caller guarantees that `table` is open or null.
    unsafe { table.as_ref() }.map_or(0, |table| table.version(now_ns))
}

/// Returns the state of the POP.
///
/// # Safety
/// `table` must be open, and `since_ms` must be writable or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_pop_state(table: *const Reader, since_ms: *mut u64) -> c_int {
    // SAFETY: `table` is open by the caller's word.
    let state = unsafe { &*table }.pop_state();
    if !since_ms.is_null() {
        // SAFETY: it is not null, and then the caller vouches that it can be written.
        unsafe { since_ms.write(state.since_ms) };
    }
    c_int::from(state.condition as u8)
}

/// Returns whether the table is fresh.
///
/// # Safety
/// `table` must be open, and `age_ns` must be writable or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_fresh(
    table: *const Reader,
    now_ns: u64,
    age_ns: *mut u64,
) -> c_int {
    // SAFETY: `table` is open by the caller's word.
    let freshness = unsafe { &*table }.freshness(now_ns);
    if !age_ns.is_null() {
        // SAFETY: it is not null, and then the caller vouches that it can be written.
        unsafe { age_ns.write(freshness.age_ns) };
    }
    c_int::from(freshness.fresh)
}

/// Advances the cursor to the next origin.
///
/// # Safety
/// `table` must be open, and `name` must have space for the longest origin name. The other pointers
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
    // SAFETY: both by the caller's word.
    let (reader, cursor) = unsafe { (&*table, &mut *cursor) };
    let freshness = reader.freshness(now_ns);
    let mut found = [0; NAME_BYTES];
    match reader.next(cursor, &mut found) {
        Err(Moved) => -(Errno::EAGAIN as c_int),
        Ok(None) => 0,
        Ok(Some((length, entry))) => {
            // SAFETY: `name` has room for the longest name and the others may
            // be written, by the caller's word.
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
/// `table` must be open, and `name` must have space for the longest member name.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_node_name(
    table: *const Reader,
    node: u64,
    name: *mut c_char,
) -> c_int {
    let mut found = [0; NODE_NAME_BYTES];
    // SAFETY: `table` is open by the caller's word.
    let length = unsafe { &*table }.owner_name_into(NodeId(node), &mut found);
    let length = length.unwrap_or(0);
    // SAFETY: `name` has room for the longest node name.
    unsafe { name.copy_from_nonoverlapping(found.as_ptr().cast(), length) };
    length as c_int
}

/// Returns the description of a reason code.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_reason(reason: u8) -> *const c_char {
    reasons::WORDS[usize::from(reason)].as_ptr()
}

/// Switches to the agent's current table file.
///
/// # Safety
/// `table` must be open.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_refresh(table: *const Reader) -> c_int {
    // SAFETY: `table` is open by the caller's word.
    match unsafe { &*table }.refresh() {
        Ok(moved) => c_int::from(moved),
        Err(error) => -error.errno(),
    }
}

/// Returns the `CLOCK_MONOTONIC` time in nanoseconds.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_now_ns() -> u64 {
    watchfire_table::monotonic_ns()
}

/// The name of one origin in a pool: `watchfire_name`.
#[derive(Debug)]
#[repr(C)]
pub struct Name {
    /// The bytes of the name.
    pub bytes: *const c_void,
    /// The length of the name, in bytes.
    pub length: usize,
}

/// A server as a proxy knows it: `watchfire_server`.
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
    /// # Safety
    /// Each name must point to as many readable bytes as its length states.
    unsafe fn read(&self) -> Server<'_> {
        let names = [&self.pool, &self.name, &self.address, &self.origin];
        // SAFETY: the caller guarantees these bytes.
        let [pool, name, address, origin] = names.map(|it| unsafe { bytes(it.bytes, it.length) });
        Server::new(pool, name, address).with_origin(origin)
    }
}

/// The thresholds for a pool's panic mode: `watchfire_rule`.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Rule {
    /// The minimum number of usable origins.
    pub at_least: u32,
    /// The minimum percentage of usable origins.
    pub share_percent: u8,
    /// How to treat a stale table.
    pub when_stale: u8,
    /// Reserved. Set it to zero.
    pub reserved: u16,
}

impl Rule {
    fn read(self) -> PoolRule {
        PoolRule {
            at_least: self.at_least,
            share_percent: self.share_percent,
            when_stale: stale_choice(self.when_stale.into()),
        }
    }
}

/// Anything but the one number is the default.
const fn stale_choice(number: c_int) -> WhenStale {
    if number == WhenStale::Open as c_int {
        WhenStale::Open
    } else {
        WhenStale::Static
    }
}

/// The answer where there is no table.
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

/// The caller's bytes; none for a length of zero, whatever the pointer.
///
/// # Safety
/// Where the length is not zero, so many bytes from `start` on can be read, and
/// do not change while the answer is in use.
#[inline]
unsafe fn bytes<'a>(start: *const c_void, length: usize) -> &'a [u8] {
    if length == 0 {
        return &[];
    }
    // SAFETY: the caller vouches for these bytes; of no bytes it was not asked.
    unsafe { slice::from_raw_parts(start.cast(), length) }
}

/// Hands an answer out and says its verdict.
///
/// # Safety
/// `answer` is null, or an aligned answer can be written there.
#[inline]
unsafe fn give(found: Answer, answer: *mut Answer) -> c_int {
    if !answer.is_null() {
        // SAFETY: it is not null, and then the caller vouches that it can be written.
        unsafe { answer.write(found) };
    }
    c_int::from(found.verdict)
}

mod reasons {
    //! Every reason's words as a C string, made once.

    use std::ffi::CString;
    use std::sync::LazyLock;

    use watchfire_table::Cause;

    pub(super) static WORDS: LazyLock<Vec<CString>> = LazyLock::new(|| {
        (0..=u8::MAX)
            .map(|code| CString::new(Cause::from_code(code).words()).unwrap_or_default())
            .collect()
    });
}
