//! The one spelling of `HOST:PORT` in which the agent names a listed target, and a client looks for it.

use std::net::{IpAddr, SocketAddr};

/// Returns `address` with an IPv4 address in place of an IPv4-mapped one.
#[must_use]
pub(crate) fn canonical_address(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, address.port()),
        IpAddr::V6(_) => address,
    }
}

/// Returns the canonical form of `text`, if that is `HOST:PORT`. An IP address gets its shortest form,
/// and a host name gets lower case and no final dot.
#[must_use]
pub fn canonical_target(text: &str) -> Option<String> {
    if let Ok(address) = text.parse() {
        return Some(canonical_address(address).to_string());
    }
    let (host, port) = split_host_name(text)?;
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    Some(format!("{host}:{port}"))
}

/// Splits `text` into a host name and a port. Returns `None` if it has another form, or an IP address.
#[must_use]
pub fn split_host_name(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let is_name = is_host_name(host) && host.parse::<IpAddr>().is_err();
    is_name.then_some((host, port.parse().ok()?))
}

pub(crate) fn is_host_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}
