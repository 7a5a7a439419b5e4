//! Tests whether this server has a route to an address, without sending a packet.

use std::net::SocketAddr;

use nix::errno::Errno;
use socket2::{Domain, Socket, Type};

/// Returns `true` only if the kernel reports that it cannot reach `address`.
pub(super) fn lacks_route(address: SocketAddr) -> bool {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None);
    let error = socket
        .and_then(|socket| socket.connect(&address.into()))
        .err();
    matches!(
        error
            .and_then(|error| error.raw_os_error())
            .map(Errno::from_raw),
        Some(Errno::ENETUNREACH | Errno::EHOSTUNREACH | Errno::EADDRNOTAVAIL | Errno::EAFNOSUPPORT)
    )
}
