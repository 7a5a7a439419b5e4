//! Ports for programs that must be told where to listen. They were free a moment ago; nothing
//! keeps them so.

use std::net::{SocketAddr, TcpListener};

/// So many different TCP addresses on 127.0.0.1. Panics if the host has none left.
#[must_use]
pub fn free_addrs(count: usize) -> Vec<SocketAddr> {
    // All are held at once, or the kernel could name one twice.
    let held: Vec<_> = (0..count)
        .map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port"))
        .collect();
    held.iter()
        .map(|socket| socket.local_addr().expect("it is bound"))
        .collect()
}

/// The port of one such address.
#[must_use]
pub fn free_port() -> u16 {
    free_addrs(1)[0].port()
}
