//! Maps hosts, non-members and origins to IP addresses and back.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::options::Options;

/// The sender or the recipient of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// The host of the POP with this index.
    Host(usize),
    /// A sender that is not a member of the POP.
    Outsider(u16),
}

impl Endpoint {
    pub(crate) fn addr(self) -> SocketAddr {
        match self {
            Self::Host(host) => host_addr(host),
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

/// Returns the address of the origin of `check`.
pub(crate) fn origin_addr(check: u32, options: &Options) -> SocketAddr {
    let ip = if options.has_many_networks() {
        spread_origin_ip(check, ORIGINS, options)
    } else {
        Ipv4Addr::from_bits(ORIGINS | check).into()
    };
    SocketAddr::new(ip, 80)
}

/// Returns the index of the check whose origin listens at `addr`.
pub(crate) fn check_index_at(addr: SocketAddr, options: &Options) -> u32 {
    match (addr.ip(), options.has_many_networks()) {
        (ip, true) => check_index_from_spread_ip(ip, options),
        (IpAddr::V4(ip), false) => ip.to_bits() & !ORIGINS,
        (IpAddr::V6(_), false) => 0,
    }
}

/// The base address of the IPv4 origins, which are in 11.0.0.0/8.
const ORIGINS: u32 = 11 << 24;

/// Returns the index of the network that contains the origin of `check`. There are three networks
/// for every ten checks.
pub(crate) fn network_index(check: u32, options: &Options) -> u32 {
    check % network_count(options)
}

fn network_count(options: &Options) -> u32 {
    (options.checks as u32 * 3).div_ceil(10).max(1)
}

/// Returns the IP address of the origin of `check` when origins are spread over many networks. An
/// IPv4 network is a /24 within the /8 that starts at `first`.
fn spread_origin_ip(check: u32, first: u32, options: &Options) -> IpAddr {
    let networks = network_count(options);
    let (network, host) = (check % networks, check / networks);
    if has_ipv6(check, options) {
        let network = u128::from(network) << 80;
        return Ipv6Addr::from_bits(IPV6_ORIGINS | network | u128::from(host)).into();
    }
    Ipv4Addr::from_bits(first | network << 8 | host).into()
}

/// Returns the index of the check whose origin has the address `ip`, when origins are spread over
/// many networks.
fn check_index_from_spread_ip(ip: IpAddr, options: &Options) -> u32 {
    let (network, host) = match ip {
        IpAddr::V4(ip) => (ip.to_bits() >> 8 & 0xffff, ip.to_bits() & 0xff),
        IpAddr::V6(ip) => {
            let bits = ip.to_bits();
            ((bits >> 80) as u32 & 0xffff, bits as u32 & 0xff)
        }
    };
    host * network_count(options) + network
}

/// The base address of the IPv6 origins.
const IPV6_ORIGINS: u128 = 0x2001_0db8 << 96;

/// Returns whether the origin of `check` has an IPv6 address.
pub(crate) fn has_ipv6(check: u32, options: &Options) -> bool {
    options.has_ipv6() && network_index(check, options) % 10 < 3
}

/// Returns whether the origin of `check` stays reachable during [`Uplink::DeadWithInside`].
///
/// [`Uplink::DeadWithInside`]: crate::uplink::Uplink::DeadWithInside
pub(crate) fn is_inside_pop(check: u32, options: &Options) -> bool {
    network_index(check, options) < network_count(options) / 25
}
