//! Maps origins to IP addresses and back.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::options::Options;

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
