//! Maps hosts and non-members to IP addresses and back, and names the faults of a host's link.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The sender or the recipient of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// The host of the POP with this index.
    Host(usize),
    /// That host under an address that it does not advertise, as behind NAT.
    Translated(usize),
    /// A sender that is not a member of the POP.
    Outsider(u16),
}

impl Endpoint {
    pub(crate) fn addr(self) -> SocketAddr {
        match self {
            Self::Host(host) => host_addr(host),
            Self::Translated(host) => {
                let [hi, lo] = (host as u16).to_be_bytes();
                SocketAddr::new(IpAddr::V4(Ipv4Addr::new(172, 16, hi, lo)), 7_946)
            }
            Self::Outsider(outsider) => {
                let [hi, lo] = outsider.to_be_bytes();
                SocketAddr::new(IpAddr::V4(Ipv4Addr::new(198, 51, hi, lo)), 40_000)
            }
        }
    }

    /// Returns the endpoint that has `addr` in a POP of `hosts` hosts, or `None` for an unknown
    /// address.
    pub(crate) fn from_addr(addr: SocketAddr, hosts: usize) -> Option<Self> {
        let IpAddr::V4(ip) = addr.ip() else {
            return None;
        };
        let [a, b, hi, lo] = ip.octets();
        let number = u16::from_be_bytes([hi, lo]);
        match (a, b) {
            (10, 0) if usize::from(number) < hosts => Some(Self::Host(usize::from(number))),
            (172, 16) if usize::from(number) < hosts => Some(Self::Translated(usize::from(number))),
            (198, 51) => Some(Self::Outsider(number)),
            _ => None,
        }
    }
}

/// Returns the gossip address of `host`.
pub(crate) fn host_addr(host: usize) -> SocketAddr {
    let [hi, lo] = (host as u16).to_be_bytes();
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, hi, lo)), 7_946)
}

/// A fault of one host's gossip that leaves its other traffic intact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// A firewall drops the host's TCP connections in both directions.
    NoTcp,
    /// A firewall drops the host's datagrams in both directions.
    NoUdp,
    /// The host's datagrams leave from an address that it does not advertise.
    WrongSource,
}
