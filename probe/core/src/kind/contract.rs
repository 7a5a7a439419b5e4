//! The traits that every check kind implements: [`CheckKind`] for its settings, and [`Exchange`]
//! for the protocol state of one probe.

use core::fmt;
use core::net::SocketAddr;

use watchfire_wire::Reason;

use crate::encoding::CanonicalWriter;
use crate::keys::{KeyError, Keys};
pub(crate) use crate::outcome::Next;
use crate::stream::TlsSpec;

/// The settings of one kind of check, with their parser, encoding and request builder.
pub(crate) trait CheckKind: Sized {
    /// The names of the kind in configuration, metrics and JSON: the plain name, followed by the
    /// TLS name if the kind supports TLS.
    const NAMES: &'static [&'static str];
    /// The byte that identifies the kind in check ids. A value must never be reused.
    const TAG: u8;
    /// The configuration keys that the kind accepts, in groups that kinds can share.
    const KEYS: &'static [&'static [&'static str]];
    /// Whether the kind sends or receives application data over a TCP stream.
    const CARRIES_BYTES: bool = true;
    /// The default port, if it differs from that of HTTP. `Some(0)` means that the kind has no
    /// ports.
    const PORT: Option<u16> = None;
    /// The ALPN protocol that the kind requires. It is offered unless the check sets `alpn`.
    const ALPN: Option<&'static str> = None;
    /// Whether the kind's messages, in [readable form](Self::to_readable), begin with HTTP headers.
    const HAS_HTTP_HEADERS: bool = false;
    /// The protocol state of one probe.
    type Exchange: Exchange<Spec = Self>;

    /// Parses the kind's settings from `keys`. `target` is the origin's address, which some
    /// defaults use.
    fn from_keys(keys: &mut dyn Keys, target: &SocketAddr) -> Result<Self, KeyError>;

    /// Validates the settings as a whole and enforces their limits.
    fn validate(&self) -> Result<(), KeyError> {
        Ok(())
    }

    /// Writes the part of the canonical encoding that follows the kind's tag, including `tls`.
    fn write_canonical(&self, tls: Option<&TlsSpec>, out: &mut CanonicalWriter);

    /// Returns the transport that a probe needs. `tls` is set if the check uses TLS.
    fn transport(&self, tls: bool) -> Transport;

    /// Builds the request bytes that all probes of the check send. It is called once per check.
    fn prepare_request(&self, _user_agent: &str, _tls: bool) -> Box<[u8]> {
        Box::default()
    }

    /// Creates the protocol state for a new probe.
    fn new_exchange(&self, params: ProbeParams) -> Self::Exchange;

    /// Formats the check as one line without secrets. `target` is the origin's address for display.
    fn describe(&self, tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result;

    /// Converts the first bytes that were sent or received into lines of text, without redacting
    /// secrets. Returns `None` if the bytes should be shown as they are.
    fn to_readable(_bytes: &[u8]) -> Option<Vec<u8>> {
        None
    }

    /// Returns the default TLS server name. If it is `None`, the target's address is used.
    fn server_name(&self) -> Option<&str> {
        None
    }

    /// Returns the maximum amount of a response body that one probe reads, in bytes.
    fn max_body_bytes(&self) -> u64 {
        0
    }
}

/// The protocol state machine of one probe. It consumes received bytes and produces requests and a
/// result.
pub(crate) trait Exchange {
    /// The settings of the check that is probed.
    type Spec;

    /// Returns the first action on a new or reused connection.
    fn on_connected(&mut self, _spec: &Self::Spec) -> Next {
        Next::Send
    }

    /// Consumes all of the received `bytes`, and returns the next action or the result.
    fn receive(&mut self, spec: &Self::Spec, bytes: &[u8]) -> Next;

    /// Returns the result if the origin closes the stream. It is never called for datagrams.
    fn on_eof(&mut self, spec: &Self::Spec) -> Next {
        let partial = self.partial_result(spec);
        partial.unwrap_or(Next::Fail(Reason::ClosedEarly))
    }

    /// Returns the result of a datagram probe that has timed out or reached its limit of datagrams
    /// without a valid response.
    fn on_no_response(&mut self, _spec: &Self::Spec) -> Next {
        Next::Fail(Reason::NoAnswer)
    }

    /// Records that the outgoing bytes have been sent.
    fn on_sent(&mut self) {}

    /// Returns the bytes to send now: a part of the check's prebuilt request `prepared`, or bytes
    /// that the exchange owns.
    ///
    /// Owned bytes must be on the heap, because they must not move until they are sent. The first
    /// send on an idle connection can outlast its probe, so its buffer must stay allocated until the
    /// connection is closed. If `prepared` is not empty, the first message on a new connection must
    /// be a prefix of it.
    fn outgoing_bytes<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
        prepared
    }

    /// Consumes `bytes` that follow a response on a keep-alive connection. Returns `true` if the
    /// connection remains usable.
    fn receive_while_idle(&mut self, _bytes: &[u8]) -> bool {
        false
    }

    /// Makes the replies that an idle connection owes the outgoing bytes. Returns `false` if there
    /// are none.
    fn prepare_idle_reply(&mut self, _prepared: &[u8]) -> bool {
        false
    }

    /// Resets the exchange for the next probe on its connection. Returns `false` if the connection
    /// has no state, so that a new exchange takes its place.
    fn restart(&mut self, _spec: &Self::Spec, _prepared: &[u8]) -> bool {
        false
    }

    /// Returns `true` if the received bytes include the beginning of the response.
    fn has_answered(&self) -> bool {
        true
    }

    /// Returns the result that replaces a timeout, a connection reset or an early close, if the
    /// data received so far determines one.
    fn partial_result(&self, _spec: &Self::Spec) -> Option<Next> {
        None
    }

    /// Returns the status code of the response for display, if there is one.
    fn status(&self) -> Option<u16> {
        None
    }

    /// Returns `true` if a passing response matches a `degraded_*` condition. `first_byte_us` is
    /// the time to its first byte.
    fn is_degraded(&self, _spec: &Self::Spec, _first_byte_us: u32) -> bool {
        false
    }

    /// Returns `true` if the response matches a `down_at_once_*` condition.
    fn is_down_at_once(&self) -> bool {
        false
    }
}

/// The per-probe parameters with which a protocol exchange is created.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProbeParams {
    /// An unpredictable value that the response must echo. It is zero for stream probes.
    pub(crate) nonce: u128,
    /// Whether the origin has an IPv6 address.
    pub(crate) v6: bool,
    /// Whether an HTTP/2 connection should be kept for the next probe.
    pub(crate) reuses_http2: bool,
}

/// The network transport that a kind needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    /// A TCP connection that is reset as soon as it is established: SYN, SYN-ACK, RST.
    HalfOpen,
    /// A TCP connection that carries data.
    Stream {
        /// Whether the connection is kept alive for the next probe, if the origin allows it.
        keep: bool,
        /// Whether the origin sends first.
        origin_first: bool,
        /// Whether a passing probe closes the connection with FIN instead of RST.
        fin: bool,
    },
    /// A UDP request, which is retransmitted once if no response arrives within half of the
    /// timeout.
    Udp,
    /// An ICMP echo request, which is retransmitted like a UDP request.
    Echo,
}
