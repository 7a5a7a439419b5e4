//! Finds the interface and the neighbour to which this host sends the packets of a check.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use nix::net::if_::if_nametoindex;
use watchfire_probe_core::CheckSpec;

use super::netlink::{Request, decode_address, encode_address, find_attribute, read, read_u32};
use crate::options::Options;

/// The size of `struct rtmsg`.
const RTMSG_BYTES: usize = 12;

/// The attribute with a gateway of the other address family, after two bytes for that family.
const RTA_VIA: u16 = 18;

/// The size of `struct rtnexthop`, and its flag for a hop that the kernel does not use.
const RTNEXTHOP_BYTES: usize = 8;
const RTNH_F_DEAD: u8 = 1;

/// The first hop of a route.
#[derive(Clone, Copy, Debug)]
pub(super) struct NextHop {
    /// The index of the outgoing interface.
    pub(super) interface: u32,
    /// The gateway, or the origin itself if it is on the local subnet.
    pub(super) address: IpAddr,
}

/// Returns every next hop that a probe of `spec` may use. An origin on this host and an origin
/// without a route have none.
pub(super) fn find_next_hops(spec: &CheckSpec, options: &Options) -> Vec<NextHop> {
    let is_v4 = spec.target.ip().to_canonical().is_ipv4();
    let own_source = spec.egress.as_ref().and_then(|egress| egress.source);
    let sources = match &own_source {
        Some(source) => core::slice::from_ref(source),
        None => &options.source_addrs,
    };
    let sources = sources.iter().filter(|source| source.is_ipv4() == is_v4);
    let mut sources = Vec::from_iter(sources.copied().map(Some));
    if sources.is_empty() {
        sources.push(None);
    }
    let look_up = |source| find_hops_from(spec, source, options);
    sources.into_iter().filter_map(look_up).flatten().collect()
}

/// Returns the next hops of the probes that are bound to `source`, or to no address.
fn find_hops_from(
    spec: &CheckSpec,
    mut source: Option<IpAddr>,
    options: &Options,
) -> Option<Vec<NextHop>> {
    let target = spec.target.ip().to_canonical();
    let mut route = look_up_route(spec, source, options, 0)?;
    // An IPv4 socket repeats the lookup with the source that the first one has selected. That can
    // change the routing rule, or the path of a multipath route.
    if target.is_ipv4() && source.is_none() {
        source = find_attribute(&route, RTMSG_BYTES, libc::RTA_PREFSRC).and_then(decode_address);
        route = look_up_route(spec, source, options, 0)?;
    }
    let has_interface = (spec.egress.as_ref()).is_some_and(|egress| egress.interface.is_some());
    if !has_interface
        && !is_hashed_by_addresses(target)
        && let Some(entry) = look_up_route(spec, source, options, libc::RTM_F_FIB_MATCH)
        && let Some(paths) = find_attribute(&entry, RTMSG_BYTES, libc::RTA_MULTIPATH)
    {
        return parse_paths(paths, target);
    }
    let interface = read_u32(find_attribute(&route, RTMSG_BYTES, libc::RTA_OIF)?, 0)?;
    Some(vec![parse_hop(interface, &route[RTMSG_BYTES..], target)])
}

/// Returns whether only the addresses select the path of a multipath route to `target`. Otherwise, each
/// connection can take another one, because of its port or of its random IPv6 flow label.
fn is_hashed_by_addresses(target: IpAddr) -> bool {
    target.is_ipv4()
        && fs::read_to_string("/proc/sys/net/ipv4/fib_multipath_hash_policy")
            .is_ok_and(|policy| matches!(policy.trim(), "0" | "2"))
}

/// Returns the usable hops in `paths`, which is the value of `RTA_MULTIPATH`.
fn parse_paths(mut paths: &[u8], target: IpAddr) -> Option<Vec<NextHop>> {
    let mut hops = Vec::new();
    while let Some(length) = read(paths, 0).map(u16::from_ne_bytes).map(usize::from) {
        let attributes = paths.get(RTNEXTHOP_BYTES..length)?;
        if paths[2] & RTNH_F_DEAD == 0 {
            hops.push(parse_hop(read_u32(paths, 4)?, attributes, target));
        }
        paths = paths.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Some(hops)
}

fn parse_hop(interface: u32, attributes: &[u8], target: IpAddr) -> NextHop {
    let attribute = |kind| find_attribute(attributes, 0, kind);
    let gateway = attribute(libc::RTA_GATEWAY).or_else(|| attribute(RTA_VIA)?.get(2..));
    NextHop {
        interface,
        address: gateway.and_then(decode_address).unwrap_or(target),
    }
}

/// Returns the kernel's unicast route for the probes of `spec` from `source`. `flags` are those of `struct rtmsg`.
fn look_up_route(
    spec: &CheckSpec,
    source: Option<IpAddr>,
    options: &Options,
    flags: u32,
) -> Option<Vec<u8>> {
    let egress = spec.egress.as_deref();
    let target = spec.target.ip().to_canonical();
    let (family, destination) = encode_address(target);
    let bits = destination.len() as u8 * 8;
    let dscp = egress.and_then(|it| it.dscp).or(options.dscp).unwrap_or(0);
    let mut head = [0; RTMSG_BYTES];
    head[..4].copy_from_slice(&[family, bits, source.map_or(0, |_| bits), dscp << 2]);
    head[8..].copy_from_slice(&flags.to_ne_bytes());
    let mut request = Request::new(libc::RTM_GETROUTE, &head).with(libc::RTA_DST, &destination);
    if let Some(source) = source {
        request = request.with(libc::RTA_SRC, &encode_address(source).1);
    }
    if let Some(mark) = egress.and_then(|it| it.mark).or(options.mark) {
        request = request.with(libc::RTA_MARK, &mark.to_ne_bytes());
    }
    let interface = match (egress.and_then(|it| it.interface.as_deref()), spec.target) {
        (Some(name), _) => if_nametoindex(name).ok()?,
        (None, SocketAddr::V6(target)) => target.scope_id(),
        (None, SocketAddr::V4(_)) => 0,
    };
    if interface != 0 {
        request = request.with(libc::RTA_OIF, &interface.to_ne_bytes());
    }
    let route = request.get().ok()?;
    (route.get(7) == Some(&libc::RTN_UNICAST)).then_some(route)
}
