//! Detects network interfaces that have lost their link. The kernel silently drops packets on such
//! an interface, so a probe times out exactly as if the origin were unreachable.
//!
//! The link state is queried each time that an origin is about to be reported Down. In a mass
//! failure, a rate limit makes several reports share one query.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use nix::net::if_::InterfaceFlags;
use watchfire_probe_core::CheckSpec;
use watchfire_wire::Time;
use watchfire_wire::timing::TokenBucket;

use crate::host;
use crate::limits::{LINK_POLL_BURST, LINK_POLL_INTERVAL};

/// The cost of one poll in a bucket that gains one token per microsecond.
const POLL_COST: i64 = LINK_POLL_INTERVAL.as_micros() as i64;

/// Caches the names and addresses of the interfaces that had no link at the last poll.
#[derive(Debug)]
pub(crate) struct LinkMonitor {
    polls: TokenBucket,
    names: HashSet<String>,
    addresses: HashSet<IpAddr>,
}

impl LinkMonitor {
    pub(crate) fn new() -> Self {
        Self {
            polls: TokenBucket::metered(1, 1, POLL_COST * i64::from(LINK_POLL_BURST)),
            names: HashSet::new(),
            addresses: HashSet::new(),
        }
    }

    /// Returns whether the packets of the check `spec` leave through an interface that has no link.
    pub(crate) fn is_egress_link_down(&mut self, now: Time, spec: &CheckSpec) -> bool {
        if self.polls.try_spend(now, POLL_COST) {
            self.poll_interfaces();
        }
        if self.names.is_empty() {
            return false;
        }
        let egress = spec.egress.as_deref();
        if let Some(name) = egress.and_then(|egress| egress.interface.as_ref()) {
            return self.names.contains(name);
        }
        let source = egress.and_then(|egress| egress.source);
        source_address_for(spec.target, source)
            .is_some_and(|source| self.addresses.contains(&source))
    }

    fn poll_interfaces(&mut self) {
        self.names.clear();
        self.addresses.clear();
        for interface in host::interface_addresses().into_iter().flatten() {
            let flags = interface.flags;
            let has_link = flags.contains(InterfaceFlags::IFF_LOWER_UP);
            let is_up = flags.contains(InterfaceFlags::IFF_UP);
            let Some(address) = interface.address.filter(|_| is_up && !has_link) else {
                continue;
            };
            let v4 = address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
            let v6 = address.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip()));
            let name = interface.interface_name;
            // A bridge has no link if nothing is attached to it, which is not a local network
            // fault.
            if let Some(address) = v4.or(v6).filter(|_| !is_bridge(&name)) {
                self.addresses.insert(address);
                self.names.insert(name);
            }
        }
    }
}

fn is_bridge(name: &str) -> bool {
    Path::new("/sys/class/net")
        .join(name)
        .join("bridge")
        .exists()
}

/// Returns the source address that this host would use to reach `target`. The lookup connects a UDP
/// socket, which sends no packet.
fn source_address_for(target: SocketAddr, source: Option<IpAddr>) -> Option<IpAddr> {
    let any = match target {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((source.unwrap_or(any), 0)).ok()?;
    let mut target = target;
    // An ICMP echo target has port 0, but `connect` requires a nonzero port.
    target.set_port(target.port().max(1));
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_reports_each_get_a_poll_until_the_burst_is_used() {
        let mut monitor = LinkMonitor::new();
        let polls =
            (0..1_000).filter(|ms| monitor.polls.try_spend(Time::from_millis(*ms), POLL_COST));
        let expected = (0..u64::from(LINK_POLL_BURST)).chain([200, 400, 600, 800]);
        assert!(polls.eq(expected));
    }
}
