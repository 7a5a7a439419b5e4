//! The I/O drivers, which perform the probe engine's socket actions with io_uring or epoll.

mod batching;
pub(crate) mod detection;
pub(crate) mod epoll;
pub(crate) mod features;
mod plan_cache;
mod pool;
mod ports;
mod recv_header;
mod route;
pub(crate) mod socket;
pub(crate) mod uring;
mod uring_entries;
mod uring_open;
mod uring_queue;
pub(crate) mod uring_setup;
mod uring_slots;

use core::time::Duration;
use std::io;

use watchfire_probe_core::engine::{Engine, SocketAction};
use watchfire_wire::Time;

/// The I/O backend of one probe thread.
pub(crate) trait Driver {
    /// Starts or queues the socket `actions` of `engine`. If an action fails immediately, the next
    /// call of [`dispatch_events`](Self::dispatch_events) reports the failure.
    fn perform_actions(&mut self, engine: &Engine, actions: &[SocketAction]);

    /// Blocks until an I/O event arrives or `timeout` expires.
    ///
    /// # Errors
    ///
    /// Fails if the driver is permanently broken, in which case the probe thread must exit.
    fn wait_for_events(&mut self, timeout: Duration) -> io::Result<()>;

    /// Passes all I/O events that have occurred to `engine`, with `now` as their time. Returns
    /// `true` if another thread has signalled the wake-up eventfd.
    ///
    /// # Errors
    ///
    /// Fails if the driver is permanently broken, in which case the probe thread must exit.
    fn dispatch_events(&mut self, engine: &mut Engine, now: Time) -> io::Result<bool>;
}

/// Returns the OS error number of `error`, or `EINVAL` if it has none.
fn errno_of(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EINVAL)
}

/// The size of a receive buffer, in bytes. One receive operation returns at most this much data.
pub(crate) const RECEIVE_BYTES: usize = 4_096;
