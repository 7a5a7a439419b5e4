//! Selects the source address of outgoing gossip.
//!
//! Members ignore datagrams from another address than the advertised one, and firewalls often admit only
//! those addresses. The kernel would select the address of the outgoing link, which differs on a server
//! that has its own address on `lo`.

use std::net::{IpAddr, SocketAddr};

use nix::ifaddrs::getifaddrs;
use watchfire_config::GossipConfig;
use watchfire_wire::Time;

use crate::limits::ADDRESS_DETECTION_INTERVAL;

/// The address from which this agent's gossip should leave.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceAddress {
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

    pub(crate) const fn if_local(mut addr: SocketAddr) -> Self {
        addr.set_port(0);
        Self {
            addr,
            lookup_at: Some(Time::ZERO),
        }
    }

    /// Returns the source address for a packet to `to`, or `None` if the kernel must select one.
    pub(crate) fn select(&mut self, now: Time, to: SocketAddr) -> Option<SocketAddr> {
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
    let mut addresses = interfaces.filter_map(|it| super::datagrams::to_socket_addr(&it.address?));
    ip.is_loopback() || addresses.any(|addr| addr.ip() == ip)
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
