//! Sends and receives gossip datagrams, and measures how long each one waited in the socket.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::net::UdpSocket;
use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use nix::sys::time::TimeSpec;
use watchfire_wire::Time;

use crate::clock;
use crate::gossip_source::SourceAddress;

/// The UDP socket for gossip.
pub(super) struct Datagrams {
    pub(super) socket: UdpSocket,
    /// Whether this is an IPv6 socket, which requires IPv4 addresses in IPv4-mapped form.
    dual_stack: bool,
    /// The source address, unless the socket is bound to one.
    source: Option<SourceAddress>,
    /// The sender of the datagram that is being handled, and the local address to which it was sent. A
    /// joining agent accepts a reply only from the address under which it knows its seed.
    reply_path: Option<(SocketAddr, IpAddr)>,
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
    pub(super) fn new(socket: UdpSocket, source: SourceAddress) -> Self {
        // If kernel timestamps are unavailable, the age of a datagram falls back to an upper bound:
        // the time since the socket was last empty.
        let _ = setsockopt(&socket, sockopt::ReceiveTimestampns, &true);
        let local = socket.local_addr().ok();
        let dual_stack = local.is_some_and(|addr| addr.is_ipv6());
        let is_wildcard = local.is_some_and(|addr| addr.ip().is_unspecified());
        let _ = match dual_stack {
            true => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &is_wildcard),
            false => setsockopt(&socket, sockopt::Ipv4PacketInfo, &is_wildcard),
        };
        Self {
            socket,
            dual_stack,
            source: is_wildcard.then_some(source),
            reply_path: None,
            last_empty_at: clock::now(),
            control: nix::cmsg_space!(TimeSpec, in6_pktinfo),
            unsent: 0,
        }
    }

    /// Reads the next datagram into `buffer`. Returns `None` if no datagram is waiting.
    ///
    /// # Errors
    /// Returns transient errors, such as an ICMP error caused by an earlier datagram. The socket
    /// remains usable.
    pub(super) fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Option<Received>> {
        self.reply_path = None;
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
        let (mut stamped, mut local) = (None, None);
        for control in message.cmsgs().into_iter().flatten() {
            match control {
                ControlMessageOwned::ScmTimestampns(at) => stamped = Some(Duration::from(at)),
                // `ipi_spec_dst` is zero if the datagram arrived before the option was set.
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    local = Some(Ipv4Addr::from(info.ipi_addr.s_addr.to_ne_bytes()).into());
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => {
                    local = Some(IpAddr::from(info.ipi6_addr.s6_addr).to_canonical());
                }
                _ => {}
            }
        }
        self.reply_path = from.zip(local);
        let Some(from) = from else {
            return Err(io::Error::other("the datagram has no source address"));
        };
        // The timestamp uses the wall clock, which can jump, so the age is capped by the monotonic
        // time since the socket was last empty.
        let max_age = clock::now().saturating_duration_since(self.last_empty_at);
        let age = stamped.map_or(max_age, |at| {
            clock::since_unix_epoch().saturating_sub(at).min(max_age)
        });
        Ok(Some(Received { bytes, from, age }))
    }

    /// Sends one datagram to `to`, mapping an IPv4 address to IPv6 if the socket requires it. If
    /// the send buffer is full, the datagram is dropped; the gossip protocols tolerate loss.
    pub(super) fn send(&mut self, bytes: &[u8], to: SocketAddr) {
        let from = match self.reply_path {
            Some((sender, local)) if sender == to => Some(local),
            _ => (self.source.as_mut())
                .and_then(|source| Some(source.select(clock::now(), to)?.ip())),
        };
        let to = match to {
            SocketAddr::V4(v4) if self.dual_stack => {
                SocketAddr::new(v4.ip().to_ipv6_mapped().into(), v4.port())
            }
            to => to,
        };
        // The host may have lost that address.
        let is_sent = from.is_some_and(|from| self.send_from(from, bytes, to).is_ok());
        if !is_sent && self.socket.send_to(bytes, to).is_err() {
            self.unsent += 1;
        }
    }

    fn send_from(&self, from: IpAddr, bytes: &[u8], to: SocketAddr) -> nix::Result<usize> {
        let send = |source: ControlMessage<'_>| {
            let (data, to) = ([IoSlice::new(bytes)], SockaddrStorage::from(to));
            let socket = self.socket.as_raw_fd();
            sendmsg(socket, &data, &[source], MsgFlags::empty(), Some(&to))
        };
        match from {
            IpAddr::V4(ip) => send(ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr {
                    s_addr: u32::from_ne_bytes(ip.octets()),
                },
                ipi_addr: in_addr { s_addr: 0 },
            })),
            IpAddr::V6(ip) => send(ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
                ipi6_addr: in6_addr {
                    s6_addr: ip.octets(),
                },
                ipi6_ifindex: 0,
            })),
        }
    }
}

fn to_socket_addr(storage: &SockaddrStorage) -> Option<SocketAddr> {
    match storage.as_sockaddr_in() {
        Some(&addr) => Some(SocketAddr::V4(addr.into())),
        None => storage
            .as_sockaddr_in6()
            .map(|&addr| canonical_addr(SocketAddr::V6(addr.into()))),
    }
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

    fn advertising(socket: UdpSocket, ip: [u8; 4]) -> Datagrams {
        Datagrams::new(socket, SourceAddress::if_local((ip, 0).into()))
    }

    #[test]
    fn datagrams_leave_from_the_advertised_address_and_replies_from_the_requested_one() {
        for wildcard in ["0.0.0.0:0", "[::]:0"] {
            let (socket, _) = crate::gossip::sockets::bind(wildcard.parse().unwrap()).unwrap();
            let port = socket.local_addr().unwrap().port();
            let peer = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
            // A request can arrive while the agent is still starting.
            peer.send_to(b"join", ("127.0.0.8", port)).unwrap();
            let mut ours = advertising(socket, [127, 0, 0, 7]);
            peer.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            let source_of_next = |ours: &mut Datagrams| {
                ours.send(b"hello", peer.local_addr().unwrap());
                peer.recv_from(&mut [0; 8]).unwrap().1.ip().to_string()
            };
            assert_eq!(source_of_next(&mut ours), "127.0.0.7");
            while ours.receive(&mut [0; 8]).unwrap().is_none() {}
            assert_eq!(source_of_next(&mut ours), "127.0.0.8");
            assert!(ours.receive(&mut [0; 8]).unwrap().is_none());
            assert_eq!(source_of_next(&mut ours), "127.0.0.7");
        }
    }

    #[test]
    fn a_dual_stack_socket_reports_ipv4_peers_with_ipv4_addresses() {
        let (both, _listener) = crate::gossip::sockets::bind("[::]:0".parse().expect("valid"))
            .expect("a dual-stack host");
        let mut both = advertising(both, [127, 0, 0, 1]);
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
        let (one, mut two) = (bind(), advertising(bind(), [127, 0, 0, 1]));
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
                break (received, clock::now().saturating_duration_since(before));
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
