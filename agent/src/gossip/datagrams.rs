//! Sends and receives gossip datagrams, and measures how long each one waited in the socket.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::net::UdpSocket;
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt,
};
use nix::sys::time::TimeSpec;
use watchfire_wire::Time;

use crate::clock;

/// The UDP socket for gossip.
pub(super) struct Datagrams {
    pub(super) socket: UdpSocket,
    /// Whether this is an IPv6 socket, which requires IPv4 addresses in IPv4-mapped form.
    dual_stack: bool,
    /// The time at which the socket was last found empty. Any datagram read later arrived after it.
    last_empty_at: Time,
    control: Vec<u8>,
    /// The number of datagrams that could not be sent.
    pub(super) unsent: u64,
}

/// The size, source and queueing delay of a received datagram.
pub(super) struct Received {
    pub(super) bytes: usize,
    pub(super) from: SocketAddr,
    /// The time that the datagram spent in the socket's receive buffer.
    pub(super) age: Duration,
}

impl Datagrams {
    pub(super) fn new(socket: UdpSocket) -> Self {
        // If kernel timestamps are unavailable, the age of a datagram falls back to an upper bound:
        // the time since the socket was last empty.
        let _ = setsockopt(&socket, sockopt::ReceiveTimestampns, &true);
        let dual_stack = socket.local_addr().is_ok_and(|addr| addr.is_ipv6());
        Self {
            socket,
            dual_stack,
            last_empty_at: clock::now(),
            control: nix::cmsg_space!(TimeSpec),
            unsent: 0,
        }
    }

    /// Reads the next datagram into `buffer`. Returns `None` if no datagram is waiting.
    ///
    /// # Errors
    /// Returns transient errors, such as an ICMP error caused by an earlier datagram. The socket
    /// remains usable.
    pub(super) fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Option<Received>> {
        let mut slices = [IoSliceMut::new(buffer)];
        let received = recvmsg::<SockaddrStorage>(
            self.socket.as_raw_fd(),
            &mut slices,
            Some(&mut self.control),
            MsgFlags::MSG_DONTWAIT,
        );
        let message = match received {
            Ok(message) => message,
            Err(nix::Error::EAGAIN) => {
                self.last_empty_at = clock::now();
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        let bytes = message.bytes;
        let from = message.address.as_ref().and_then(to_socket_addr);
        let stamped = message.cmsgs().ok().and_then(|mut messages| {
            messages.find_map(|message| match message {
                ControlMessageOwned::ScmTimestampns(at) => Some(Duration::from(at)),
                _ => None,
            })
        });
        let Some(from) = from else {
            return Err(io::Error::other("the datagram has no source address"));
        };
        // The timestamp uses the wall clock, which can jump, so the age is capped by the monotonic
        // time since the socket was last empty.
        let max_age = clock::now().since(self.last_empty_at);
        let age = stamped.map_or(max_age, |at| {
            clock::since_unix_epoch().saturating_sub(at).min(max_age)
        });
        Ok(Some(Received { bytes, from, age }))
    }

    /// Sends one datagram to `to`, mapping an IPv4 address to IPv6 if the socket requires it. If
    /// the send buffer is full, the datagram is dropped; the gossip protocols tolerate loss.
    pub(super) fn send(&mut self, bytes: &[u8], to: SocketAddr) {
        let to = match to {
            SocketAddr::V4(v4) if self.dual_stack => {
                SocketAddr::new(v4.ip().to_ipv6_mapped().into(), v4.port())
            }
            to => to,
        };
        if self.socket.send_to(bytes, to).is_err() {
            self.unsent += 1;
        }
    }
}

fn to_socket_addr(storage: &SockaddrStorage) -> Option<SocketAddr> {
    storage
        .as_sockaddr_in()
        .map(|addr| SocketAddr::V4((*addr).into()))
        .or_else(|| {
            storage
                .as_sockaddr_in6()
                .map(|addr| canonical_addr(SocketAddr::V6((*addr).into())))
        })
}

/// Converts an IPv4-mapped IPv6 address to IPv4, the form used in member and seed lists. A socket
/// bound to `[::]` reports IPv4 peers in the mapped form.
pub(super) fn canonical_addr(addr: SocketAddr) -> SocketAddr {
    match addr.ip().to_canonical() {
        ip if ip == addr.ip() => addr,
        ip => SocketAddr::new(ip, addr.port()),
    }
}

#[cfg(test)]
mod tests {
    use std::thread::sleep;

    use super::*;

    #[test]
    fn a_dual_stack_socket_reports_ipv4_peers_with_ipv4_addresses() {
        let (both, _listener) = crate::gossip::sockets::bind("[::]:0".parse().expect("valid"))
            .expect("a dual-stack host");
        let mut both = Datagrams::new(both);
        let port = both.socket.local_addr().expect("bound").port();
        let old = std::net::UdpSocket::bind("127.0.0.1:0").expect("loopback");
        let old_addr = old.local_addr().expect("bound");
        old.send_to(b"hello", ("127.0.0.1", port)).expect("sent");
        sleep(Duration::from_millis(50));
        let mut buffer = [0; 64];
        let received = both.receive(&mut buffer).expect("read").expect("there");
        assert_eq!(received.from, old_addr);
        both.send(b"back", received.from);
        old.set_read_timeout(Some(Duration::from_secs(2)))
            .expect("set");
        let (count, from) = old.recv_from(&mut buffer).expect("answered");
        assert_eq!((count, from.port()), (4, port));
    }

    #[test]
    fn the_age_is_the_time_in_the_socket() {
        let bind = || UdpSocket::bind("127.0.0.1:0".parse().expect("valid")).expect("loopback");
        let (one, mut two) = (bind(), Datagrams::new(bind()));
        let mut buffer = [0; 64];
        assert!(two.receive(&mut buffer).expect("nothing yet").is_none());
        let to = two.socket.local_addr().expect("bound");
        // The kernel starts timestamping shortly after the option is set, so retry until it does.
        let mut tries = 0;
        let (received, took) = loop {
            let before = clock::now();
            one.send_to(b"hello", to).expect("sent");
            sleep(Duration::from_millis(30));
            let received = two.receive(&mut buffer).expect("read").expect("there");
            tries += 1;
            if received.age >= Duration::from_millis(29) || tries == 50 {
                break (received, clock::now().since(before));
            }
        };
        assert_eq!(received.from, one.local_addr().expect("bound"));
        assert_eq!(&buffer[..received.bytes], b"hello");
        assert!(
            received.age >= Duration::from_millis(29),
            "{:?}",
            received.age
        );
        assert!(received.age <= took, "{:?} of {took:?}", received.age);
        assert!(two.receive(&mut buffer).expect("no more").is_none());
    }
}
