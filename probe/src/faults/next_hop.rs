//! Finds the interface and the neighbour to which this host sends the packets of a check.

use std::net::{IpAddr, SocketAddr};

use nix::net::if_::if_nametoindex;
use watchfire_probe_core::CheckSpec;

use super::netlink::{Request, decode_address, encode_address, find_attribute, read_u32};
use crate::options::Options;

/// The size of `struct rtmsg`.
const RTMSG_BYTES: usize = 12;

/// The attribute with a gateway of the other address family, after two bytes for that family.
const RTA_VIA: u16 = 18;

/// The first hop of a route.
#[derive(Clone, Copy, Debug)]
pub(super) struct NextHop {
    /// The index of the outgoing interface.
    pub(super) interface: u32,
    /// The gateway, or the origin itself if it is on the local subnet.
    pub(super) address: IpAddr,
}

/// Returns the next hop of `spec` for each source address that its probes use. An origin on this
/// host and an origin without a route have none.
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
    let look_up = |source| look_up_route(spec, source, options);
    sources.into_iter().filter_map(look_up).collect()
}

fn look_up_route(spec: &CheckSpec, source: Option<IpAddr>, options: &Options) -> Option<NextHop> {
    let egress = spec.egress.as_deref();
    let target = spec.target.ip().to_canonical();
    let (family, destination) = encode_address(target);
    let bits = destination.len() as u8 * 8;
    let dscp = egress.and_then(|it| it.dscp).or(options.dscp).unwrap_or(0);
    let mut head = [0; RTMSG_BYTES];
    head[..4].copy_from_slice(&[family, bits, source.map_or(0, |_| bits), dscp << 2]);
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
    if route.get(7) != Some(&libc::RTN_UNICAST) {
        return None;
    }
    let attribute = |kind| find_attribute(&route, RTMSG_BYTES, kind);
    let gateway = attribute(libc::RTA_GATEWAY).or_else(|| attribute(RTA_VIA)?.get(2..));
    Some(NextHop {
        interface: read_u32(attribute(libc::RTA_OIF)?, 0)?,
        address: gateway.and_then(decode_address).unwrap_or(target),
    })
}
