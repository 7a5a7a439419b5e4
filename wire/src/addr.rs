//! Encodes IPv4 and IPv6 socket addresses in a fixed 18 bytes.
//!
//! Members send pings several times per second, and an address without a tag or padding keeps them
//! small. The scope ID of a link-local address is not encoded, because it is meaningless on another
//! host.

use core::net::{IpAddr, Ipv6Addr, SocketAddr};

use rkyv::{Archive, Deserialize, Serialize};

/// A socket address in its wire format, with IPv4 addresses mapped into IPv6.
#[derive(Debug, Archive, Serialize, Deserialize)]
#[rkyv(remote = SocketAddr, derive(Clone, Copy, PartialEq, Eq))]
pub struct Addr {
    /// The IPv6 address, or the IPv4-mapped IPv6 address (`::ffff:a.b.c.d`).
    #[rkyv(getter = mapped_octets)]
    pub ip: [u8; 16],
    /// The UDP or TCP port number.
    #[rkyv(getter = SocketAddr::port)]
    pub port: u16,
}

fn mapped_octets(addr: &SocketAddr) -> [u8; 16] {
    match addr.ip() {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    }
}

impl From<Addr> for SocketAddr {
    fn from(addr: Addr) -> Self {
        Self::new(Ipv6Addr::from(addr.ip).to_canonical(), addr.port)
    }
}

impl From<&ArchivedAddr> for SocketAddr {
    fn from(archived: &ArchivedAddr) -> Self {
        let (ip, port) = (archived.ip, archived.port.to_native());
        Addr { ip, port }.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv4_and_ipv6_addresses_round_trip() {
        for text in ["127.0.0.1:7946", "[2001:db8::1]:1", "0.0.0.0:0", "[::]:9"] {
            let addr: SocketAddr = text.parse().expect("an address");
            let (ip, port) = (mapped_octets(&addr), addr.port());
            assert_eq!(SocketAddr::from(Addr { ip, port }), addr);
        }
        assert_eq!(size_of::<ArchivedAddr>(), 18);
    }
}
