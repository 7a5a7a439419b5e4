//! Selects the gossip address from the addresses of this host.

use std::net::IpAddr;

use nix::net::if_::InterfaceFlags;
use watchfire_probe_core::policy::{Network, NetworkError};

use super::interfaces::LocalAddress;

/// Name prefixes of the interfaces that container runtimes, hypervisors and keepalived create. Their
/// addresses are usually the same on every host, or reachable only from this host.
const CONTAINER_INTERFACES: [&str; 15] = [
    "cali",
    "cilium_",
    "cni",
    "docker",
    "flannel",
    "incusbr",
    "kube-",
    "lxcbr",
    "lxdbr",
    "podman",
    "vboxnet",
    "virbr",
    "vrrp",
    "vxlan.calico",
    "weave",
];

/// The longest interface name that Linux accepts, in bytes.
const INTERFACE_NAME_BYTES: usize = 15;

/// The maximum number of local addresses that an error message lists.
const ADDRESSES_SHOWN: usize = 16;

/// The cause of an error, and its remedy.
pub(super) type Problem = (String, String);

/// The value of `gossip.interface`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    /// Selects the gossip address by the name of its network interface.
    Name(String),
    /// Selects the gossip address by a CIDR network that contains it.
    Network(Network),
}

impl Selector {
    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        let is_name = |c: char| c != '/' && !c.is_whitespace() && !c.is_control();
        let is_address = |c: char| c.is_ascii_digit() || c == '.';
        match text.parse() {
            // `ip address` prints an address with its prefix length, such as 10.0.0.7/24.
            Ok(network) | Err(NetworkError::BitsBeyond { network, .. }) => {
                Ok(Self::Network(network))
            }
            Err(_)
                if text.len() <= INTERFACE_NAME_BYTES
                    && text.chars().all(is_name)
                    && !text.chars().all(is_address) =>
            {
                Ok(Self::Name(text.to_owned()))
            }
            Err(_) => Err((
                format!("gossip.interface = \"{text}\" is not an interface name or a CIDR network"),
                "use a value such as \"eth1\" or \"10.0.0.0/24\"".to_owned(),
            )),
        }
    }
}

/// A version of the Internet Protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IpVersion {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl IpVersion {
    /// Returns the version of `ip`.
    pub const fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Returns the version that all `addresses` have, or `None` if they are empty or mixed.
    pub fn shared_by(addresses: impl IntoIterator<Item = IpAddr>) -> Option<Self> {
        let mut versions = addresses.into_iter().map(Self::of);
        let first = versions.next()?;
        versions.all(|version| version == first).then_some(first)
    }
}

/// The settings from which the gossip address is detected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detection {
    pub(super) selector: Option<Selector>,
    /// The IP addresses in `gossip.join`.
    pub(super) peers: Vec<IpAddr>,
    /// The IP address in `gossip.advertise`.
    pub(super) advertised: Option<IpAddr>,
    /// The IP version that the POP is known to use, although no address above specifies it.
    pub(super) version: Option<IpVersion>,
}

impl Detection {
    /// Selects the gossip address from this host's `addresses`. Returns `None` if no address
    /// qualifies or the choice is ambiguous.
    pub fn select_unique(&self, addresses: &[LocalAddress]) -> Option<IpAddr> {
        self.select(addresses).ok()
    }

    /// Returns whether the selection among `addresses` depends on the POP's IP version.
    pub fn depends_on_version(&self, addresses: &[LocalAddress]) -> bool {
        let [ipv4, ipv6] = [IpVersion::V4, IpVersion::V6].map(Some);
        self.select_preferring(ipv4, addresses).ok() != self.select_preferring(ipv6, addresses).ok()
    }

    pub(super) fn select(&self, addresses: &[LocalAddress]) -> Result<IpAddr, Problem> {
        let usual = self.select_preferring(None, addresses);
        let has_version = |ip| self.version.is_none_or(|it| it == IpVersion::of(ip));
        match usual {
            Ok(ip) if has_version(ip) => usual,
            _ => self.select_preferring(self.version, addresses).or(usual),
        }
    }

    fn select_preferring(
        &self,
        version: Option<IpVersion>,
        addresses: &[LocalAddress],
    ) -> Result<IpAddr, Problem> {
        let mut candidates = Vec::from_iter(addresses.iter().filter(|it| self.is_candidate(it)));
        retain_preferred(&mut candidates, |it| self.advertised == Some(it.ip));
        retain_preferred(&mut candidates, |it| self.peers.contains(&it.ip));
        retain_preferred(&mut candidates, |it| {
            self.peers.iter().any(|peer| it.network().contains(*peer))
        });
        let configured = self.advertised.or(self.peers.first().copied());
        if let Some(version) = configured.map(IpVersion::of).or(version) {
            retain_preferred(&mut candidates, |it| IpVersion::of(it.ip) == version);
        }
        candidates = without_virtual_ips(&candidates);
        retain_preferred(&mut candidates, |it| it.ip.is_ipv4());
        match candidates[..] {
            [only] => Ok(only.ip),
            [] => Err(self.describe_absence(addresses)),
            ref several => Err(describe_ambiguity(several)),
        }
    }

    fn is_candidate(&self, address: &LocalAddress) -> bool {
        let is_link_local = match address.ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        // An interface without a carrier counts, so that a slow link does not change the choice.
        if !address.flags.contains(InterfaceFlags::IFF_UP)
            || !address.is_stable
            || is_link_local && address.ip.is_ipv6()
        {
            return false;
        }
        let is_routable = !is_link_local && !address.ip.is_loopback();
        match &self.selector {
            Some(Selector::Network(network)) => network.contains(address.ip),
            Some(Selector::Name(name)) => {
                is_routable && (address.interface == *name || address.device() == name)
            }
            None => is_routable && !is_host_internal(address),
        }
    }

    fn describe_absence(&self, addresses: &[LocalAddress]) -> Problem {
        let cause = match &self.selector {
            None => "no interface that is up has a usable address".to_owned(),
            Some(Selector::Name(name)) => {
                format!("the interface \"{name}\" is missing, is down or has no usable address")
            }
            Some(Selector::Network(network)) => {
                format!("no interface that is up has a usable address in {network}")
            }
        };
        let present: Vec<_> = addresses.iter().collect();
        (
            format!(
                "failed to detect the gossip address of this host: {cause}; the host has {}",
                format_addresses(&present)
            ),
            "set interface in [gossip] to an interface name or a CIDR network of this host; if the \
             network is still starting, try again; if the file is for another server, validate it \
             on that server"
                .to_owned(),
        )
    }
}

/// Removes the candidate addresses that are not preferred, unless that would remove all of them.
fn retain_preferred(
    candidates: &mut Vec<&LocalAddress>,
    is_preferred: impl Fn(&LocalAddress) -> bool,
) {
    if candidates.iter().any(|it| is_preferred(it)) {
        candidates.retain(|it| is_preferred(it));
    }
}

/// Returns whether `address` belongs to a container network, or is a service address on a loopback
/// or dummy interface. Neither kind identifies this host.
fn is_host_internal(address: &LocalAddress) -> bool {
    let (name, flags) = (address.device(), address.flags);
    let is_dummy = flags.contains(InterfaceFlags::IFF_NOARP)
        && !flags.contains(InterfaceFlags::IFF_POINTOPOINT);
    flags.contains(InterfaceFlags::IFF_LOOPBACK)
        || is_dummy && address.has_host_prefix()
        || address.container_network().is_some()
        || CONTAINER_INTERFACES.iter().any(|it| name.starts_with(it))
}

/// Returns `candidates` without the virtual IP addresses that software such as keepalived moves
/// between hosts. An address counts as virtual if it is an IPv4 secondary address, or a /32 or /128
/// beside an address with a shorter prefix.
fn without_virtual_ips<'a>(candidates: &[&'a LocalAddress]) -> Vec<&'a LocalAddress> {
    let mut kept: Vec<&LocalAddress> = Vec::new();
    for &address in candidates {
        let is_sibling = |other: &LocalAddress| other.device() == address.device();
        let is_added = address.has_host_prefix()
            && candidates
                .iter()
                .any(|other| is_sibling(other) && !other.has_host_prefix());
        // The kernel lists the primary address of an IPv4 network first.
        let is_secondary = address.ip.is_ipv4()
            && kept
                .iter()
                .any(|other| is_sibling(other) && other.network() == address.network());
        if !is_added && !is_secondary && kept.iter().all(|other| other.ip != address.ip) {
            kept.push(address);
        }
    }
    kept
}

fn describe_ambiguity(candidates: &[&LocalAddress]) -> Problem {
    let count = |matches: &dyn Fn(&LocalAddress) -> bool| {
        candidates.iter().filter(|it| matches(it)).count()
    };
    let line = |address: &&LocalAddress| {
        let network = address.network();
        if count(&|other| other.device() == address.device()) == 1 {
            format!("interface = \"{}\"", address.device())
        } else if count(&|other| network.contains(other.ip)) == 1 {
            format!("interface = \"{network}\"")
        } else {
            format!("interface = \"{}\"", address.ip)
        }
    };
    let lines: Vec<_> = candidates.iter().take(ADDRESSES_SHOWN).map(line).collect();
    (
        format!(
            "failed to detect the gossip address of this host: there are {} candidates: {}",
            candidates.len(),
            format_addresses(candidates)
        ),
        format!(
            "select the network that the servers of the POP share, with one of these lines in \
             [gossip]:\n    {}",
            lines.join("\n    ")
        ),
    )
}

fn format_addresses(addresses: &[&LocalAddress]) -> String {
    let describe = |address: &&LocalAddress| {
        let is_up = address.flags.contains(InterfaceFlags::IFF_UP);
        let state = if is_up { "" } else { " (down)" };
        let (ip, bits) = (address.ip, address.prefix_bits);
        format!("{ip}/{bits} on {}{state}", address.interface)
    };
    let shown = addresses.iter().take(ADDRESSES_SHOWN).map(describe);
    let shown = shown.collect::<Vec<_>>().join(", ");
    match addresses.len() {
        0 => "no addresses".to_owned(),
        count if count > ADDRESSES_SHOWN => format!("{shown} and {} more", count - ADDRESSES_SHOWN),
        _ => shown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses entries of the form `INTERFACE ADDRESS/BITS [down|noarp|tunnel|temporary]`.
    fn parse_host_addresses(entries: &str) -> Vec<LocalAddress> {
        let parse = |entry: &str| {
            let words: Vec<_> = entry.split_whitespace().collect();
            let (ip, bits) = words[1].split_once('/').unwrap();
            let up = InterfaceFlags::IFF_UP;
            let flags = match (words[0], words.get(2).copied()) {
                ("lo", _) => up | InterfaceFlags::IFF_LOOPBACK,
                (_, Some("down")) => InterfaceFlags::empty(),
                (_, Some("noarp")) => up | InterfaceFlags::IFF_NOARP,
                (_, Some("tunnel")) => {
                    up | InterfaceFlags::IFF_NOARP | InterfaceFlags::IFF_POINTOPOINT
                }
                _ => up,
            };
            LocalAddress {
                interface: words[0].to_owned(),
                ip: ip.parse().unwrap(),
                prefix_bits: bits.parse().unwrap(),
                flags,
                is_stable: words.get(2) != Some(&"temporary"),
            }
        };
        let entries = format!("lo 127.0.0.1/8, lo ::1/128, {entries}");
        entries.split(',').map(parse).collect()
    }

    fn select(entries: &str, interface: &str, peer: &str) -> Result<String, String> {
        let detection = Detection {
            selector: (!interface.is_empty()).then(|| Selector::parse(interface).unwrap()),
            peers: peer.parse().into_iter().collect(),
            advertised: None,
            version: None,
        };
        let selected = detection.select(&parse_host_addresses(entries));
        selected
            .map(|ip| ip.to_string())
            .map_err(|(message, hint)| format!("{message}\n{hint}"))
    }

    #[test]
    fn addresses_that_do_not_identify_the_host_are_skipped() {
        for other in [
            "docker0 172.17.0.1/16",
            "br-0123456789ab 172.18.0.1/16",
            "lo 192.0.2.80/32",
            "anycast0 192.0.2.80/32 noarp",
            "eth0 192.0.2.80/32",
            "eth0:1 10.0.0.80/24",
            "eth0 2001:db8::7/64",
            "eth1 169.254.3.4/16",
            "eth1 10.1.0.7/24 down",
        ] {
            let selected = select(&format!("eth0 10.0.0.7/24, {other}"), "", "");
            assert_eq!(selected.as_deref(), Ok("10.0.0.7"), "{other}");
        }
        let ipv6 = "eth0 2001:db8::9/64 temporary, eth0 2001:db8::7/64, eth0 fe80::7/64, \
                    docker0 172.17.0.1/16";
        assert_eq!(select(ipv6, "", "").as_deref(), Ok("2001:db8::7"));
        for device in ["eth0", "eth0:1", "vrrp.51"] {
            let with_virtual = format!("{device} 192.0.2.80/32, {ipv6}");
            assert_eq!(select(&with_virtual, "", "").as_deref(), Ok("2001:db8::7"));
        }
        let routed = format!("eth0 10.0.0.7/32, {ipv6}");
        assert_eq!(select(&routed, "", "10.0.0.2").as_deref(), Ok("10.0.0.7"));
    }

    #[test]
    fn the_pops_ip_version_decides_between_the_versions_of_the_host() {
        use IpVersion::{V4, V6};
        let routed = "eth0 10.0.0.7/32, eth0 2001:db8::7/64";
        for (entries, version, expected) in [
            (routed, Some(V4), "10.0.0.7"),
            (routed, Some(V6), "2001:db8::7"),
            (routed, None, "2001:db8::7"),
            ("eth0 10.0.0.7/24, eth0 fd00::7/64", Some(V6), "fd00::7"),
            ("eth0 10.0.0.7/24", Some(V6), "10.0.0.7"),
            (&format!("{routed}, eth0 fd00::7/64"), Some(V4), "10.0.0.7"),
            (&format!("{routed}, eth1 10.1.0.7/24"), Some(V4), "10.1.0.7"),
        ] {
            let detection = Detection {
                selector: None,
                peers: Vec::new(),
                advertised: None,
                version,
            };
            let addresses = parse_host_addresses(entries);
            let selected = detection.select(&addresses).unwrap();
            assert_eq!(selected.to_string(), expected, "{entries} {version:?}");
            let is_dual_stack = entries.contains("::");
            assert_eq!(detection.depends_on_version(&addresses), is_dual_stack);
        }
    }

    #[test]
    fn the_interface_key_and_the_join_addresses_select_a_network() {
        let entries = "eth0 198.51.100.7/24, eth1 10.0.0.7/24, eth1 fd00::7/64, lo 10.9.0.7/32";
        for (interface, peer, expected) in [
            ("eth1", "", "10.0.0.7"),
            ("10.0.0.0/16", "", "10.0.0.7"),
            ("10.0.0.99/24", "", "10.0.0.7"),
            ("fd00::/8", "", "fd00::7"),
            ("lo", "", "10.9.0.7"),
            ("", "10.0.0.2", "10.0.0.7"),
            ("", "fd01::2", "fd00::7"),
            ("eth0", "10.0.0.2", "198.51.100.7"),
        ] {
            let selected = select(entries, interface, peer);
            assert_eq!(selected.as_deref(), Ok(expected), "{interface} {peer}");
        }
    }

    #[test]
    fn every_line_that_an_ambiguity_error_suggests_selects_its_candidate() {
        for entries in [
            "eth0 198.51.100.7/24, eth1 10.0.0.7/24",
            "eth0 10.0.0.7/32, wg0 10.8.0.7/32 tunnel",
            "eth0 198.51.100.7/24, eth0 10.0.0.7/24",
            "eth0 2001:db8::7/64, eth0 2001:db8::8/64",
        ] {
            let error = select(entries, "", "").unwrap_err();
            let suggested: Vec<_> = error.split('"').skip(1).step_by(2).collect();
            assert_eq!(suggested.len(), 2, "{error}");
            for (interface, address) in suggested.iter().zip(&parse_host_addresses(entries)[2..]) {
                assert!(error.contains(&address.ip.to_string()), "{error}");
                assert_eq!(select(entries, interface, ""), Ok(address.ip.to_string()));
            }
        }
    }

    #[test]
    fn a_host_whose_network_is_not_up_has_no_address() {
        let entries = "docker0 172.17.0.1/16, eth0 10.0.0.7/24 down";
        for interface in ["", "eth0", "eth9", "10.0.0.0/24"] {
            let error = select(entries, interface, "").unwrap_err();
            assert!(error.contains("10.0.0.7/24 on eth0 (down)"), "{error}");
        }
    }

    #[test]
    fn a_malformed_network_is_not_taken_for_an_interface_name() {
        for text in [
            "",
            "10.0.0",
            "10.0.0.0/33",
            "eth0 eth1",
            "an-interface-name",
        ] {
            assert!(Selector::parse(text).is_err(), "{text}");
        }
    }
}
