//! Selects the source address of outgoing gossip.
//!
//! Members ignore datagrams from another address than the advertised one, and firewalls often admit only
//! those addresses. The kernel would select the address of the outgoing link, which differs on a server
//! that has its own address on `lo`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use watchfire_config::GossipConfig;
use watchfire_wire::Time;

use crate::limits::ADDRESS_DETECTION_INTERVAL;

/// The maximum segment size of a bulk transfer. Such a segment fits the minimum MTU of IPv6, so a
/// path that silently drops larger packets cannot stall replication.
pub(crate) const SEGMENT_BYTES: u32 = 1_200;

/// The address from which this agent's gossip should leave.
#[derive(Clone, Copy, Debug)]
pub struct SourceAddress {
    /// The address, with port 0.
    addr: SocketAddr,
    /// The time of the next lookup, or `None` once the address has been found on this host. Behind NAT,
    /// it never is.
    lookup_at: Option<Time>,
}

impl SourceAddress {
    pub(crate) fn of(gossip: &GossipConfig) -> Self {
        match gossip.bind.ip().is_unspecified() {
            true => Self::if_local(gossip.advertise),
            false => Self {
                lookup_at: None,
                ..Self::if_local(gossip.bind)
            },
        }
    }

    pub const fn if_local(mut addr: SocketAddr) -> Self {
        addr.set_port(0);
        Self {
            addr,
            lookup_at: Some(Time::ZERO),
        }
    }

    /// Returns the source address for a packet to `to`, or `None` if the kernel must select one.
    pub fn select(&mut self, now: Time, to: SocketAddr) -> Option<SocketAddr> {
        if self.lookup_at.is_some_and(|at| at <= now) {
            self.lookup_at = (!is_local(self.addr.ip())).then(|| now + ADDRESS_DETECTION_INTERVAL);
        }
        let has_same_family = self.addr.is_ipv4() == to.ip().to_canonical().is_ipv4();
        (has_same_family && self.lookup_at.is_none()).then_some(self.addr)
    }
}

/// Returns whether this host has `ip`. Binding it would prove nothing with `ip_nonlocal_bind`.
fn is_local(ip: IpAddr) -> bool {
    let interfaces = getifaddrs().into_iter().flatten();
    let mut addresses = interfaces.filter_map(|interface| interface.address);
    ip.is_loopback()
        || addresses.any(|address| match ip {
            IpAddr::V4(ip) => address.as_sockaddr_in().is_some_and(|it| it.ip() == ip),
            IpAddr::V6(ip) => address.as_sockaddr_in6().is_some_and(|it| it.ip() == ip),
        })
}

/// Creates the socket for a TCP connection to the member at `to`. The kernel selects the source
/// address if `from` is `None`, or is no longer assigned to this host.
pub fn prepare_connection(from: Option<SocketAddr>, to: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(to),
        Type::STREAM.nonblocking(),
        Some(Protocol::TCP),
    )?;
    socket.set_tcp_mss(SEGMENT_BYTES)?;
    if let Some(from) = from {
        // Otherwise, the port would have to be unused for all destinations.
        let _ = setsockopt(&socket, sockopt::IpBindAddressNoPort, &true);
        let _ = socket.bind(&SockAddr::from(from));
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_local_address_of_the_same_family_is_selected() {
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let select = |own, to| SourceAddress::if_local(addr(own)).select(Time::ZERO, addr(to));
        assert_eq!(
            select("127.0.0.2:1", "127.0.0.3:1"),
            Some(addr("127.0.0.2:0"))
        );
        assert_eq!(select("127.0.0.2:1", "[::1]:1"), None);
        assert_eq!(select("203.0.113.77:1", "127.0.0.3:1"), None);
    }
}
