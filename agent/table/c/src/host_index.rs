//! The C functions of the index of origins that are named after a host name.

use std::ffi::{c_char, c_int};

use watchfire_table::{HostIndex, Reader};

use super::ServerNames;

/// Creates an empty index.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_host_index_new() -> Box<HostIndex> {
    Box::default()
}

/// Copies the name of the entry for `server` to `origin`. Returns its length, or 0 if there is none.
///
/// # Safety
/// The names of `server` must be readable, and `origin` must have space for the longest origin name.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_host_index_find(
    index: &mut HostIndex,
    table: Option<&Reader>,
    server: &ServerNames,
    is_only_server: c_int,
    now_ns: u64,
    origin: *mut c_char,
) -> usize {
    // SAFETY: The caller guarantees that the names are readable.
    let server = unsafe { server.as_server() };
    let address = String::from_utf8_lossy(server.address).parse().ok();
    let name = address
        .and_then(|address| index.find(table?, server.pool, address, is_only_server != 0, now_ns))
        .unwrap_or_default();
    // SAFETY: The caller guarantees that `origin` has space for any name of the table.
    unsafe { origin.copy_from_nonoverlapping(name.as_ptr().cast(), name.len()) };
    name.len()
}

/// Frees an index.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_host_index_free(index: Option<Box<HostIndex>>) {
    drop(index);
}
