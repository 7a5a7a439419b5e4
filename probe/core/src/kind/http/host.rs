//! Builds and validates the `Host` header.

use core::net::{Ipv6Addr, SocketAddr};

use crate::keys::KeyError;
use crate::limits::HOST_BYTES;

/// Formats `target` as a `Host` header with a port. An IPv6 zone is omitted, because it is
/// meaningful only on this host (RFC 6874).
pub(crate) fn host_header_for(target: &SocketAddr) -> String {
    match target {
        SocketAddr::V4(v4) => v4.to_string(),
        SocketAddr::V6(v6) => format!("[{}]:{}", v6.ip(), v6.port()),
    }
}

/// Returns the `Host` header value `host` without its port and without IPv6 brackets.
pub(crate) fn strip_port(host: &str) -> &str {
    if let Some((address, _)) = host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return address;
    }
    match host.rsplit_once(':') {
        // A value with several colons is an IPv6 address without brackets.
        Some((name, _)) if !name.contains(':') => name,
        _ => host,
    }
}

/// Validates `host` as a `Host` header or `:authority`: a name or address with an optional port.
pub(crate) fn validate_host(host: &str) -> Result<(), KeyError> {
    let allowed = |byte: u8| {
        byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b':' | b'[' | b']')
    };
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    let well_formed = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, after)) => {
            address.parse::<Ipv6Addr>().is_ok()
                && (after.is_empty() || after.strip_prefix(':').is_some_and(is_port))
        }
        None => {
            let (name, port) = host.split_once(':').unwrap_or((host, "1"));
            !name.is_empty() && !name.contains(['[', ']']) && is_port(port)
        }
    };
    if host.len() > HOST_BYTES || !host.bytes().all(allowed) || !well_formed {
        return Err(KeyError::new(
            "host",
            format!("host = {host:?} is not a valid host name or IP address with an optional port"),
            format!(
                "use a value of 1 to {HOST_BYTES} bytes, such as \"shop.example\", \
                 \"shop.example:8443\" or \"[2001:db8::10]\""
            ),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_cannot_inject_into_the_request() {
        let long = "a".repeat(HOST_BYTES + 1);
        for host in [
            "",
            "a b",
            "a\r\nX: y",
            "a/b",
            "é",
            ":80",
            "a:",
            "a:0",
            "a:http",
            "a:70000",
            "a:80:80",
            "::1",
            "[::1",
            "::1]",
            "[a]",
            "[::1]80",
            "[::1]:0",
            &long,
        ] {
            assert_eq!(validate_host(host).unwrap_err().key, "host", "{host:?}");
        }
        for host in ["a", "a:80", "192.0.2.7:80", "[::1]:8080", "[2001:db8::1]"] {
            assert_eq!(validate_host(host), Ok(()), "{host:?}");
        }
    }

    #[test]
    fn the_port_and_brackets_are_stripped_from_a_host() {
        for (host, name) in [
            ("shop.test", "shop.test"),
            ("shop.test:8443", "shop.test"),
            ("192.0.2.7:8443", "192.0.2.7"),
            ("[2001:db8::1]:8443", "2001:db8::1"),
            ("[2001:db8::1]", "2001:db8::1"),
            ("2001:db8::1", "2001:db8::1"),
        ] {
            assert_eq!(strip_port(host), name);
        }
    }

    #[test]
    fn the_host_header_omits_the_ipv6_zone() {
        let target = "[fe80::1%3]:80".parse().unwrap();
        assert_eq!(host_header_for(&target), "[fe80::1]:80");
    }
}
