//! Wakes a probe thread through an eventfd that its driver monitors.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use nix::sys::eventfd::{EfdFlags, EventFd};

/// The eventfd that wakes one probe thread. Several signals before the thread wakes count as one.
#[derive(Debug)]
pub(crate) struct WakeFd(EventFd);

impl WakeFd {
    pub(crate) fn new() -> io::Result<Self> {
        // The eventfd is blocking, because the io_uring driver's read must wait for a signal. The
        // epoll driver reads it only after it has been signalled.
        Ok(Self(EventFd::from_value_and_flags(
            0,
            EfdFlags::EFD_CLOEXEC,
        )?))
    }

    /// Signals the eventfd, which wakes the probe thread.
    pub(crate) fn signal(&self) {
        let _ = self.0.write(1);
    }

    /// Resets the eventfd. The epoll driver calls this after it has seen the eventfd become
    /// readable.
    pub(crate) fn drain(&self) {
        let _ = self.0.read();
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
