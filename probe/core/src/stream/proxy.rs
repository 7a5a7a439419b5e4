//! The PROXY protocol header, for origins that require one. It precedes all other data on a
//! connection, including the TLS handshake.
//!
//! A check relays no client. Version 2 has the `LOCAL` command for that (PROXY protocol,
//! section 2.2). In version 1 a receiver may reject `UNKNOWN`, so a health check sends a `TCP4`
//! or `TCP6` line with the addresses of its own connection (section 2.1).

use core::net::SocketAddr;

use crate::keys::{self, KeyError, Keys};

/// The maximum length of a PROXY v1 line, in bytes, including CRLF (PROXY protocol, section 2.1).
const V1_LINE_BYTES: usize = 107;

/// Returns the PROXY v1 line for a connection from `local` to `peer`.
pub(crate) fn format_v1_line(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    // A connection between IPv4-mapped addresses is IPv4 on the wire.
    let (from, to) = (local.ip().to_canonical(), peer.ip().to_canonical());
    let family = if to.is_ipv4() { "TCP4" } else { "TCP6" };
    let (from_port, to_port) = (local.port(), peer.port());
    format!("PROXY {family} {from} {to} {from_port} {to_port}\r\n").into_bytes()
}

/// The version of the PROXY protocol header that a check sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProxyHeader {
    /// Version 1, which is one line of text.
    V1,
    /// Version 2, which is a 16-byte binary header.
    V2,
}

impl ProxyHeader {
    /// The configuration key that enables the header.
    pub const KEY: &'static str = "proxy_protocol";

    /// Parses the key `proxy_protocol`. Returns `None` if it is not set.
    ///
    /// # Errors
    ///
    /// Fails if the value is neither `"v1"` nor `"v2"`.
    pub fn read(keys: &mut dyn Keys) -> Result<Option<Self>, KeyError> {
        keys::choice(keys, Self::KEY, &[("v1", Self::V1), ("v2", Self::V2)])
    }

    /// Returns the version as it is written in a configuration.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::V1 => "v1",
            Self::V2 => "v2",
        }
    }

    /// Returns the PROXY header without addresses: `PROXY UNKNOWN` in version 1, and the `LOCAL`
    /// command in version 2.
    pub(crate) const fn bytes_without_addresses(self) -> &'static [u8] {
        match self {
            Self::V1 => b"PROXY UNKNOWN\r\n",
            // The signature is followed by version 2 with LOCAL, no address family, and length 0.
            Self::V2 => b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0",
        }
    }

    /// Splits a leading PROXY header from `bytes`. Returns its version, if there is one, and the
    /// remaining bytes.
    #[must_use]
    pub fn split(bytes: &[u8]) -> (Option<Self>, &[u8]) {
        for header in [Self::V1, Self::V2] {
            if let Some(rest) = bytes.strip_prefix(header.bytes_without_addresses()) {
                return (Some(header), rest);
            }
        }
        let line = &bytes[..bytes.len().min(V1_LINE_BYTES)];
        match line.iter().position(|&byte| byte == b'\n') {
            Some(end) if line.starts_with(b"PROXY TCP") => (Some(Self::V1), &bytes[end + 1..]),
            _ => (None, bytes),
        }
    }

    pub(crate) const fn canonical_tag(self) -> u8 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
        }
    }
}
