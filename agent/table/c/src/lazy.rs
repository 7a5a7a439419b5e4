//! The C functions that open a table at its first use, and retry.

use std::ffi::{CStr, CString, OsStr, c_char, c_void};
use std::os::unix::ffi::OsStrExt as _;
use std::ptr;

use watchfire_table::{LazyReader, Reader, ReturnReason};

/// Creates a handle for the table at `path`, without accessing the file.
///
/// # Safety
/// `path` must be a NUL-terminated string. Any thread that uses the handle must be able to call
/// `observe` with `context`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lazy_new(
    path: *const c_char,
    observe: Option<unsafe extern "C" fn(*mut c_void, *const c_char)>,
    context: *mut c_void,
) -> *mut LazyReader {
    // SAFETY: The caller guarantees that `path` is NUL-terminated.
    let path = unsafe { CStr::from_ptr(path) };
    let mut reader = LazyReader::new(OsStr::from_bytes(path.to_bytes()));
    if let Some(observe) = observe {
        let context = context.expose_provenance();
        reader = reader.with_observer(move |error| {
            let text = error.map(|it| CString::new(it.to_string()).unwrap_or_default());
            let text = text.as_deref().map_or(ptr::null(), CStr::as_ptr);
            // SAFETY: The function receives its caller's own context, and a string that outlives
            // the call.
            unsafe { observe(ptr::with_exposed_provenance_mut(context), text) };
        });
    }
    Box::into_raw(Box::new(reader))
}

/// Returns the table, or null while it cannot be opened.
///
/// # Safety
/// `lazy` must come from [`watchfire_lazy_new`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lazy_table(
    lazy: *const LazyReader,
    now_ns: u64,
) -> *const Reader {
    // SAFETY: The caller guarantees that `lazy` is valid.
    let table = unsafe { &*lazy }.table(now_ns);
    table.map_or(ptr::null(), ptr::from_ref)
}

/// Reports the state of the integration `name` to the table's agent.
///
/// # Safety
/// `lazy` must come from [`watchfire_lazy_new`], and `name` must be a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lazy_heartbeat(
    lazy: *const LazyReader,
    name: *const c_char,
    servers: usize,
    matched: usize,
    now_ns: u64,
) {
    // SAFETY: The caller guarantees that `lazy` is valid, and that `name` is NUL-terminated.
    let (lazy, name) = unsafe { (&*lazy, CStr::from_ptr(name)) };
    lazy.send_heartbeat(&name.to_string_lossy(), servers, matched, now_ns);
}

/// Makes the next heartbeats say that a pool has taken `servers` back.
///
/// # Safety
/// `pool` must point to `pool_bytes` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lazy_note_return(
    lazy: &LazyReader,
    pool: *const c_void,
    pool_bytes: usize,
    servers: usize,
    reason: ReturnReason,
    now_ns: u64,
) {
    // SAFETY: The caller guarantees that these bytes are readable.
    let pool = unsafe { super::bytes_from_raw(pool, pool_bytes) };
    lazy.note_return(&String::from_utf8_lossy(pool), servers, reason, now_ns);
}

/// Reports to the table's agent that the integration `name` cannot work because of `problem`.
///
/// # Safety
/// `name` and `problem` must be NUL-terminated strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lazy_problem(
    lazy: &LazyReader,
    name: *const c_char,
    problem: *const c_char,
) {
    // SAFETY: The caller guarantees that each string is NUL-terminated.
    let read = |text| unsafe { CStr::from_ptr(text) }.to_string_lossy();
    lazy.send_problem(&read(name), &read(problem));
}

/// Frees a handle, and closes its table.
///
/// # Safety
/// `lazy` must be null or a handle that is not used afterwards, and neither is its table.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lazy_free(lazy: *mut LazyReader) {
    if !lazy.is_null() {
        // SAFETY: The pointer comes from `watchfire_lazy_new`, and is not used again.
        drop(unsafe { Box::from_raw(lazy) });
    }
}
