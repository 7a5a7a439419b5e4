//! Who is where: the addresses of hosts, of outsiders, and of origins.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::options::Options;

/// Who sent a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Party {
    /// A host of the POP.
    Host(usize),
    /// Somebody else.
    Outsider(u16),
}

impl Party {
    pub(crate) fn addr(self) -> SocketAddr {
        match self {
            Self::Host(host) => host_addr(host),
            Self::Outsider(outsider) => {
                let [hi, lo] = outsider.to_be_bytes();
                SocketAddr::new(IpAddr::V4(Ipv4Addr::new(198, 51, hi, lo)), 40_000)
            }
        }
    }

    /// Whose address this is, if it is one of these.
    pub(crate) fn of(addr: SocketAddr, hosts: usize) -> Option<Self> {
        let IpAddr::V4(ip) = addr.ip() else {
            return None;
        };
        let [a, b, hi, lo] = ip.octets();
        let number = u16::from_be_bytes([hi, lo]);
        match (a, b) {
            (10, 0) if usize::from(number) < hosts => Some(Self::Host(usize::from(number))),
            (198, 51) => Some(Self::Outsider(number)),
            _ => None,
        }
    }
}

/// Where a host of the POP listens.
pub(crate) fn host_addr(host: usize) -> SocketAddr {
    let [hi, lo] = (host as u16).to_be_bytes();
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, hi, lo)), 7_946)
}

/// Where the origin of a check listens.
pub(crate) fn origin_addr(check: u32, options: &Options) -> SocketAddr {
    let place = if options.has_many_networks() {
        place(check, ORIGINS, options)
    } else {
        Ipv4Addr::from_bits(ORIGINS | check).into()
    };
    SocketAddr::new(place, 80)
}

/// The check whose origin listens there.
pub(crate) fn check_at(addr: SocketAddr, options: &Options) -> u32 {
    match (addr.ip(), options.has_many_networks()) {
        (place, true) => check_of(place, options),
        (IpAddr::V4(place), false) => place.to_bits() & !ORIGINS,
        (IpAddr::V6(_), false) => 0,
    }
}

/// 11.0.0.0/8.
const ORIGINS: u32 = 11 << 24;

/// The network in which the origin of a check lies: ten checks in three of them.
pub(crate) fn network(check: u32, options: &Options) -> u32 {
    check % networks(options)
}

fn networks(options: &Options) -> u32 {
    (options.checks as u32 * 3).div_ceil(10).max(1)
}

/// Where the origin of a check lies: among 2^24 addresses from `first` on, 256 to a
/// network, or at an IPv6 address.
fn place(check: u32, first: u32, options: &Options) -> IpAddr {
    let networks = networks(options);
    let (network, host) = (check % networks, check / networks);
    if has_ipv6(check, options) {
        let network = u128::from(network) << 80;
        return Ipv6Addr::from_bits(IPV6_ORIGINS | network | u128::from(host)).into();
    }
    Ipv4Addr::from_bits(first | network << 8 | host).into()
}

/// The check whose origin lies there.
fn check_of(place: IpAddr, options: &Options) -> u32 {
    let (network, host) = match place {
        IpAddr::V4(place) => (place.to_bits() >> 8 & 0xffff, place.to_bits() & 0xff),
        IpAddr::V6(place) => {
            let bits = place.to_bits();
            ((bits >> 80) as u32 & 0xffff, bits as u32 & 0xff)
        }
    };
    host * networks(options) + network
}

/// The first address of those that IPv6 origins have.
const IPV6_ORIGINS: u128 = 0x2001_0db8 << 96;

/// Whether the origin of a check has an IPv6 address.
pub(crate) fn has_ipv6(check: u32, options: &Options) -> bool {
    options.has_ipv6() && network(check, options) % 10 < 3
}
