//! Decides which addresses may be probed.
//!
//! Tenants write checks, so an unrestricted agent would give them access to this host and to
//! internal networks. Some networks are therefore denied unless the operator allows them. The
//! policy depends only on the agent's own configuration and never on gossip, because a malicious
//! member could otherwise block the probes to any origin.

use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use core::num::NonZeroU32;
use core::str::FromStr;

/// An IP network in CIDR form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    pub(crate) first: IpAddr,
    bits: u8,
}

/// An error from parsing a [`Network`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    /// The address or the prefix length is invalid.
    #[error("\"{0}\" is not a valid IP address or CIDR network")]
    Malformed(String),
    /// The address has host bits set beyond the prefix length.
    #[error("\"{text}\" has host bits set beyond its prefix length")]
    BitsBeyond {
        /// The text that was parsed.
        text: String,
        /// The network that contains the address.
        network: Network,
    },
}

impl NetworkError {
    /// Returns the suggested remedy.
    #[must_use]
    pub fn hint(&self) -> String {
        match self {
            Self::Malformed(_) => {
                "use a value such as \"10.0.0.0/8\", \"fd00::/8\" or \"192.0.2.7\"".to_owned()
            }
            Self::BitsBeyond { network, .. } => format!("did you mean \"{network}\"?"),
        }
    }
}

impl Network {
    /// Creates the network with prefix length `bits` that contains `addr`. The length is clamped to
    /// the size of the address.
    #[must_use]
    pub const fn new(addr: IpAddr, bits: u8) -> Self {
        match addr {
            IpAddr::V4(v4) => {
                let bits = if bits > 32 { 32 } else { bits };
                let mask = !u32::MAX.unbounded_shr(bits as u32);
                let first = IpAddr::V4(Ipv4Addr::from_bits(v4.to_bits() & mask));
                Self { first, bits }
            }
            IpAddr::V6(v6) => {
                let bits = if bits > 128 { 128 } else { bits };
                let mask = !u128::MAX.unbounded_shr(bits as u32);
                let first = IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & mask));
                Self { first, bits }
            }
        }
    }

    /// Returns `true` if `addr` is in this network.
    #[must_use]
    pub fn contains(&self, addr: IpAddr) -> bool {
        addr.is_ipv4() == self.first.is_ipv4() && Self::new(addr, self.bits).first == self.first
    }
}

impl FromStr for Network {
    type Err = NetworkError;

    fn from_str(text: &str) -> Result<Self, NetworkError> {
        let malformed = || NetworkError::Malformed(text.to_owned());
        let (addr, bits) = match text.split_once('/') {
            None => (text, None),
            Some((addr, bits)) => (addr, Some(bits)),
        };
        let addr: IpAddr = addr.parse().map_err(|_| malformed())?;
        let max_bits = if addr.is_ipv4() { 32 } else { 128 };
        let bits = match bits {
            None => max_bits,
            Some(bits) if bits.bytes().all(|byte| byte.is_ascii_digit()) => {
                let bits = bits.parse().map_err(|_| malformed())?;
                if bits > max_bits {
                    return Err(malformed());
                }
                bits
            }
            Some(_) => return Err(malformed()),
        };
        let network = Self::new(addr, bits);
        if network.first != addr {
            let text = text.to_owned();
            return Err(NetworkError::BitsBeyond { text, network });
        }
        // Convert an IPv4-mapped IPv6 network to IPv4.
        match addr {
            IpAddr::V6(v6) if bits >= 96 => match v6.to_ipv4_mapped() {
                Some(v4) => Ok(Self::new(v4.into(), bits - 96)),
                None => Ok(network),
            },
            _ => Ok(network),
        }
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.bits)
    }
}

/// The operator's allow and deny lists, and the POP's own addresses, which checks must not probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Networks that may be probed even if they are denied by default.
    pub allow: Vec<Network>,
    /// Networks that may not be probed.
    pub deny: Vec<Network>,
    /// This agent's gossip address. Its port is denied on every address.
    pub bind: Option<SocketAddr>,
    /// The configured join addresses and this agent's advertised address.
    pub members: Vec<SocketAddr>,
}

/// The reason why a target may not be probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// The target uses this agent's gossip port.
    GossipPort(u16),
    /// The target is a member's gossip address.
    Gossip(SocketAddr),
    /// The target is in this network of the operator's deny list.
    Written(Network),
    /// The target's IP address appears in this agent's `bind`, `advertise` or `join` setting.
    Member(IpAddr),
    /// The target is in a network that is denied by default.
    Default {
        /// The description of the network, such as "loopback".
        range_name: &'static str,
        /// The denied network.
        network: Network,
    },
    /// The target is a private address, and a tenant's file defines the check.
    Private {
        /// The network to allow, which is the /24 or /64 of the target.
        network: Network,
        /// The owner of the file.
        uid: NonZeroU32,
    },
}

impl fmt::Display for Denial {
    /// Formats the cause and any remedy, phrased to follow "is not probed: ".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GossipPort(port) => write!(
                f,
                "port {port} is this agent's gossip port, which checks must not probe"
            ),
            Self::Gossip(addr) => write!(
                f,
                "{addr} is a member's gossip address, which checks must not probe"
            ),
            Self::Written(network) => write!(
                f,
                "the address is in {network}, which is listed in [probe] deny"
            ),
            Self::Member(addr) => write!(
                f,
                "{addr} belongs to this POP (it appears in bind, advertise or join); to \
                 probe it, set [probe] allow = [\"{addr}\"]"
            ),
            Self::Private { network, uid } => write!(
                f,
                "the address is private, and the origin's file is owned by user {uid}, who is \
                 neither root nor the agent's user; to probe it, run `chown root` on the file, or set \
                 [probe] allow = [\"{network}\"]"
            ),
            Self::Default {
                range_name,
                network,
            } => write!(
                f,
                "{network} ({range_name}) is denied by default; to probe it, set [probe] allow \
                 = [\"{network}\"]{}",
                match *range_name {
                    "loopback" | "link-local" | "this host" =>
                        ", but only for a single agent, because one server's result would decide \
                         for the whole POP",
                    _ => "",
                }
            ),
        }
    }
}

/// The networks that are denied by default, with their descriptions.
const DEFAULTS: [(&str, Network); 16] = [
    ("this host", ipv4_network(0, 0, 0, 0, 8)),
    ("loopback", ipv4_network(127, 0, 0, 0, 8)),
    ("link-local", ipv4_network(169, 254, 0, 0, 16)),
    ("multicast", ipv4_network(224, 0, 0, 0, 4)),
    ("broadcast", ipv4_network(255, 255, 255, 255, 32)),
    (
        "cloud metadata service",
        ipv4_network(100, 100, 100, 200, 32),
    ),
    ("cloud metadata service", ipv4_network(168, 63, 129, 16, 32)),
    ("cloud metadata service", ipv4_network(192, 0, 0, 192, 32)),
    ("this host", ipv6_network([0; 8], 128)),
    ("loopback", ipv6_network([0, 0, 0, 0, 0, 0, 0, 1], 128)),
    (
        "link-local",
        ipv6_network([0xfe80, 0, 0, 0, 0, 0, 0, 0], 10),
    ),
    ("multicast", ipv6_network([0xff00, 0, 0, 0, 0, 0, 0, 0], 8)),
    (
        "cloud metadata service",
        ipv6_network([0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254], 128),
    ),
    (
        "cloud metadata service",
        ipv6_network([0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254], 128),
    ),
    (
        "cloud metadata service",
        ipv6_network([0xfd00, 0xc1, 0, 0, 0, 0, 0, 0xa9fe], 128),
    ),
    (
        "cloud metadata service",
        ipv6_network([0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42], 128),
    ),
];

/// The networks that are also denied by default to the files of tenants: those of RFC 1918, and the
/// other ranges that sites use internally because the Internet does not route them.
const PRIVATE: [Network; 8] = [
    ipv4_network(10, 0, 0, 0, 8),
    ipv4_network(172, 16, 0, 0, 12),
    ipv4_network(192, 168, 0, 0, 16),
    ipv4_network(100, 64, 0, 0, 10),
    ipv4_network(198, 18, 0, 0, 15),
    ipv4_network(240, 0, 0, 0, 4),
    ipv6_network([0xfc00, 0, 0, 0, 0, 0, 0, 0], 7),
    ipv6_network([0xfec0, 0, 0, 0, 0, 0, 0, 0], 10),
];

const fn ipv4_network(a: u8, b: u8, c: u8, d: u8, bits: u8) -> Network {
    Network::new(IpAddr::V4(Ipv4Addr::new(a, b, c, d)), bits)
}

const fn ipv6_network(parts: [u16; 8], bits: u8) -> Network {
    let [a, b, c, d, e, f, g, h] = parts;
    Network::new(IpAddr::V6(Ipv6Addr::new(a, b, c, d, e, f, g, h)), bits)
}

impl Policy {
    /// Verifies that `target` may be probed. The result applies to one address, so call this again
    /// whenever a host name is resolved.
    ///
    /// Gossip addresses and the gossip port are always denied. Otherwise, the longest matching
    /// prefix in the allow and deny lists decides, and deny wins a tie. The defaults apply only if
    /// neither list matches.
    ///
    /// # Errors
    ///
    /// Returns the rule that denies `target`.
    pub fn verify(&self, target: SocketAddr) -> Result<(), Denial> {
        self.verify_for(target, None)
    }

    /// Verifies `target` like [`verify`](Self::verify), for a check that the user `tenant_uid` defines.
    /// For a tenant, private addresses are denied by default too.
    ///
    /// # Errors
    ///
    /// Returns the rule that denies `target`.
    pub fn verify_for(
        &self,
        target: SocketAddr,
        tenant_uid: Option<NonZeroU32>,
    ) -> Result<(), Denial> {
        let port = target.port();
        let addr = target.ip().to_canonical();
        if self.bind.is_some_and(|bind| bind.port() == port) {
            return Err(Denial::GossipPort(port));
        }
        for addr in [Some(addr), embedded_ipv4(addr)].into_iter().flatten() {
            let mut members = self.members.iter();
            if let Some(&member) =
                members.find(|at| at.port() == port && is_same_address(at.ip(), addr))
            {
                return Err(Denial::Gossip(member));
            }
        }
        if self.apply_lists(addr)? {
            return Ok(());
        }
        self.apply_defaults(addr, tenant_uid)?;
        match embedded_ipv4(addr) {
            Some(inner) if !self.apply_lists(inner)? => self.apply_defaults(inner, tenant_uid),
            Some(_) | None => Ok(()),
        }
    }

    /// Applies the allow and deny lists to `addr`. Returns `Ok(true)` if they allow it, `Ok(false)`
    /// if neither matches, and an error if they deny it.
    fn apply_lists(&self, addr: IpAddr) -> Result<bool, Denial> {
        let narrowest = |networks: &[Network]| {
            let holding = networks.iter().filter(|network| network.contains(addr));
            holding.max_by_key(|network| network.bits).copied()
        };
        match (narrowest(&self.allow), narrowest(&self.deny)) {
            (Some(allow), Some(deny)) if allow.bits > deny.bits => Ok(true),
            (_, Some(deny)) => Err(Denial::Written(deny)),
            (allow, None) => Ok(allow.is_some()),
        }
    }

    /// Fails if `addr` is one of the POP's own addresses or is in a network that is denied by
    /// default.
    fn apply_defaults(&self, addr: IpAddr, tenant_uid: Option<NonZeroU32>) -> Result<(), Denial> {
        let own = self.bind.iter().chain(&self.members).map(SocketAddr::ip);
        if own.into_iter().any(|own| is_same_address(own, addr)) {
            return Err(Denial::Member(addr));
        }
        let mut defaults = DEFAULTS
            .iter()
            .filter(|(_, network)| network.contains(addr));
        match (defaults.next(), tenant_uid) {
            (Some(&(range_name, network)), _) => Err(Denial::Default {
                range_name,
                network,
            }),
            (None, Some(uid)) if PRIVATE.iter().any(|network| network.contains(addr)) => {
                // Allowing the whole range would also allow the metadata services in it.
                let network = Network::new(addr, if addr.is_ipv4() { 24 } else { 64 });
                Err(Denial::Private { network, uid })
            }
            (None, _) => Ok(()),
        }
    }
}

/// Returns `true` if `own` equals the canonical address `addr`. A wildcard address equals nothing.
fn is_same_address(own: IpAddr, addr: IpAddr) -> bool {
    !own.is_unspecified() && own.to_canonical() == addr
}

/// Returns the IPv4 address that is embedded in a NAT64 (RFC 6052), 6to4 (RFC 3056) or
/// IPv4-compatible address. A gateway or tunnel forwards packets to that address.
fn embedded_ipv4(addr: IpAddr) -> Option<IpAddr> {
    let IpAddr::V6(v6) = addr else { return None };
    let joined =
        |high: u16, low: u16| Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)).into();
    match v6.segments() {
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x64, 0xff9b, 1, _, _, _, high, low] => {
            Some(joined(high, low))
        }
        [0x2002, high, low, ..] => Some(joined(high, low)),
        // `::` and `::1` are not IPv4-compatible addresses.
        [0, 0, 0, 0, 0, 0, high, low] if high != 0 => Some(joined(high, low)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make_policy(allow: &[&str], deny: &[&str]) -> Policy {
        let networks = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
        Policy {
            allow: networks(allow),
            deny: networks(deny),
            bind: Some("192.0.2.1:7946".parse().unwrap()),
            members: vec!["192.0.2.2:7947".parse().unwrap()],
        }
    }

    fn describe_decision(policy: &Policy, target: &str) -> String {
        match policy.verify(target.parse().unwrap()) {
            Ok(()) => "allowed".to_owned(),
            Err(denial) => denial.to_string(),
        }
    }

    #[test]
    fn internal_addresses_are_denied_by_default() {
        let policy = make_policy(&[], &[]);
        for (target, expected) in [
            ("198.51.100.7:80", "allowed"),
            ("10.0.0.1:80", "allowed"),
            ("[2001:db8::1]:443", "allowed"),
            ("[fd00::1]:443", "allowed"),
            ("127.0.0.1:80", "loopback"),
            ("127.255.0.1:80", "loopback"),
            ("[::1]:80", "loopback"),
            ("[::ffff:127.0.0.1]:80", "loopback"),
            ("[::127.0.0.1]:80", "loopback"),
            ("[64:ff9b::7f00:1]:80", "loopback"),
            ("[2002:7f00:1::]:80", "loopback"),
            ("0.0.0.0:80", "this host"),
            ("0.1.2.3:80", "this host"),
            ("[::]:80", "this host"),
            ("169.254.169.254:80", "link-local"),
            ("[::ffff:169.254.169.254]:80", "link-local"),
            ("[64:ff9b::a9fe:a9fe]:80", "link-local"),
            ("[64:ff9b:1::a9fe:a9fe]:80", "link-local"),
            ("[fe80::1%2]:80", "link-local"),
            ("[febf::1%2]:80", "link-local"),
            ("100.100.100.200:80", "metadata"),
            ("168.63.129.16:80", "metadata"),
            ("[fd00:ec2::254]:80", "metadata"),
            ("224.0.0.1:80", "multicast"),
            ("239.255.255.255:80", "multicast"),
            ("[ff02::1%2]:80", "multicast"),
            ("255.255.255.255:80", "broadcast"),
            ("192.0.2.1:80", "belongs to this POP"),
            ("192.0.2.2:80", "belongs to this POP"),
            ("[::ffff:192.0.2.2]:80", "belongs to this POP"),
            ("192.0.2.3:80", "allowed"),
            ("198.51.100.7:7946", "gossip"),
            ("[2001:db8::1]:7946", "gossip"),
            ("192.0.2.2:7947", "gossip"),
            ("[::ffff:192.0.2.2]:7947", "gossip"),
            ("198.51.100.7:7947", "allowed"),
        ] {
            let decision = describe_decision(&policy, target);
            assert!(decision.contains(expected), "{target}: {decision}");
        }
    }

    #[test]
    fn private_addresses_are_denied_only_to_tenants() {
        let policy = make_policy(&["10.1.0.0/16"], &[]);
        for (target, network) in [
            ("10.2.3.4:80", Some("10.2.3.0/24")),
            ("172.31.0.1:80", Some("172.31.0.0/24")),
            ("192.168.1.1:80", Some("192.168.1.0/24")),
            ("100.64.0.1:80", Some("100.64.0.0/24")),
            ("[fd12::1]:80", Some("fd12::/64")),
            ("[::ffff:10.2.3.4]:80", Some("10.2.3.0/24")),
            ("[64:ff9b::a02:304]:80", Some("10.2.3.0/24")),
            ("[2002:a02:304::]:80", Some("10.2.3.0/24")),
            ("10.1.3.4:80", None),
            ("172.32.0.1:80", None),
            ("198.51.100.7:80", None),
            ("[2001:db8::1]:80", None),
        ] {
            let target = target.parse().unwrap();
            let uid = NonZeroU32::new(1_000).unwrap();
            let expected = network.map(|network| Denial::Private {
                network: network.parse().unwrap(),
                uid,
            });
            assert_eq!(
                policy.verify_for(target, Some(uid)).err(),
                expected,
                "{target}"
            );
            assert_eq!(policy.verify_for(target, None), Ok(()), "{target}");
        }
    }

    #[test]
    fn the_longest_allow_or_deny_prefix_wins() {
        let policy = make_policy(
            &["127.0.0.0/8", "10.1.0.0/16", "192.0.2.2", "::1/128"],
            &["10.0.0.0/8", "127.0.0.9", "fd00::/8", "10.1.0.0/16"],
        );
        for (target, expected) in [
            ("127.0.0.1:80", "allowed"),
            ("[::1]:80", "allowed"),
            ("[::ffff:127.0.0.1]:80", "allowed"),
            ("[64:ff9b::7f00:1]:80", "allowed"),
            ("127.0.0.9:80", "127.0.0.9/32, which is listed"),
            ("[::ffff:127.0.0.9]:80", "127.0.0.9/32, which is listed"),
            ("[64:ff9b::a00:1]:80", "10.0.0.0/8, which is listed"),
            ("10.2.0.1:80", "10.0.0.0/8, which is listed"),
            ("10.1.0.1:80", "10.1.0.0/16, which is listed"),
            ("[fd00::1]:80", "fd00::/8, which is listed"),
            ("192.0.2.2:80", "allowed"),
            ("192.0.2.1:80", "belongs to this POP"),
            ("169.254.1.1:80", "link-local"),
            ("127.0.0.1:7946", "gossip"),
            ("192.0.2.2:7947", "gossip"),
        ] {
            let decision = describe_decision(&policy, target);
            assert!(decision.contains(expected), "{target}: {decision}");
        }
    }

    #[test]
    fn networks_round_trip_through_text() {
        for (text, shown) in [
            ("10.0.0.0/8", "10.0.0.0/8"),
            ("0.0.0.0/0", "0.0.0.0/0"),
            ("192.0.2.7", "192.0.2.7/32"),
            ("::/0", "::/0"),
            ("::1", "::1/128"),
            ("::ffff:127.0.0.0/104", "127.0.0.0/8"),
        ] {
            assert_eq!(text.parse::<Network>().unwrap().to_string(), shown);
        }
        let error = "10.0.0.1/8".parse::<Network>().unwrap_err();
        assert_eq!(error.hint(), "did you mean \"10.0.0.0/8\"?");
        for text in [
            "",
            "10.0.0.0/",
            "10.0.0.0/33",
            "10.0.0.0/+8",
            "::/129",
            "loopback",
            "10/8",
        ] {
            let error = text.parse::<Network>().unwrap_err();
            assert_eq!(error, NetworkError::Malformed(text.to_owned()));
        }
    }
}
