//! The C functions that find the pools which the table's recent writes have affected.

use std::ffi::{c_int, c_void};

use watchfire_table::{Changes, Reader, Tracker};

use super::ServerNames;

/// Creates a tracker that watches no pool.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_tracker_new() -> Box<Tracker> {
    Box::default()
}

/// Frees a tracker.
#[unsafe(no_mangle)]
pub extern "C" fn watchfire_tracker_free(tracker: Option<Box<Tracker>>) {
    drop(tracker);
}

/// Sets the servers of `pool`, which is any value that identifies the pool to the caller.
///
/// # Safety
/// `servers` must point to `count` valid servers.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_tracker_watch(
    tracker: &mut Tracker,
    pool: *mut c_void,
    servers: *const ServerNames,
    count: usize,
) {
    // SAFETY: `at` is less than `count`, and the caller guarantees `count` valid servers.
    let servers = (0..count).map(|at| unsafe { (*servers.add(at)).as_server() });
    tracker.watch(pool.expose_provenance(), servers);
}

/// Reads the writes since the last poll, and calls `report` for each affected pool.
///
/// # Safety
/// `report` must accept the watched pools, and must not use `tracker`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn watchfire_tracker_poll(
    tracker: &mut Tracker,
    table: Option<&Reader>,
    now_ns: u64,
    report: Option<unsafe extern "C" fn(*mut c_void)>,
) -> c_int {
    let report = |pool| {
        if let Some(report) = report {
            // SAFETY: The function receives a value that its caller passed to the tracker.
            unsafe { report(std::ptr::with_exposed_provenance_mut(pool)) };
        }
    };
    match table.map(|table| tracker.poll(table, now_ns, report)) {
        None | Some(Changes::None) => 0,
        Some(Changes::Listed) => 1,
        Some(_) => 2,
    }
}
