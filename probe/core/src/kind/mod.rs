//! The registry of check kinds. Each kind has its own directory.
//!
//! The engine uses kinds only through the traits in `contract.rs`. To add a kind, see
//! `docs/development/extending.md`.

mod contract;
pub mod dns;
pub mod grpc;
pub mod h2;
pub mod http;
pub mod icmp;
pub mod quic;
pub mod send_expect;
pub mod tcp;
pub mod udp;

use core::fmt;
use core::net::SocketAddr;
use std::borrow::Cow;

pub(crate) use contract::{CheckKind, Exchange, Next, ProbeParams, Transport};

use crate::encoding::CanonicalWriter;
use crate::keys::{KeyError, Keys};
use crate::stream::TlsSpec;
use crate::trace::redact_head;

/// Generates [`Kind`], `AnyExchange` and [`KINDS`] from one entry per kind.
macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $module:ident,)*) => {
        /// The protocol of a check, with the settings for that protocol.
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub enum Kind {
            $($(#[$doc])* $name($module::Spec),)*
        }

        /// The protocol state of one probe of any kind.
        #[derive(Debug)]
        pub(crate) enum AnyExchange {
            $($name(<$module::Spec as CheckKind>::Exchange),)*
        }

        // Two kinds with one tag would give different checks one id.
        const _: () = {
            let tags = [$(<$module::Spec as CheckKind>::TAG,)*];
            let mut at = 0;
            while at < tags.len() {
                let mut other = at + 1;
                while other < tags.len() {
                    assert!(tags[at] != tags[other], "two kinds have the same TAG");
                    other += 1;
                }
                at += 1;
            }
        };

        /// The static properties of every kind, in registry order.
        pub const KINDS: &[KindInfo] = &[$(KindInfo {
            names: <$module::Spec as CheckKind>::NAMES,
            keys: <$module::Spec as CheckKind>::KEYS,
            carries_bytes: <$module::Spec as CheckKind>::CARRIES_BYTES,
            port: <$module::Spec as CheckKind>::PORT,
            alpn: <$module::Spec as CheckKind>::ALPN,
            has_http_headers: <$module::Spec as CheckKind>::HAS_HTTP_HEADERS,
            to_readable: <$module::Spec as CheckKind>::to_readable,
        },)*];

        impl Kind {
            /// Parses the settings of the kind called `name` from `keys`. Returns the kind and
            /// whether `name` is its TLS variant, or `None` if `name` is unknown.
            ///
            /// # Errors
            ///
            /// Fails if a required key is missing or a value is invalid.
            pub fn read(
                name: &str,
                keys: &mut dyn Keys,
                target: &SocketAddr,
            ) -> Option<Result<(Self, bool), KeyError>> {
                $(
                    if let Some(tls) = <$module::Spec as CheckKind>::NAMES
                        .iter()
                        .position(|known| *known == name)
                    {
                        let read = <$module::Spec as CheckKind>::from_keys(keys, target);
                        return Some(read.map(|spec| (Self::$name(spec), tls == 1)));
                    }
                )*
                None
            }

            /// Returns the index of this kind in [`KINDS`].
            const fn registry_index(&self) -> usize {
                enum RegistryIndex { $($name,)* }
                match self {
                    $(Self::$name(_) => RegistryIndex::$name as usize,)*
                }
            }

            pub(crate) fn validate(&self) -> Result<(), KeyError> {
                match self {
                    $(Self::$name(spec) => CheckKind::validate(spec),)*
                }
            }

            pub(crate) fn write_canonical(&self, tls: Option<&TlsSpec>, out: &mut CanonicalWriter) {
                match self {
                    $(Self::$name(spec) => {
                        out.write_byte(<$module::Spec as CheckKind>::TAG);
                        CheckKind::write_canonical(spec, tls, out);
                    })*
                }
            }

            pub(crate) fn transport(&self, tls: bool) -> Transport {
                match self {
                    $(Self::$name(spec) => CheckKind::transport(spec, tls),)*
                }
            }

            pub(crate) fn prepare_request(&self, user_agent: &str, tls: bool) -> Box<[u8]> {
                match self {
                    $(Self::$name(spec) => CheckKind::prepare_request(spec, user_agent, tls),)*
                }
            }

            pub(crate) fn new_exchange(&self, params: ProbeParams) -> AnyExchange {
                match self {
                    $(Self::$name(spec) => AnyExchange::$name(CheckKind::new_exchange(spec, params)),)*
                }
            }

            pub(crate) fn describe(
                &self,
                tls: bool,
                target: &str,
                f: &mut fmt::Formatter<'_>,
            ) -> fmt::Result {
                match self {
                    $(Self::$name(spec) => CheckKind::describe(spec, tls, target, f),)*
                }
            }

            /// Returns the default TLS server name that follows from the kind's settings, if any.
            #[must_use]
            pub fn server_name(&self) -> Option<&str> {
                match self {
                    $(Self::$name(spec) => CheckKind::server_name(spec),)*
                }
            }

            /// Returns the maximum amount of a response body that one probe reads, in bytes.
            #[must_use]
            pub fn body_bytes(&self) -> u64 {
                match self {
                    $(Self::$name(spec) => CheckKind::max_body_bytes(spec),)*
                }
            }
        }

        impl AnyExchange {
            pub(crate) fn on_connected(&mut self, kind: &Kind) -> Next {
                match (self, kind) {
                    $((Self::$name(exchange), Kind::$name(spec)) => exchange.on_connected(spec),)*
                    $((Self::$name(_), _) => Next::More,)*
                }
            }

            pub(crate) fn receive(&mut self, kind: &Kind, bytes: &[u8]) -> Next {
                match (self, kind) {
                    $((Self::$name(exchange), Kind::$name(spec)) => exchange.receive(spec, bytes),)*
                    // This arm is unreachable, because an exchange always has its check's kind.
                    $((Self::$name(_), _) => Next::More,)*
                }
            }

            pub(crate) fn on_eof(&mut self, kind: &Kind) -> Next {
                match (self, kind) {
                    $((Self::$name(exchange), Kind::$name(spec)) => exchange.on_eof(spec),)*
                    $((Self::$name(_), _) => Next::More,)*
                }
            }

            pub(crate) fn on_no_response(&mut self, kind: &Kind) -> Next {
                match (self, kind) {
                    $((Self::$name(exchange), Kind::$name(spec)) => exchange.on_no_response(spec),)*
                    $((Self::$name(_), _) => Next::More,)*
                }
            }

            pub(crate) fn on_sent(&mut self) {
                match self {
                    $(Self::$name(exchange) => exchange.on_sent(),)*
                }
            }

            pub(crate) fn partial_result(&self, kind: &Kind) -> Option<Next> {
                match (self, kind) {
                    $((Self::$name(exchange), Kind::$name(spec)) => exchange.partial_result(spec),)*
                    $((Self::$name(_), _) => None,)*
                }
            }

            pub(crate) fn outgoing_bytes<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
                match self {
                    $(Self::$name(exchange) => exchange.outgoing_bytes(prepared),)*
                }
            }

            pub(crate) fn receive_while_idle(&mut self, bytes: &[u8]) -> bool {
                match self {
                    $(Self::$name(exchange) => exchange.receive_while_idle(bytes),)*
                }
            }

            pub(crate) fn prepare_idle_reply(&mut self, prepared: &[u8]) -> bool {
                match self {
                    $(Self::$name(exchange) => exchange.prepare_idle_reply(prepared),)*
                }
            }

            pub(crate) fn restart(&mut self, kind: &Kind, prepared: &[u8]) -> bool {
                match (self, kind) {
                    $((Self::$name(exchange), Kind::$name(spec)) => exchange.restart(spec, prepared),)*
                    $((Self::$name(_), _) => false,)*
                }
            }

            pub(crate) fn has_answered(&self) -> bool {
                match self {
                    $(Self::$name(exchange) => exchange.has_answered(),)*
                }
            }

            pub(crate) fn status(&self) -> Option<u16> {
                match self {
                    $(Self::$name(exchange) => exchange.status(),)*
                }
            }

            pub(crate) fn is_degraded(&self, kind: &Kind, first_byte_us: u32) -> bool {
                match (self, kind) {
                    $((Self::$name(exchange), Kind::$name(spec)) => {
                        exchange.is_degraded(spec, first_byte_us)
                    })*
                    $((Self::$name(_), _) => false,)*
                }
            }

            pub(crate) fn is_down_at_once(&self) -> bool {
                match self {
                    $(Self::$name(exchange) => exchange.is_down_at_once(),)*
                }
            }
        }
    };
}

kinds! {
    /// Opens a TCP connection without sending data.
    Tcp = tcp,
    /// Sends one HTTP/1 request.
    Http = http,
    /// Runs a script of send and expect steps on a TCP stream.
    SendExpect = send_expect,
    /// Sends one HTTP/2 request.
    H2 = h2,
    /// Calls the gRPC health checking service.
    Grpc = grpc,
    /// Sends one UDP datagram and verifies the response.
    Udp = udp,
    /// Sends an ICMP echo request.
    Icmp = icmp,
    /// Sends one DNS query.
    Dns = dns,
    /// Requests a QUIC version negotiation.
    Quic = quic,
}

/// The plain and TLS names of all kinds, in registry order. [`Stats::kinds`](crate::Stats::kinds)
/// uses the same indexes.
pub const KIND_KEYS: [&str; first_key_index(KINDS.len())] = {
    let mut keys = [""; first_key_index(KINDS.len())];
    let mut index = 0;
    while index < KINDS.len() {
        let mut at = 0;
        while at < KINDS[index].names.len() {
            keys[first_key_index(index) + at] = KINDS[index].names[at];
            at += 1;
        }
        index += 1;
    }
    keys
};

/// Returns the index in [`KIND_KEYS`] of the first name of the kind `KINDS[index]`.
const fn first_key_index(index: usize) -> usize {
    let (mut keys, mut at) = (0, 0);
    while at < index {
        keys += KINDS[at].names.len();
        at += 1;
    }
    keys
}

/// The static properties of a check kind.
#[derive(Clone, Copy, Debug)]
pub struct KindInfo {
    /// The plain name of the kind, followed by its TLS name if it supports TLS.
    pub names: &'static [&'static str],
    /// The configuration keys that the kind accepts, in groups.
    pub keys: &'static [&'static [&'static str]],
    /// Whether the kind sends or receives application data over a TCP stream.
    pub carries_bytes: bool,
    port: Option<u16>,
    /// The ALPN protocol that the kind requires, if any.
    pub(crate) alpn: Option<&'static str>,
    /// Whether the kind's messages begin with HTTP headers.
    pub has_http_headers: bool,
    to_readable: fn(&[u8]) -> Option<Vec<u8>>,
}

/// Returns the default port of the kind called `name`, which a `Host` header omits. Returns
/// `Some(0)` if the kind has no ports, and `None` if it is unknown or has no default.
#[must_use]
pub fn default_port(name: &str) -> Option<u16> {
    let about = KINDS.iter().find(|about| about.names.contains(&name))?;
    let tls = about.names[0] != name;
    let of_http = if tls { 443 } else { 80 };
    about.port.or(about.has_http_headers.then_some(of_http))
}

impl Kind {
    /// Returns the name of the kind for metrics and JSON, such as `http`, or `https` if `tls` is
    /// set.
    #[must_use]
    pub fn key(&self, tls: bool) -> &'static str {
        KIND_KEYS[self.index(tls)]
    }

    /// Returns the index of the kind's plain or TLS name in [`KIND_KEYS`].
    #[must_use]
    pub(crate) const fn index(&self, tls: bool) -> usize {
        let index = self.registry_index();
        let in_tls = tls && KINDS[index].names.len() > 1;
        first_key_index(index) + in_tls as usize
    }

    /// Returns `true` if the kind's protocol has port numbers.
    #[must_use]
    pub(crate) const fn uses_ports(&self) -> bool {
        !matches!(KINDS[self.registry_index()].port, Some(0))
    }

    /// Returns `true` if the kind has a TLS variant.
    pub(crate) const fn supports_tls(&self) -> bool {
        KINDS[self.registry_index()].names.len() > 1
    }

    /// Returns `true` if a probe exchanges data over a TCP stream, in which case a PROXY header can
    /// precede the data.
    #[must_use]
    pub const fn carries_bytes(&self, tls: bool) -> bool {
        tls || KINDS[self.registry_index()].carries_bytes
    }

    /// Returns the ALPN protocol that the kind requires, if any.
    pub(crate) const fn required_alpn(&self) -> Option<&'static str> {
        KINDS[self.registry_index()].alpn
    }

    /// Returns `true` if the kind's messages, in [readable form](Self::to_readable), begin with HTTP
    /// headers.
    #[must_use]
    pub const fn has_http_headers(&self) -> bool {
        KINDS[self.registry_index()].has_http_headers
    }

    /// Converts the first `bytes` that were sent or received into lines of text. Secrets are not
    /// redacted.
    #[must_use]
    pub fn to_readable<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let to_readable = KINDS[self.registry_index()].to_readable;
        to_readable(bytes).map_or(Cow::Borrowed(bytes), Cow::Owned)
    }

    /// Returns the head of the request for display, escaped and with secrets redacted. Returns
    /// `None` for a request without HTTP headers, in which secrets could be anywhere.
    #[must_use]
    pub fn redacted_request(&self, user_agent: &str, tls: bool) -> Option<String> {
        let redact = || redact_head(&self.to_readable(&self.prepare_request(user_agent, tls)));
        self.has_http_headers().then(redact)
    }

    /// Returns `true` if the check keeps its connection alive from one probe to the next.
    #[must_use]
    pub fn keeps_connection(&self) -> bool {
        matches!(self.transport(false), Transport::Stream { keep: true, .. })
    }
}
