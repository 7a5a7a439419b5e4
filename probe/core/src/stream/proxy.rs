//! The PROXY protocol: a header before all else on a connection, TLS included,
//! for origins that take no connection without one.
//!
//! A check relays no client. Version 2 has the `LOCAL` command for that (PROXY protocol,
//! section 2.2). In version 1 a receiver may reject `UNKNOWN`, so a health check sends a `TCP4`
//! or `TCP6` line with the addresses of its own connection (section 2.1).

use core::net::SocketAddr;

use crate::keys::{self, KeyError, Keys};

/// Longest version 1 line, in bytes, including CRLF (section 2.1).
const V1_LINE_BYTES: usize = 107;

/// Returns the version 1 line for a connection from `local` to `peer`.
pub(crate) fn v1_line(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    // A connection between IPv4-mapped addresses is IPv4 on the wire.
    let (from, to) = (local.ip().to_canonical(), peer.ip().to_canonical());
    let family = if to.is_ipv4() { "TCP4" } else { "TCP6" };
    let (from_port, to_port) = (local.port(), peer.port());
    format!("PROXY {family} {from} {to} {from_port} {to_port}\r\n").into_bytes()
}

/// Which header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProxyHeader {
    /// One line of text.
    V1,
    /// Sixteen bytes.
    V2,
}

impl ProxyHeader {
    /// The key that asks for one.
    pub const KEY: &'static str = "proxy_protocol";

    /// Takes its key.
    ///
    /// # Errors
    ///
    /// It is no version.
    pub fn read(keys: &mut dyn Keys) -> Result<Option<Self>, KeyError> {
        keys::word(keys, Self::KEY, &[("v1", Self::V1), ("v2", Self::V2)])
    }

    /// As it is written.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::V1 => "v1",
            Self::V2 => "v2",
        }
    }

    /// Returns the header that names no addresses.
    pub(crate) const fn bytes(self) -> &'static [u8] {
        match self {
            Self::V1 => b"PROXY UNKNOWN\r\n",
            // The signature; version 2, LOCAL; no family; no more bytes.
            Self::V2 => b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0",
        }
    }

    /// The header that these bytes begin with, if they begin with one, and the rest.
    #[must_use]
    pub fn split(bytes: &[u8]) -> (Option<Self>, &[u8]) {
        for header in [Self::V1, Self::V2] {
            if let Some(rest) = bytes.strip_prefix(header.bytes()) {
                return (Some(header), rest);
            }
        }
        let line = &bytes[..bytes.len().min(V1_LINE_BYTES)];
        match line.iter().position(|&byte| byte == b'\n') {
            Some(end) if line.starts_with(b"PROXY TCP") => (Some(Self::V1), &bytes[end + 1..]),
            _ => (None, bytes),
        }
    }

    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
        }
    }
}
