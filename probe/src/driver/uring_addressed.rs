//! Sockets whose local address a probe needs, for a PROXY v1 line.
//!
//! `getsockname` does not take the direct descriptors that the io_uring driver uses. Such a
//! socket is therefore created by a system call and registered with the ring. Its regular
//! descriptor is closed as soon as the address has been read.

use core::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};

use socket2::{Domain, Socket, Type};
use watchfire_probe_core::engine::{Engine, Slot};

use super::socket::local_addr;

/// A TCP socket that has a regular descriptor.
pub(super) struct AddressedSocket {
    socket: Socket,
    /// The descriptor, at a stable address from which the kernel reads it.
    pub(super) fd: RawFd,
    peer: SocketAddr,
}

impl AddressedSocket {
    /// Creates a socket for the probe on `slot`, if that probe needs its addresses.
    ///
    /// # Errors
    ///
    /// The error number with which the socket could not be created.
    pub(super) fn if_needed(engine: &Engine, slot: Slot) -> Result<Option<Box<Self>>, i32> {
        if !engine.needs_addresses(slot) {
            return Ok(None);
        }
        let peer = engine.target(slot).addr;
        let socket = Socket::new(Domain::for_address(peer), Type::STREAM, None)
            .map_err(|error| error.raw_os_error().unwrap_or(libc::EINVAL))?;
        let fd = socket.as_raw_fd();
        Ok(Some(Box::new(Self { socket, fd, peer })))
    }

    /// Passes the addresses of the established connection to `engine`.
    pub(super) fn report(&self, engine: &mut Engine, slot: Slot) {
        if let Some(local) = local_addr(&self.socket) {
            engine.set_addresses(slot, local, self.peer);
        }
    }
}
