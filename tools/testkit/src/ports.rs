//! Allocates ports for programs that need a port in their configuration.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};
use std::sync::atomic::{AtomicU32, Ordering};

/// The ports that tests may allocate. They are below the ephemeral range, because the kernel could
/// assign an ephemeral port to another socket before the test's server binds it.
const PORTS: Range<u32> = 20_000..32_000;

/// The multiplier that maps a process ID to the first port that the process tries, so that
/// concurrent test processes start far apart.
const PORTS_PER_PROCESS: u32 = 997;

/// Returns `count` different free TCP addresses on 127.0.0.1. Panics if no port is free.
#[must_use]
pub fn free_addrs(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| localhost(free_port())).collect()
}

/// Returns a free TCP port on 127.0.0.1, and reserves it until this process ends.
#[must_use]
pub fn free_port() -> u16 {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id().wrapping_mul(PORTS_PER_PROCESS);
    let next = |_| {
        let index = first.wrapping_add(TAKEN.fetch_add(1, Ordering::Relaxed));
        u16::try_from(PORTS.start + index % (PORTS.end - PORTS.start)).expect("a port")
    };
    // Test by connecting. A child process that another thread forks would briefly inherit a bound
    // socket.
    let is_free = |port: &u16| TcpStream::connect(localhost(*port)).is_err();
    let mut reserved = PORTS.map(next).filter(|port| reserve(*port));
    reserved.find(is_free).expect("a free port")
}

/// Reserves `port` against other test processes until this process ends. Returns `false` if it
/// is reserved already.
///
/// Between [`free_port`] and the server's `bind`, and while a server restarts, the port looks
/// free. The reservation is an abstract socket, which has the same scope as the port (the network
/// namespace) and leaves nothing behind.
fn reserve(port: u16) -> bool {
    let name = UnixAddr::from_abstract_name(format!("watchfire-test-port-{port}"));
    let socket = name.and_then(|name| UnixDatagram::bind_addr(&name));
    socket.map(std::mem::forget).is_ok()
}

fn localhost(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_reserved_before_anything_listens_on_it() {
        assert!(!reserve(free_port()));
    }
}
