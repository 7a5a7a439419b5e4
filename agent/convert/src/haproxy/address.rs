//! Addresses in HAProxy's syntax (configuration manual, section 2.9).

use super::findings::leading_number;

const TCP_FAMILIES: [&str; 9] = [
    "ip", "ipv4", "ipv6", "tcp", "tcp4", "tcp6", "mptcp", "mptcp4", "mptcp6",
];

fn without_family(text: &str) -> &str {
    let text = text.strip_prefix("stream+").unwrap_or(text);
    match text.split_once('@') {
        Some((family, rest)) if TCP_FAMILIES.contains(&family) => rest,
        _ => text,
    }
}

/// Returns the host of an address, and its port if the port is fixed.
pub(super) fn split(text: &str) -> (&str, Option<u16>) {
    let text = without_family(text);
    let bracketed = text.strip_prefix('[').and_then(|it| it.split_once("]:"));
    let (host, port) = match (bracketed, text.strip_suffix(']')) {
        (Some(parts), _) => parts,
        (None, Some(host)) => (host.trim_start_matches('['), ""),
        // The last colon precedes the port, even in an IPv6 address.
        (None, None) => text.rsplit_once(':').unwrap_or((text, "")),
    };
    // A port with a sign is an offset from the port that the client connected to.
    let port = leading_number(port).and_then(|(port, _)| u16::try_from(port).ok());
    (host, port.filter(|port| *port > 0))
}

pub(super) fn is_wildcard(host: &str) -> bool {
    ["", "*", "0.0.0.0", "::"].contains(&host)
}

/// Returns whether HAProxy looks up SRV records for `host`.
pub(super) fn is_service(host: &str) -> bool {
    host.starts_with('_')
}

pub(super) fn is_name(host: &str) -> bool {
    !host.contains(':') && host.parse::<std::net::Ipv4Addr>().is_err()
}

/// Returns the reason why no agent can probe `text`, if there is one.
pub(super) fn unreachable(text: &str) -> Option<&'static str> {
    let text = without_family(text);
    let family = text.split_once('@').map(|(family, _)| family);
    let local = ["unix", "abns", "abnsz", "fd", "sockpair", "uxst", "uxdg"];
    if text.starts_with('/') || family.is_some_and(|it| local.contains(&it)) {
        return Some("a local socket cannot be reached from other servers");
    }
    if family.is_some() {
        return Some("the address uses a protocol other than TCP");
    }
    is_wildcard(split(text).0).then_some("a wildcard address does not identify a host")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_colon_precedes_the_port() {
        for (text, host, port) in [
            ("192.0.2.1:80", "192.0.2.1", Some(80)),
            ("192.0.2.1:80/", "192.0.2.1", Some(80)),
            ("192.0.2.1", "192.0.2.1", None),
            ("ipv4@app.example:80", "app.example", Some(80)),
            ("stream+ipv4@app.example:80", "app.example", Some(80)),
            ("2001:db8::1:80", "2001:db8::1", Some(80)),
            ("[2001:db8::1]:80", "2001:db8::1", Some(80)),
            ("[2001:db8::1]", "2001:db8::1", None),
            ("2001:db8::1:", "2001:db8::1", None),
            ("app.example:+1000", "app.example", None),
        ] {
            assert_eq!(split(text), (host, port), "{text}");
        }
    }

    #[test]
    fn local_and_datagram_addresses_are_unreachable() {
        for text in ["/a.sock", "abns@a", "fd@3", "*:80", ":80", "quic4@a:443"] {
            assert!(unreachable(text).is_some(), "{text}");
        }
        assert_eq!(unreachable("ipv6@[2001:db8::1]:80"), None);
    }
}
