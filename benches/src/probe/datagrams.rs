//! Minimal UDP origins, each on its own thread. They do as little work as possible, so that the
//! measurement reflects the cost of the probe.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

/// The address on which the test servers listen. It differs from the probes' source address,
/// because a socket that could connect to itself is recreated for each probe.
pub(super) const HERE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Starts a UDP echo server and returns its address.
pub(super) fn echo() -> io::Result<SocketAddr> {
    serve(|_| {})
}

/// Starts a DNS server that answers every query with NOERROR and no records, and returns its
/// address.
pub(super) fn dns() -> io::Result<SocketAddr> {
    serve(|datagram| {
        if let Some(flags) = datagram.get_mut(2) {
            *flags |= 0x80;
        }
    })
}

/// Starts a server that answers every QUIC packet with a Version Negotiation packet for version 1,
/// and returns its address.
pub(super) fn quic() -> io::Result<SocketAddr> {
    serve(|datagram| {
        if let Some(answer) = negotiation(datagram) {
            *datagram = answer;
        }
    })
}

/// Builds a QUIC Version Negotiation reply to `packet`, with the source and destination connection
/// IDs swapped.
fn negotiation(packet: &[u8]) -> Option<Vec<u8>> {
    let id = |at: usize| packet.get(at..=at + usize::from(*packet.get(at)?));
    let destination = id(5)?;
    let source = id(5 + destination.len())?;
    Some([&[0x80, 0, 0, 0, 0], source, destination, &[0, 0, 0, 1]].concat())
}

fn serve(answer: impl Fn(&mut Vec<u8>) + Send + 'static) -> io::Result<SocketAddr> {
    let socket = UdpSocket::bind((HERE, 0))?;
    let addr = socket.local_addr()?;
    std::thread::spawn(move || {
        let mut buffer = [0; 2_048];
        loop {
            let Ok((length, peer)) = socket.recv_from(&mut buffer) else {
                return;
            };
            let mut datagram = buffer[..length].to_vec();
            answer(&mut datagram);
            // If the send fails, the probe is counted as failed.
            let _ = socket.send_to(&datagram, peer);
        }
    });
    Ok(addr)
}
