//! Interfaces without a link: what leaves by one of them goes nowhere, and the kernel says
//! nothing of it. A probe waits, as for an origin that is gone.
//!
//! It is asked once an origin would be Down, and no earlier.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use nix::net::if_::InterfaceFlags;
use watchfire_probe_core::CheckSpec;
use watchfire_wire::Time;

use crate::host;
use crate::limits::LINKS_LOOK;

/// Those that had no link when somebody looked last.
#[derive(Debug, Default)]
pub(crate) struct Links {
    looked: Option<Time>,
    names: HashSet<String>,
    addresses: HashSet<IpAddr>,
}

impl Links {
    /// Whether a check's packets leave by one that has no link.
    pub(crate) fn is_cut(&mut self, now: Time, spec: &CheckSpec) -> bool {
        if self
            .looked
            .is_none_or(|looked| now.since(looked) >= LINKS_LOOK)
        {
            self.looked = Some(now);
            self.look();
        }
        if self.names.is_empty() {
            return false;
        }
        let egress = spec.egress.as_deref();
        if let Some(name) = egress.and_then(|egress| egress.interface.as_ref()) {
            return self.names.contains(name);
        }
        let source = egress.and_then(|egress| egress.source);
        source_to(spec.target, source).is_some_and(|source| self.addresses.contains(&source))
    }

    fn look(&mut self) {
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
            // That of a bridge says that nobody is there, not that the way is cut.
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

/// The address from which this host sends there. A connected datagram socket sends nothing.
fn source_to(target: SocketAddr, source: Option<IpAddr>) -> Option<IpAddr> {
    let any = match target {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((source.unwrap_or(any), 0)).ok()?;
    let mut target = target;
    // An echo has no port, and a connect wants one.
    target.set_port(target.port().max(1));
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
