//! The C functions for failure reports.

use std::ffi::{c_char, c_int, c_void};
use std::mem::MaybeUninit;

use nix::errno::Errno;
use watchfire_table::{ReportError, Reporter};

use super::{bytes_from_raw, read_path};

/// Creates a handle for reporting failed requests to the agent's socket at `path`.
///
/// # Safety
/// `path` must be a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_reporter_open(
    path: *const c_char,
    reporter: &mut MaybeUninit<Option<Box<Reporter>>>,
) -> c_int {
    // SAFETY: The caller guarantees that `path` is NUL-terminated.
    let (handle, code) = match Reporter::open(unsafe { read_path(path) }) {
        Ok(opened) => (Some(Box::new(opened)), 0),
        Err(error) => (None, -error.errno()),
    };
    reporter.write(handle);
    code
}

/// Closes a reporter.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_reporter_close(reporter: Option<Box<Reporter>>) {
    drop(reporter);
}

/// Reports a failed request to the origin `name`.
///
/// # Safety
/// `name` must point to `name_bytes` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_report(
    reporter: Option<&Reporter>,
    name: *const c_void,
    name_bytes: usize,
) -> c_int {
    // SAFETY: The caller guarantees that these bytes are readable.
    encode_result(reporter.map(|it| it.report(unsafe { bytes_from_raw(name, name_bytes) })))
}

/// Reports that the proxy failed to connect to the origin `name`.
///
/// # Safety
/// The requirements of [`watchfire_report`] apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_report_connect_failure(
    reporter: Option<&Reporter>,
    name: *const c_void,
    name_bytes: usize,
) -> c_int {
    // SAFETY: The caller guarantees that these bytes are readable.
    let name = unsafe { bytes_from_raw(name, name_bytes) };
    encode_result(reporter.map(|it| it.report_connect_failure(name)))
}

/// Returns 0 or a negative errno. `result` is `None` if the reporter is null.
fn encode_result(result: Option<Result<(), ReportError>>) -> c_int {
    match result {
        None => -(Errno::EBADF as c_int),
        Some(result) => result.map_or_else(|error| -error.errno(), |()| 0),
    }
}
