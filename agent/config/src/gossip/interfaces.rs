//! Lists the IP addresses of this host.

use std::io;
use std::net::{IpAddr, Ipv6Addr};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use watchfire_probe_core::policy::Network;

/// The `IFA_F_TEMPORARY`, `IFA_F_DADFAILED`, `IFA_F_DEPRECATED` and `IFA_F_TENTATIVE` flags.
const IPV6_UNSTABLE: u32 = 0x01 | 0x08 | 0x20 | 0x40;

/// One IP address of one network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAddress {
    /// The name of the interface, including an alias suffix such as `:1`.
    pub interface: String,
    /// The IP address that is assigned to the interface.
    pub ip: IpAddr,
    pub(super) prefix_bits: u8,
    pub(super) flags: InterfaceFlags,
    /// Whether the address is stable. An IPv6 address that is temporary, deprecated, tentative or a
    /// duplicate is not stable.
    pub(super) is_stable: bool,
}

impl LocalAddress {
    /// Returns the addresses of this host, in the kernel's order.
    ///
    /// # Errors
    ///
    /// The kernel refuses the netlink request.
    pub fn list() -> io::Result<Vec<Self>> {
        // getifaddrs(3) does not report the flags of an address.
        let table = std::fs::read_to_string("/proc/thread-self/net/if_inet6");
        let unstable = parse_unstable_addresses(&table.unwrap_or_default());
        let convert = |entry: nix::ifaddrs::InterfaceAddress| {
            let ip = sockaddr_to_ip(&entry.address?)?;
            let prefix_bits = match sockaddr_to_ip(&entry.netmask?)? {
                IpAddr::V4(mask) => mask.to_bits().count_ones(),
                IpAddr::V6(mask) => mask.to_bits().count_ones(),
            };
            Some(Self {
                interface: entry.interface_name,
                ip,
                prefix_bits: u8::try_from(prefix_bits).ok()?,
                flags: entry.flags,
                is_stable: !unstable.contains(&ip),
            })
        };
        Ok(getifaddrs()?.filter_map(convert).collect())
    }

    pub(super) const fn network(&self) -> Network {
        Network::new(self.ip, self.prefix_bits)
    }

    /// Returns the address's network if the interface is a bridge of Docker or Podman. Other container
    /// networks are routed, so their addresses identify one container in the whole POP.
    pub fn container_network(&self) -> Option<Network> {
        let has_id =
            |prefix, is_id: fn(&str) -> bool| self.device().strip_prefix(prefix).is_some_and(is_id);
        let is_number = |id: &str| id.parse::<u32>().is_ok();
        let is_bridge = ["docker", "podman", "cni-podman"]
            .into_iter()
            .any(|prefix| has_id(prefix, is_number))
            || self.device() == "docker_gwbridge"
            || has_id("br-", |id| {
                id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
            });
        let is_link_local = matches!(self.ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        (is_bridge && !is_link_local).then(|| self.network())
    }

    /// Returns whether the address is a /32 or a /128.
    pub(super) const fn has_host_prefix(&self) -> bool {
        self.prefix_bits == if self.ip.is_ipv4() { 32 } else { 128 }
    }

    /// Returns the name of the interface without an alias suffix.
    pub(super) fn device(&self) -> &str {
        self.interface.split(':').next().unwrap_or_default()
    }
}

fn sockaddr_to_ip(storage: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = storage.as_sockaddr_in().map(|addr| addr.ip().into());
    v4.or_else(|| storage.as_sockaddr_in6().map(|addr| addr.ip().into()))
}

/// Returns the addresses in the text of `if_inet6` that have one of the [`IPV6_UNSTABLE`] flags.
fn parse_unstable_addresses(table: &str) -> Vec<IpAddr> {
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let ip = Ipv6Addr::from_bits(u128::from_str_radix(fields.next()?, 16).ok()?);
        let flags = u32::from_str_radix(fields.nth(3)?, 16).ok()?;
        (flags & IPV6_UNSTABLE != 0).then_some(ip.into())
    };
    table.lines().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bridges_of_docker_and_podman_are_local_to_a_server() {
        let is_local = |interface: &str| {
            let address = LocalAddress {
                interface: interface.to_owned(),
                ip: [172, 17, 0, 1].into(),
                prefix_bits: 16,
                flags: InterfaceFlags::empty(),
                is_stable: true,
            };
            address.container_network().is_some()
        };
        for name in [
            "docker0",
            "docker_gwbridge",
            "br-0123456789ab",
            "podman12",
            "cni-podman0",
        ] {
            assert!(is_local(name), "{name}");
        }
        for name in [
            "cni0",
            "flannel.1",
            "cilium_host",
            "cali12345",
            "br-lan",
            "br0",
            "eth0",
        ] {
            assert!(!is_local(name), "{name}");
        }
    }

    #[test]
    fn temporary_and_tentative_addresses_are_unstable() {
        let table = "20010db8000000000000000000000001 02 40 00 80     eth0\n\
                     20010db8000000000000000000000002 02 40 00 01     eth0\n\
                     20010db8000000000000000000000003 02 40 00 c0     eth0\n\
                     20010db8000000000000000000000004 02 40 00 00     eth0\n";
        let expected: [IpAddr; 2] = ["2001:db8::2", "2001:db8::3"].map(|ip| ip.parse().unwrap());
        assert_eq!(parse_unstable_addresses(table), expected);
    }
}
