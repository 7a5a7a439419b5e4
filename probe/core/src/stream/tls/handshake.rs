//! What both libraries are given for a handshake, and what they say of it.

use super::spec::TlsSpec;

/// What a handshake begins with.
#[derive(Clone, Copy)]
pub(super) struct HandshakeStart<'a> {
    pub(super) spec: &'a TlsSpec,
    /// The protocol of the check's kind: offered unless the check names others.
    pub(super) alpn: Option<&'a str>,
    /// Whether the check stores its session for resumption.
    pub(super) remembers: bool,
    /// It goes on with that, if there is one.
    pub(super) resume: bool,
    /// Somebody wants to look at what is shown.
    pub(super) curious: bool,
    /// What certificates are judged by, seconds since 1970.
    pub(super) wall_s: u64,
}

/// Which library a session uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// rustls.
    Modern,
    /// OpenSSL.
    Broad,
}

/// What a session says of bytes that came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fed {
    /// It goes on.
    Open,
    /// The origin ended its side (`close_notify`): what comes after it is to
    /// be ignored (RFC 8446, section 6.1).
    Closed,
}
