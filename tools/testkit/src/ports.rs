//! Ports for programs that must be told where to listen.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};
use std::sync::atomic::{AtomicU32, Ordering};

/// Below those that the kernel gives to clients and to whoever asks for any: one of those could
/// be taken before the program has it.
const PORTS: Range<u32> = 20_000..32_000;

/// Processes that run beside each other begin so far apart.
const PORTS_PER_PROCESS: u32 = 997;

/// So many different TCP addresses on 127.0.0.1. Panics if the host has none left.
#[must_use]
pub fn free_addrs(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| localhost(free_port())).collect()
}

/// The port of one such address.
#[must_use]
pub fn free_port() -> u16 {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id().wrapping_mul(PORTS_PER_PROCESS);
    let next = |_| {
        let place = first.wrapping_add(TAKEN.fetch_add(1, Ordering::Relaxed));
        u16::try_from(PORTS.start + place % (PORTS.end - PORTS.start)).expect("a port")
    };
    // Not by binding it: a program that another test starts just then would hold it for a moment.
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
