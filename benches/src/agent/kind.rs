//! The kinds of check that the agent benchmarks run.

use clap::ValueEnum;

use crate::probe::contender::BenchKind;

/// A kind of check, together with its use of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    /// Half-open TCP
    Tcp,
    /// HTTP with a new connection
    Http,
    /// HTTPS with a new connection and a resumed session
    Https,
    /// HTTPS with a new connection and a full handshake
    HttpsFull,
    /// HTTP on a reused connection
    HttpReuse,
    /// HTTPS on a reused connection
    HttpsReuse,
    /// gRPC without TLS on a reused connection
    GrpcReuse,
}

impl Kind {
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Http => "http",
            Self::Https => "https",
            Self::HttpsFull => "https_full",
            Self::HttpReuse => "http_reuse",
            Self::HttpsReuse => "https_reuse",
            Self::GrpcReuse => "grpc_reuse",
        }
    }

    /// Returns the equivalent kind of the probe benchmarks.
    pub(super) const fn basic(self) -> Option<BenchKind> {
        match self {
            Self::Tcp => Some(BenchKind::Tcp),
            Self::Http => Some(BenchKind::Http),
            _ => None,
        }
    }

    pub(super) const fn uses_tls(self) -> bool {
        matches!(self, Self::Https | Self::HttpsFull | Self::HttpsReuse)
    }

    pub(super) const fn reuses_connections(self) -> bool {
        matches!(self, Self::HttpReuse | Self::HttpsReuse | Self::GrpcReuse)
    }

    /// Returns the keys of such a check in an origins file. Like the other contenders, it uses X25519.
    pub(super) const fn keys(self) -> &'static str {
        match self {
            Self::Tcp => "kind = 'tcp'",
            Self::Http => "kind = 'http'\npath = '/health'",
            Self::Https => "kind = 'https'\npath = '/health'\ntls_hybrid_first = false",
            Self::HttpsFull => {
                "kind = 'https'\npath = '/health'\ntls_hybrid_first = false\ntls_resumption = false"
            }
            Self::HttpReuse => "kind = 'http'\npath = '/health'\nconnection = 'reuse'",
            Self::HttpsReuse => {
                "kind = 'https'\npath = '/health'\ntls_hybrid_first = false\nconnection = 'reuse'"
            }
            Self::GrpcReuse => "kind = 'grpc'\nconnection = 'reuse'",
        }
    }
}
