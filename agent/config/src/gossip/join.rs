//! Parses the entries of `gossip.join`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use toml::Spanned;
use watchfire_probe_core::HostName;

use crate::limits::JOIN_NAMES;
use crate::source::{Result, Source};

/// A DNS name in `gossip.join`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinName {
    /// The DNS name, which resolves to the addresses of POP members.
    pub host: HostName,
    /// The gossip port of the members that `host` resolves to.
    pub port: u16,
}

impl fmt::Display for JoinName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The parsed entries of `gossip.join`.
#[derive(Default)]
pub(super) struct Join {
    pub(super) addresses: Vec<Spanned<SocketAddr>>,
    pub(super) names: Vec<JoinName>,
}

impl Join {
    /// Parses `entries`. An entry without a port uses `default_port`.
    pub(super) fn parse(
        source: &Source,
        entries: &[Spanned<String>],
        default_port: u16,
    ) -> Result<Self> {
        let mut join = Self::default();
        for entry in entries {
            let text = entry.get_ref();
            if let Some(address) = parse_address(text, default_port) {
                join.addresses.push(Spanned::new(entry.span(), address));
                continue;
            }
            let name = parse_name(text, default_port).map_err(|cause| {
                source.error(
                    entry.span(),
                    format!("invalid entry \"{text}\" in gossip.join: {cause}"),
                    "use one DNS name or IP address per entry, with an optional port, such as \
                     \"watchfire.pop1.example.net\", \"192.0.2.1:7946\" or \"[2001:db8::1]:7946\"",
                )
            })?;
            if join.names.len() == JOIN_NAMES {
                return Err(source.error(
                    entry.span(),
                    format!("gossip.join lists more than {JOIN_NAMES} DNS names"),
                    "list a few members, or one name that has the addresses of several members",
                ));
            }
            if !join.names.contains(&name) {
                join.names.push(name);
            }
        }
        Ok(join)
    }
}

fn parse_address(text: &str, default_port: u16) -> Option<SocketAddr> {
    let with_port = || format!("{text}:{default_port}").parse().ok();
    let bare = || Some(SocketAddr::new(text.parse::<IpAddr>().ok()?, default_port));
    let address: SocketAddr = text.parse().ok().or_else(bare).or_else(with_port)?;
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

fn parse_name(text: &str, default_port: u16) -> Result<JoinName, String> {
    let (host, port) = match text.split_once(':') {
        None => (text, default_port),
        Some((host, port)) => match port.parse() {
            Ok(port @ 1..) => (host, port),
            _ => return Err(format!("\"{port}\" is not a port from 1 to 65535")),
        },
    };
    let host = HostName::parse(host).map_err(|error| error.message)?;
    Ok(JoinName {
        host: host.with_trust(true),
        port,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_optional() {
        for (text, expected) in [
            ("192.0.2.1", "192.0.2.1:7000"),
            ("192.0.2.1:8", "192.0.2.1:8"),
            ("2001:db8::1", "[2001:db8::1]:7000"),
            ("[2001:db8::1]", "[2001:db8::1]:7000"),
            ("[::ffff:192.0.2.1]:8", "192.0.2.1:8"),
        ] {
            assert_eq!(parse_address(text, 7000), expected.parse().ok(), "{text}");
        }
        for (text, expected) in [
            ("Cache-1", "cache-1:7000"),
            ("a.example.:8", "a.example.:8"),
        ] {
            assert_eq!(parse_name(text, 7000).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn a_malformed_entry_is_neither_an_address_nor_a_name() {
        for text in [
            "",
            "10.0.0",
            "10.0.0.256",
            "a:0",
            "a:99999",
            "a, b",
            "udp://a",
        ] {
            assert!(parse_address(text, 7000).is_none(), "{text}");
            assert!(parse_name(text, 7000).is_err(), "{text}");
        }
    }
}
