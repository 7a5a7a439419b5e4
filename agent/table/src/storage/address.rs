//! The address that an origin's checks probe, and its comparison with a proxy's server.

use std::net::{IpAddr, SocketAddr};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The address that an origin's verdict describes. A `port` is `None` if the checks have no port,
/// or if they deliberately use other ports than the proxy does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbedAddress {
    /// The checks resolve a host name, or probe several hosts.
    Unknown,
    /// The checks probe one IP address.
    Fixed {
        /// The probed IP address.
        ip: IpAddr,
        /// The probed port.
        port: Option<u16>,
    },
    /// The entry combines the entries `NAME/ADDRESS` of an origin with `addresses = "each"`.
    PerAddress {
        /// The port in the names of those entries.
        port: Option<u16>,
    },
}

/// How the address of a proxy's server relates to the address that its origin's checks probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum AddressMatch {
    /// The verdict describes another host, so it does not apply.
    Other,
    /// The verdict may describe another address: the origin has a host name, or its checks use
    /// another port of the same host. It applies unless the proxy has its own check of the server.
    Unknown,
    /// The verdict applies. This includes overrides, explicit origin names, and tables that record
    /// no addresses.
    Same,
}

/// A [`ProbedAddress`] as the extension stores it: the kind in bits 0 and 1, the port in bits 2 to
/// 17, a hash of the IP address in bits 18 to 47, and a checksum in bits 48 to 63. One word needs
/// no seqlock, and readers only compare addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AddressWord(u64);

const UNKNOWN: u64 = 1;
const FIXED: u64 = 2;
const PER_ADDRESS: u64 = 3;
const PAYLOAD_MASK: u64 = (1 << 48) - 1;

impl AddressWord {
    pub(crate) fn new(address: ProbedAddress) -> Self {
        let (kind, ip, port) = match address {
            ProbedAddress::Unknown => (UNKNOWN, None, None),
            ProbedAddress::Fixed { ip, port } => (FIXED, Some(ip), port),
            ProbedAddress::PerAddress { port } => (PER_ADDRESS, None, port),
        };
        let payload = kind | u64::from(port.unwrap_or(0)) << 2 | ip.map_or(0, hash_ip) << 18;
        Self(payload | checksum(payload))
    }

    /// Returns the stored `word`, unless it is zero or damaged.
    pub(crate) fn from_stored(word: u64) -> Option<Self> {
        let payload = word & PAYLOAD_MASK;
        (word & 3 != 0 && word == payload | checksum(payload)).then_some(Self(word))
    }

    pub(crate) const fn to_stored(self) -> u64 {
        self.0
    }

    pub(crate) const fn is_per_address(self) -> bool {
        self.0 & 3 == PER_ADDRESS
    }

    pub(crate) fn port(self) -> Option<u16> {
        Some((self.0 >> 2) as u16).filter(|port| *port != 0)
    }

    /// Returns whether both words are fixed addresses, and have different hosts or ports.
    pub(crate) fn excludes(self, other: Self) -> bool {
        let has_other_host = ((self.0 ^ other.0) & PAYLOAD_MASK) >> 18 != 0;
        let has_other_port = self
            .port()
            .zip(other.port())
            .is_some_and(|(one, other)| one != other);
        self.0 & 3 == FIXED && other.0 & 3 == FIXED && (has_other_host || has_other_port)
    }

    /// Compares the probed address with the address of a `server`.
    pub(crate) fn compare(self, server: SocketAddr) -> AddressMatch {
        match self.0 & 3 {
            FIXED if (self.0 & PAYLOAD_MASK) >> 18 == hash_ip(server.ip()) => match self.port() {
                Some(port) if port != server.port() => AddressMatch::Unknown,
                _ => AddressMatch::Same,
            },
            UNKNOWN => AddressMatch::Unknown,
            _ => AddressMatch::Other,
        }
    }
}

/// Returns 30 bits of the hash of `ip`, in its IPv6 or IPv4-mapped form.
fn hash_ip(ip: IpAddr) -> u64 {
    let ip = match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    xxh3_64_with_seed(&ip.octets(), 0) >> 34
}

fn checksum(payload: u64) -> u64 {
    xxh3_64_with_seed(&payload.to_le_bytes(), 0) & !PAYLOAD_MASK
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_invalidates_the_word() {
        let ip = "192.0.2.10".parse().unwrap();
        let word = AddressWord::new(ProbedAddress::Fixed { ip, port: Some(80) });
        assert_eq!(AddressWord::from_stored(word.to_stored()), Some(word));
        assert_eq!(AddressWord::from_stored(0), None);
        for bit in 0..64 {
            assert_eq!(AddressWord::from_stored(word.to_stored() ^ 1 << bit), None);
        }
    }
}
