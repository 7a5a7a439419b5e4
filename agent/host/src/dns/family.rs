//! The address families that a proxy uses from a DNS answer.

use std::net::SocketAddr;

use super::resolve::Resolution;

/// A proxy's choice between the IPv4 and the IPv6 addresses of a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressFamily {
    /// All addresses.
    #[default]
    Any,
    /// Only the IPv4 addresses.
    Ipv4,
    /// Only the IPv6 addresses.
    Ipv6,
    /// The IPv4 addresses, unless there are none.
    PreferIpv4,
    /// The IPv6 addresses, unless there are none.
    PreferIpv6,
}

impl AddressFamily {
    /// Returns the stable name of this choice.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Any => "any",
            Self::Ipv4 => "ipv4",
            Self::Ipv6 => "ipv6",
            Self::PreferIpv4 => "prefer_ipv4",
            Self::PreferIpv6 => "prefer_ipv6",
        }
    }

    /// Returns the choice whose [`key`](Self::key) is `key`, or else `Any`.
    #[must_use]
    pub fn from_key(key: &str) -> Self {
        [Self::Ipv4, Self::Ipv6, Self::PreferIpv4, Self::PreferIpv6]
            .into_iter()
            .find(|family| family.key() == key)
            .unwrap_or_default()
    }

    /// Returns a choice that includes the addresses of both.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        if self == other { self } else { Self::Any }
    }

    /// Returns `known` without the addresses that the proxy would ignore.
    pub(super) fn restrict(self, known: &Resolution) -> Resolution {
        let is_chosen = |address: &SocketAddr| {
            address.is_ipv4() == matches!(self, Self::Ipv4 | Self::PreferIpv4)
        };
        let mut known = known.clone();
        if matches!(self, Self::Ipv4 | Self::Ipv6)
            || self != Self::Any && known.addresses.iter().any(is_chosen)
        {
            for addresses in [&mut known.addresses, &mut known.backups] {
                *addresses = addresses.iter().copied().filter(is_chosen).collect();
            }
        }
        known
    }
}
