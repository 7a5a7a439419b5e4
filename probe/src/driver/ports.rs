//! Selects local ports in user space, for port ranges that the kernel cannot enforce.
//!
//! The kernel lacks `IP_LOCAL_PORT_RANGE` before Linux 6.3, and it ignores a range that lies
//! outside `net.ipv4.ip_local_port_range`. As with the kernel's own selection, TCP connections to
//! different destinations can share a port.

use core::net::SocketAddr;
use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::host;
use crate::limits::PORT_ATTEMPTS;

/// A range of ports, both ends included.
pub(crate) type Ports = (u16, u16);

/// Returns whether two ranges have a port in common.
pub(super) const fn ranges_overlap(a: Ports, b: Ports) -> bool {
    a.0 <= b.1 && b.0 <= a.1
}

/// The index of the source address, the local port and the destination of a connection.
type Connection = (usize, u16, SocketAddr);

/// Tracks the local ports that the probe threads have selected, so that no two connections use the
/// same address and port pair.
#[derive(Debug)]
pub(super) struct PortAllocator {
    leased: Mutex<HashSet<Connection>>,
    /// The ranges in `net.ipv4.ip_local_reserved_ports`.
    reserved: Vec<Ports>,
}

/// Reserves a local port for one destination until it is dropped.
pub(super) struct PortLease(Arc<PortAllocator>, Connection);

impl PortAllocator {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            leased: Mutex::default(),
            reserved: host::reserved_ports(),
        })
    }

    /// Leases a local port from `low` to `high` for a connection to `target`. Calls `bind` with
    /// successive ports, starting at a random one, until it succeeds.
    ///
    /// # Errors
    ///
    /// Returns `EADDRINUSE` if [`PORT_ATTEMPTS`] ports were unavailable, or the error of `bind` if
    /// another port would not help.
    pub(super) fn lease_port(
        self: &Arc<Self>,
        (low, high): Ports,
        (source, target): (usize, SocketAddr),
        bind: impl Fn(u16) -> io::Result<()>,
    ) -> io::Result<PortLease> {
        let count = u64::from(high - low) + 1;
        let first = RandomState::new().hash_one(()) % count;
        let candidates = (first..first + count)
            .map(|offset| low + (offset % count) as u16)
            // A socket whose local and remote addresses are equal connects to itself.
            .filter(|&port| port != target.port() && !self.is_reserved(port));
        for port in candidates.take(PORT_ATTEMPTS) {
            let connection = (source, port, target);
            if !self.lock_leases().insert(connection) {
                continue;
            }
            let lease = PortLease(Arc::clone(self), connection);
            match bind(port) {
                Ok(()) => return Ok(lease),
                Err(error) if error.raw_os_error() == Some(libc::EADDRINUSE) => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::from_raw_os_error(libc::EADDRINUSE))
    }

    fn is_reserved(&self, port: u16) -> bool {
        (self.reserved.iter()).any(|&(low, high)| (low..=high).contains(&port))
    }

    fn lock_leases(&self) -> MutexGuard<'_, HashSet<Connection>> {
        self.leased.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for PortLease {
    fn drop(&mut self) {
        self.0.lock_leases().remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_leased_once_per_destination() {
        let allocator = Arc::new(PortAllocator {
            leased: Mutex::default(),
            reserved: vec![(5_001, 5_002)],
        });
        // Port 5000 is the destination's, and another process holds port 5003.
        let lease = |host: u8| {
            let target = ([192, 0, 2, host], 5_000).into();
            allocator.lease_port((5_000, 5_004), (0, target), |port| match port {
                5_003 => Err(io::Error::from_raw_os_error(libc::EADDRINUSE)),
                _ => Ok(()),
            })
        };
        let first = lease(1).unwrap();
        assert_eq!(first.1.1, 5_004);
        let exhausted = lease(1).err().and_then(|error| error.raw_os_error());
        assert_eq!(exhausted, Some(libc::EADDRINUSE));
        assert!(lease(2).is_ok());
        drop(first);
        assert!(lease(1).is_ok());
    }
}
