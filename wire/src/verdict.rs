//! Verdicts, second-opinion votes, and the reason codes that explain the outcome of a probe.
//!
//! The numeric codes are part of the wire protocol and of the table's layout, so they must never be
//! changed or reused.

use core::fmt;

#[cfg(feature = "gossip")]
use rkyv::{Archive, Deserialize, Serialize};

/// The health state of a check, which changes after a configured number of passed (`rise`) or
/// failed (`fall`) probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "gossip", derive(Archive, Serialize, Deserialize))]
#[cfg_attr(feature = "gossip", rkyv(derive(Clone, Copy, Debug, PartialEq, Eq)))]
#[repr(u8)]
pub enum Verdict {
    /// No member has determined the check's health yet, or no member can measure it.
    #[default]
    Unknown = 0,
    /// The origin responds as the check expects.
    Up = 1,
    /// The origin itself failed the check. A local problem of the agent never causes this verdict.
    Down = 2,
}

impl Verdict {
    /// Returns the verdict with the numeric `code`, or `None` if the code is invalid.
    #[must_use]
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Unknown),
            1 => Some(Self::Up),
            2 => Some(Self::Down),
            _ => None,
        }
    }

    /// Returns the numeric code of this verdict on the wire and in the table.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns the lower-case name of this verdict, as used in output for people and tools.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Up => "up",
            Self::Down => "down",
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The result of the single probe that a member runs when it is asked for a second opinion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "gossip", derive(Archive, Serialize, Deserialize))]
#[cfg_attr(feature = "gossip", rkyv(derive(Clone, Copy, PartialEq, Eq)))]
pub enum Vote {
    /// The probe passed: the origin answered as expected.
    Pass,
    /// The probe failed on the voting member too.
    Fail,
    /// The member abstains, because its probe measured nothing or it does not know the check.
    Abstain,
}

/// Declares an enum of reasons, each with a numeric code, a machine-readable key and a
/// human-readable description.
macro_rules! reasons {
    ($(#[$meta:meta])* $name:ident { $($(#[$vmeta:meta])* $variant:ident = $code:literal, $key:literal, $description:literal;)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $name {
            $($(#[$vmeta])* #[doc = $description] $variant = $code,)*
        }

        impl $name {
            /// All reasons, in ascending order of their codes.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Returns the reason with the numeric `code`, or `None` if there is none.
            #[must_use]
            pub const fn from_code(code: u8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// Returns the numeric code of this reason on the wire and in the table.
            #[must_use]
            pub const fn code(self) -> u8 {
                self as u8
            }

            /// Returns the stable name of this reason, for use in metrics and JSON.
            #[must_use]
            pub const fn key(self) -> &'static str {
                match self {
                    $(Self::$variant => $key,)*
                }
            }

            /// Returns a human-readable description, phrased to follow the word "because".
            #[must_use]
            pub const fn words(self) -> &'static str {
                match self {
                    $(Self::$variant => $description,)*
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.words())
            }
        }
    };
}

reasons! {
    /// The reason why a probe passed or failed. These reasons (codes 0 to 127) are all attributed
    /// to the origin.
    Reason {
        Passed = 0, "passed", "the origin answered as expected";
        ConnectRefused = 1, "connect_refused", "the origin refused the connection";
        ConnectTimeout = 2, "connect_timeout", "the connection to the origin timed out";
        ConnectReset = 3, "connect_reset", "the connection was reset during the TCP handshake";
        HostUnreachable = 4, "host_unreachable", "the network reported that the origin's host is unreachable";
        SendReset = 5, "send_reset", "the origin reset the connection while the request was being sent";
        FirstByteTimeout = 6, "first_byte_timeout", "the origin sent no response before the timeout";
        ResponseTimeout = 7, "response_timeout", "the origin did not finish its response before the timeout";
        ReceiveReset = 8, "receive_reset", "the origin reset the connection before the response was complete";
        ClosedEarly = 9, "closed_early", "the origin closed the connection before the response was complete";
        BadStatus = 10, "bad_status", "the response has an unexpected status code";
        NotHttp = 11, "not_http", "the response is not valid HTTP/1.x";
        HeadersTooLarge = 12, "headers_too_large", "the response headers exceed the size limit";
        BodyTooLarge = 13, "body_too_large", "the response body exceeds the size limit";
        BadBody = 14, "bad_body", "the response body has invalid framing or compression";
        TlsHandshake = 15, "tls_handshake", "the TLS handshake failed";
        TlsCertificate = 16, "tls_certificate", "the origin's certificate failed verification";
        TlsTimeout = 17, "tls_timeout", "the TLS handshake timed out";
        TlsName = 18, "tls_name", "the origin's certificate is not valid for the server name";
        TlsExpired = 19, "tls_expired", "a certificate in the origin's chain has expired";
        TlsNotYetValid = 20, "tls_not_yet_valid", "a certificate in the origin's chain is not yet valid";
        TlsUnknownIssuer = 21, "tls_unknown_issuer", "the origin's certificate was not issued by a trusted CA";
        TlsRevoked = 22, "tls_revoked", "a certificate in the origin's chain has been revoked";
        TlsMalformed = 23, "tls_malformed", "the origin's certificate cannot be parsed";
        TlsProtocol = 24, "tls_protocol", "the origin supports none of the accepted TLS versions";
        BadHeader = 25, "bad_header", "a response header is missing or has an unexpected value";
        BadContent = 26, "bad_content", "the response does not contain the expected content";
        DownAtOnce = 27, "down_at_once", "the response matches a rule that marks the origin Down immediately";
        Degraded = 28, "degraded", "the origin passed, but matches a rule that marks it degraded";
        TlsAlpn = 29, "tls_alpn", "the origin did not negotiate the check's protocol through ALPN";
        NotHttp2 = 30, "not_http2", "the response is not HTTP/2";
        Http2Protocol = 31, "http2_protocol", "the origin violated the HTTP/2 protocol";
        Http2FrameSize = 32, "http2_frame_size", "the origin sent an HTTP/2 frame with an invalid length";
        Http2FlowControl = 33, "http2_flow_control", "the origin violated HTTP/2 flow control";
        Http2Compression = 34, "http2_compression", "the response headers cannot be decompressed (HPACK)";
        Http2Flood = 35, "http2_flood", "the origin sent too many HTTP/2 frames for one response";
        Http2Reset = 36, "http2_reset", "the origin reset the HTTP/2 stream (RST_STREAM)";
        Http2Goaway = 37, "http2_goaway", "the origin closed the HTTP/2 connection without responding (GOAWAY)";
        GrpcNotServing = 38, "grpc_not_serving", "the gRPC health service reported NOT_SERVING";
        GrpcUnknown = 39, "grpc_unknown", "the gRPC health service reported UNKNOWN";
        GrpcServiceUnknown = 40, "grpc_service_unknown", "the gRPC server does not know the requested service";
        GrpcUnimplemented = 41, "grpc_unimplemented", "the gRPC server does not implement the health service";
        GrpcStatus = 42, "grpc_status", "the gRPC call ended with a status other than OK";
        GrpcBroken = 43, "grpc_broken", "the response is not a complete gRPC health check response";
        Silent = 44, "silent", "the origin sent no reply, and the check counts silence as a pass";
        NoAnswer = 45, "no_answer", "the origin sent no reply datagram before the timeout";
        PortUnreachable = 46, "port_unreachable", "the origin's UDP port is unreachable (ICMP port unreachable)";
        DnsBroken = 47, "dns_broken", "the reply is not a valid DNS response to the query";
        DnsRcode = 48, "dns_rcode", "the DNS response has an unexpected response code";
        DnsAnswer = 49, "dns_answer", "the DNS response does not contain the expected records";
        QuicBroken = 50, "quic_broken", "the reply is not a valid QUIC version negotiation packet";
    }
}

reasons! {
    /// The reason why a probe could not measure the origin. These reasons (codes 128 to 255) are
    /// not attributed to the origin, so they are counted but never make it Down.
    Unmeasured {
        OutOfFiles = 128, "out_of_files", "the agent ran out of file descriptors (EMFILE or ENFILE)";
        OutOfPorts = 129, "out_of_ports", "the agent's host ran out of local ports (EADDRNOTAVAIL)";
        OutOfBuffers = 130, "out_of_buffers", "the agent's host has a full conntrack table or ran out of buffers (ENOBUFS)";
        OutOfMemory = 131, "out_of_memory", "the agent's host ran out of kernel memory (ENOMEM)";
        NotPermitted = 132, "not_permitted", "the agent's host does not permit the connection (EACCES or EPERM)";
        NetUnreachable = 133, "net_unreachable", "the agent's host has no route to the origin's network";
        NetDown = 134, "net_down", "the network of the agent's host is down (ENETDOWN)";
        Late = 135, "late", "the agent was too delayed to start or time the probe reliably";
        RingFull = 136, "ring_full", "the agent's io_uring queue was full";
        InFlightFull = 137, "in_flight_full", "no concurrency slot was free for the probe (probe.in_flight_max)";
        RateCapped = 138, "rate_capped", "the probe rate limit for the destination was reached";
        NameUnresolved = 139, "name_unresolved", "the agent failed to resolve the origin's host name";
        Unsupported = 140, "unsupported", "the agent's host cannot run this kind of check";
        Internal = 141, "internal", "an unexpected error occurred in the agent";
        Blind = 142, "blind", "the agent suspects that its own network path to the origins has failed";
        Nobody = 143, "nobody", "no agent in the POP could measure the origin";
        NotYet = 144, "not_yet", "no agent in the POP has measured the origin yet";
        Denied = 145, "denied", "the agent's address policy denies probes to this address";
        NoWay = 146, "no_way", "the agent's host cannot use the check's source address, interface or mark";
        Operator = 147, "operator", "an operator's override sets the verdict";
        NameNotFound = 148, "name_not_found", "DNS has no address for the origin's host name";
        NoPing = 149, "no_ping", "the agent is not permitted to send ICMP echo requests (net.ipv4.ping_group_range)";
        TooLong = 150, "too_long", "the probe's datagram exceeds the path MTU (EMSGSIZE)";
        CutShort = 151, "cut_short", "the DNS response was truncated, and the check does not retry over TCP";
    }
}

impl Reason {
    /// Returns `true` if the failure depends on the prober's trust store or clock, so that a proxy
    /// on the same host may not share it.
    #[must_use]
    pub const fn depends_on_verifier(self) -> bool {
        matches!(
            self,
            Self::TlsCertificate
                | Self::TlsName
                | Self::TlsExpired
                | Self::TlsNotYetValid
                | Self::TlsUnknownIssuer
                | Self::TlsRevoked
        )
    }

    /// Returns whether this outcome involves a response that only the origin can have sent. Such a
    /// response proves that the network path to the origin works, even if the probe failed.
    #[must_use]
    pub const fn proves_reachability(self) -> bool {
        match self {
            Self::ConnectRefused
            | Self::ConnectTimeout
            | Self::ConnectReset
            | Self::HostUnreachable
            | Self::SendReset
            | Self::FirstByteTimeout
            | Self::ReceiveReset
            | Self::ClosedEarly
            | Self::TlsHandshake
            | Self::TlsTimeout
            | Self::ResponseTimeout
            | Self::Silent
            | Self::NoAnswer
            | Self::PortUnreachable => false,
            Self::Passed
            | Self::Degraded
            | Self::BadStatus
            | Self::NotHttp
            | Self::HeadersTooLarge
            | Self::BodyTooLarge
            | Self::BadBody
            | Self::TlsCertificate
            | Self::TlsName
            | Self::TlsExpired
            | Self::TlsNotYetValid
            | Self::TlsUnknownIssuer
            | Self::TlsRevoked
            | Self::TlsMalformed
            | Self::TlsProtocol
            | Self::BadHeader
            | Self::BadContent
            | Self::DownAtOnce
            | Self::TlsAlpn
            | Self::NotHttp2
            | Self::Http2Protocol
            | Self::Http2FrameSize
            | Self::Http2FlowControl
            | Self::Http2Compression
            | Self::Http2Flood
            | Self::Http2Reset
            | Self::Http2Goaway
            | Self::GrpcNotServing
            | Self::GrpcUnknown
            | Self::GrpcServiceUnknown
            | Self::GrpcUnimplemented
            | Self::GrpcStatus
            | Self::GrpcBroken
            | Self::DnsBroken
            | Self::DnsRcode
            | Self::DnsAnswer
            | Self::QuicBroken => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_round_trip_and_the_two_ranges_stay_apart() {
        for &reason in Reason::ALL {
            assert_eq!(Reason::from_code(reason.code()), Some(reason));
            assert!(reason.code() < 128);
            assert_eq!(Unmeasured::from_code(reason.code()), None);
        }
        for &unmeasured in Unmeasured::ALL {
            assert_eq!(Unmeasured::from_code(unmeasured.code()), Some(unmeasured));
            assert!(unmeasured.code() >= 128);
            assert_eq!(Reason::from_code(unmeasured.code()), None);
        }
    }
}
