//! The C functions that open a table at its first use, and retry.

use std::ffi::{CStr, CString, c_char, c_void};
use std::ptr;

use watchfire_table::{LazyReader, Reader, ReturnReason};

use super::{bytes_from_raw, read_lossy, read_path};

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
) -> Box<LazyReader> {
    // SAFETY: The caller guarantees that `path` is NUL-terminated.
    let mut reader = LazyReader::new(unsafe { read_path(path) });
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
    Box::new(reader)
}

/// Returns the table, or null while it cannot be opened.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_lazy_table(lazy: &LazyReader, now_ns: u64) -> Option<&Reader> {
    lazy.table(now_ns)
}

/// Reports the state of the integration `name` to the table's agent.
///
/// # Safety
/// `name` must be a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_lazy_heartbeat(
    lazy: &LazyReader,
    name: *const c_char,
    servers: usize,
    matched: usize,
    now_ns: u64,
) {
    // SAFETY: The caller guarantees that `name` is NUL-terminated.
    lazy.send_heartbeat(&unsafe { read_lossy(name) }, servers, matched, now_ns);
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
    let pool = unsafe { bytes_from_raw(pool, pool_bytes) };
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
    unsafe { lazy.send_problem(&read_lossy(name), &read_lossy(problem)) };
}

/// Frees a handle, and closes its table.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_lazy_free(lazy: Option<Box<LazyReader>>) {
    drop(lazy);
}
