//! The C functions for failure reports.

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;
use watchfire_table::Reporter;

use super::bytes_from_raw;

/// Creates a handle for reporting failed requests to the agent's socket at `path`.
///
/// # Safety
/// `path` must be a NUL-terminated string, and `reporter` must be writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_reporter_open(
    path: *const c_char,
    reporter: *mut *mut Reporter,
) -> c_int {
    // SAFETY: The caller guarantees that `path` is NUL-terminated.
    let path = unsafe { CStr::from_ptr(path) };
    let (handle, code) = match Reporter::open(Path::new(OsStr::from_bytes(path.to_bytes()))) {
        Ok(opened) => (Box::into_raw(Box::new(opened)), 0),
        Err(error) => (std::ptr::null_mut(), -error.errno()),
    };
    // SAFETY: The caller guarantees that `reporter` is writable.
    unsafe { reporter.write(handle) };
    code
}

/// Closes a reporter.
///
/// # Safety
/// `reporter` must be null or come from [`watchfire_reporter_open`], and must not be used
/// afterwards.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_reporter_close(reporter: *mut Reporter) {
    if !reporter.is_null() {
        // SAFETY: The pointer came from `Box::into_raw`, and the caller no longer uses it.
        drop(unsafe { Box::from_raw(reporter) });
    }
}

/// Reports a failed request to the origin `name`.
///
/// # Safety
/// `reporter` must be null or open, and `name` must point to `name_bytes` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_report(
    reporter: *const Reporter,
    name: *const c_void,
    name_bytes: usize,
) -> c_int {
    // SAFETY: The caller guarantees that `reporter` is null or open.
    let Some(reporter) = (unsafe { reporter.as_ref() }) else {
        return -(Errno::EBADF as c_int);
    };
    // SAFETY: The caller guarantees that these bytes are readable.
    let name = unsafe { bytes_from_raw(name, name_bytes) };
    match reporter.report(name) {
        Ok(()) => 0,
        Err(error) => -error.errno(),
    }
}

/// Reports that the proxy failed to connect to the origin `name`.
///
/// # Safety
/// The requirements of [`watchfire_report`] apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_report_connect_failure(
    reporter: *const Reporter,
    name: *const c_void,
    name_bytes: usize,
) -> c_int {
    // SAFETY: The caller guarantees that `reporter` is null or open, and that `name` is readable.
    let (reporter, name) = unsafe { (reporter.as_ref(), bytes_from_raw(name, name_bytes)) };
    match reporter.map(|it| it.report_connect_failure(name)) {
        None => -(Errno::EBADF as c_int),
        Some(result) => result.map_or_else(|error| -error.errno(), |()| 0),
    }
}
