//! The `tcp` and `tls` checks, which establish a connection and send no application data.

use core::fmt;
use core::net::SocketAddr;

use super::contract::{CheckKind, Exchange, Next, ProbeParams, Transport};
use crate::encoding::CanonicalWriter;
use crate::keys::{self, KeyError, Keys};
use crate::stream::TlsSpec;

/// The settings of a TCP check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    /// Whether to reset the connection before the handshake completes (SYN, SYN-ACK, RST), so that
    /// the origin's application does not see it. Otherwise, the application may accept the
    /// connection.
    pub half_open: bool,
}

impl Default for Spec {
    fn default() -> Self {
        Self { half_open: true }
    }
}

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["tcp", "tls"];
    const TAG: u8 = 0;
    const KEYS: &'static [&'static [&'static str]] = &[&["half_open"]];
    const CARRIES_BYTES: bool = false;
    type Exchange = Connected;

    fn from_keys(keys: &mut dyn Keys, _target: &SocketAddr) -> Result<Self, KeyError> {
        Ok(Self {
            half_open: keys::flag(keys, "half_open")?.unwrap_or(true),
        })
    }

    fn write_canonical(&self, tls: Option<&TlsSpec>, out: &mut CanonicalWriter) {
        // A plain half-open check writes nothing, so that existing check ids do not change.
        if !self.half_open || tls.is_some() {
            out.write_byte(u8::from(self.half_open));
            out.write_tls(tls);
        }
    }

    fn transport(&self, tls: bool) -> Transport {
        if self.half_open && !tls {
            Transport::HalfOpen
        } else {
            Transport::Stream {
                keep: false,
                origin_first: !tls,
                fin: false,
            }
        }
    }

    fn new_exchange(&self, _params: ProbeParams) -> Connected {
        Connected
    }

    fn describe(&self, tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = if self.half_open || tls {
            ""
        } else {
            " (full connect)"
        };
        write!(f, "{} {target}{how}", Self::NAMES[usize::from(tls)])
    }
}

/// An exchange that passes as soon as the connection is established.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connected;

impl Exchange for Connected {
    type Spec = Spec;

    fn on_connected(&mut self, _spec: &Spec) -> Next {
        Next::Pass { keep: false }
    }

    fn receive(&mut self, _spec: &Spec, _bytes: &[u8]) -> Next {
        Next::Pass { keep: false }
    }
}
