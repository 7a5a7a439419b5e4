//! What carries out the engine's actions: io_uring or epoll.

mod batching;
mod envelope;
pub(crate) mod epoll;
pub(crate) mod features;
mod pool;
mod ports;
mod route;
pub(crate) mod socket;
pub(crate) mod trials;
pub(crate) mod uring;
mod uring_entries;
mod uring_open;
mod uring_queue;
pub(crate) mod uring_setup;
mod uring_slots;
mod ways;

use core::time::Duration;
use std::io;

use watchfire_probe_core::engine::{Engine, SocketAction};
use watchfire_wire::Time;

/// One thread's way to the kernel.
pub(crate) trait Driver {
    /// Carries out `actions` for `engine`, or takes note of them. What fails
    /// at once becomes an event of the next reaping.
    fn carry_out(&mut self, engine: &Engine, actions: &[SocketAction]);

    /// Waits until something happened, at most `timeout`.
    ///
    /// # Errors
    ///
    /// The driver is broken for good; its thread cannot go on.
    fn wait(&mut self, timeout: Duration) -> io::Result<()>;

    /// Tells `engine` everything that has happened, as of `now`. Returns
    /// whether another thread asked for attention.
    ///
    /// # Errors
    ///
    /// The driver is broken for good; its thread cannot go on.
    fn reap(&mut self, engine: &mut Engine, now: Time) -> io::Result<bool>;
}

/// Returns the number of `error`, or `EINVAL` if it has none.
fn errno(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EINVAL)
}

/// Bytes received at once.
pub(crate) const RECEIVE_BYTES: usize = 4_096;
