//! The types that the rustls and OpenSSL backends share.

use super::spec::TlsSpec;

/// The parameters of a new TLS handshake.
#[derive(Clone, Copy)]
pub(super) struct HandshakeStart<'a> {
    pub(super) spec: &'a TlsSpec,
    /// The ALPN protocol of the check's kind, which is offered unless the check sets `alpn`.
    pub(super) alpn: Option<&'a str>,
    pub(super) groups: Groups,
    /// Whether the check stores its session for resumption.
    pub(super) stores_sessions: bool,
    /// Whether to offer the stored session, if there is one.
    pub(super) resume: bool,
    /// Whether to capture a chain that fails verification, for display.
    pub(super) captures_chain: bool,
    /// The time at which certificates must be valid, in seconds since the Unix epoch.
    pub(super) wall_s: u64,
}

/// The key exchange groups that a handshake offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Groups {
    Classical,
    /// The origin can request a key share for X25519MLKEM768, so the first ClientHello is small.
    HybridLast,
    /// The ClientHello has a key share for X25519MLKEM768, and spans two segments.
    HybridFirst,
}

/// The state of a TLS stream after it has processed received bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamState {
    /// The stream is still open.
    Open,
    /// The origin sent `close_notify`, after which all data must be ignored (RFC 8446, section
    /// 6.1).
    Closed,
}
