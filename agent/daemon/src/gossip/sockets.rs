//! Binds the gossip address: a UDP socket and a TCP listener on the same port.

use std::io;
use std::net::SocketAddr;

use mio::net::{TcpListener, TcpStream, UdpSocket};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use crate::gossip_source::{SEGMENT_BYTES, prepare_connection};
use crate::limits::SOCKET_RECEIVE_BYTES;

/// The listen backlog of the TCP listener. The kernel refuses further pending connections.
const BACKLOG: i32 = 64;

/// Binds a UDP socket and a TCP listener to `addr`. If either fails, neither stays bound.
pub(crate) fn bind(addr: SocketAddr) -> Result<(UdpSocket, TcpListener), String> {
    let error = |protocol| move |source: io::Error| describe_bind_error(addr, protocol, source);
    let udp = bind_udp(addr).map_err(error("UDP"))?;
    let tcp = bind_tcp(addr).map_err(error("TCP"))?;
    Ok((udp, tcp))
}

fn bind_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    enable_dual_stack(&socket, addr)?;
    // The kernel may grant a smaller buffer, which only increases loss during a burst.
    let _ = socket.set_recv_buffer_size(SOCKET_RECEIVE_BYTES);
    socket.bind(&SockAddr::from(addr))?;
    Ok(UdpSocket::from_std(socket.into()))
}

fn bind_tcp(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    enable_dual_stack(&socket, addr)?;
    // SO_REUSEADDR lets a restarted agent bind despite connections in TIME_WAIT. Binding still
    // fails if another process is listening on the port.
    socket.set_reuse_address(true)?;
    socket.set_tcp_mss(SEGMENT_BYTES)?;
    socket.bind(&SockAddr::from(addr))?;
    socket.listen(BACKLOG)?;
    Ok(TcpListener::from_std(socket.into()))
}

/// Starts a TCP connection to the member at `to`, without waiting for the handshake.
pub(super) fn connect(from: Option<SocketAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = prepare_connection(from, to)?;
    match socket.connect(&SockAddr::from(to)) {
        Err(error) if error.raw_os_error() != Some(nix::libc::EINPROGRESS) => Err(error),
        _ => Ok(TcpStream::from_std(socket.into())),
    }
}

/// Makes `socket` accept IPv4 as well if `addr` is `[::]`, regardless of the `net.ipv6.bindv6only`
/// sysctl.
fn enable_dual_stack(socket: &Socket, addr: SocketAddr) -> io::Result<()> {
    if addr.is_ipv6() && addr.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    Ok(())
}

fn describe_bind_error(addr: SocketAddr, protocol: &str, error: io::Error) -> String {
    let start = format!("failed to listen on {addr} ({protocol})");
    let port = addr.port();
    match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "{start}: the port is already in use\n  \
             help: find the process with `ss -lunp sport = :{port}` and `ss -ltnp sport = :{port}`, \
             or change gossip.bind"
        ),
        io::ErrorKind::AddrNotAvailable => format!(
            "{start}: the address is not assigned to this host\n  \
             help: set gossip.bind to one of the addresses that `ip address` lists"
        ),
        _ => format!("{start}: {error}\n  help: check gossip.bind and the agent's permissions"),
    }
}

#[cfg(test)]
mod tests {
    use socket2::SockRef;

    use super::*;

    /// The peer is an ordinary socket, which sets no limit of its own.
    #[test]
    fn both_ends_limit_the_segments_that_their_peer_sends() {
        let any_port: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let ours = bind_tcp(any_port).unwrap();
        let client = std::net::TcpStream::connect(ours.local_addr().unwrap()).unwrap();
        let theirs = std::net::TcpListener::bind(any_port).unwrap();
        let _connecting =
            connect("127.0.0.9:0".parse().ok(), theirs.local_addr().unwrap()).unwrap();
        let (accepted, from) = theirs.accept().unwrap();
        assert_eq!(from.ip().to_string(), "127.0.0.9");
        for peer in [client, accepted] {
            assert!(SockRef::from(&peer).tcp_mss().unwrap() <= SEGMENT_BYTES);
        }
    }
}
