//! The canonical encoding of a check, from which the check id is derived.

use core::net::SocketAddr;

use watchfire_wire::CheckId;

use super::addresses::Addresses;
use super::draft::CheckDraft;
use super::rule::HealthRule;
use crate::egress::Egress;
use crate::encoding::CanonicalWriter;
use crate::stream::proxy::ProxyHeader;

impl CheckDraft {
    /// Returns the check id, which is the hash of the [canonical encoding](Self::canonical).
    #[must_use]
    pub fn id(&self) -> CheckId {
        CheckId::from_canonical_bytes(&self.canonical())
    }

    /// Returns the versioned, unambiguous encoding of the check. Every string has a length prefix
    /// and every variant a tag, so different checks never have the same encoding.
    #[must_use]
    pub(crate) fn canonical(&self) -> Vec<u8> {
        let mut out = CanonicalWriter(Vec::with_capacity(160));
        if self.avoids {
            out.write_byte(CANONICAL_WITH_AVOIDANCE);
        }
        if let Some(limit) = self.connect_timeout {
            out.write_byte(CANONICAL_WITH_CONNECT_TIMEOUT);
            out.write_duration(limit);
        }
        if self.reuses_http2 {
            out.write_byte(CANONICAL_WITH_HTTP2_REUSE);
        }
        if self.egress.is_some() || self.proxy.is_some() {
            // These fields come first, under their own version byte, so that the rest stays
            // unambiguous.
            out.write_byte(CANONICAL_WITH_EGRESS);
            out.write_byte(self.proxy.map_or(0, ProxyHeader::canonical_tag));
            self.egress
                .as_deref()
                .unwrap_or(&Egress::default())
                .write_canonical(&mut out);
        } else {
            out.write_byte(CANONICAL_VERSION);
        }
        match (&self.name, self.target) {
            // The host name identifies the check, because its addresses can change.
            (Some(name), target) => {
                out.write_byte(self.addresses.canonical_tag());
                out.write_str(&name.to_key());
                if let Addresses::This(whole) = self.addresses {
                    out.write_byte(whole);
                    out.write_str(&target.to_string());
                }
            }
            (None, SocketAddr::V4(v4)) => {
                out.write_byte(4);
                out.0.extend_from_slice(&v4.ip().octets());
            }
            (None, SocketAddr::V6(v6)) => {
                out.write_byte(6);
                out.0.extend_from_slice(&v6.ip().octets());
                out.0.extend_from_slice(&v6.scope_id().to_be_bytes());
            }
        }
        // The port of an SRV name comes from DNS, so it is not part of the id either.
        let has_port = self.service().is_none() || matches!(self.addresses, Addresses::This(_));
        out.write_u64(if has_port {
            self.target.port().into()
        } else {
            0
        });
        out.write_duration(self.interval);
        out.write_duration(self.timeout);
        out.write_optional_duration(self.fast_interval);
        out.write_optional_duration(self.down_interval);
        match self.rule {
            HealthRule::RiseFall { rise, fall } => {
                out.0.extend_from_slice(&[0, rise, fall]);
            }
            HealthRule::Window {
                window,
                threshold,
                initial,
            } => {
                out.0
                    .extend_from_slice(&[1, window, threshold, initial.code()]);
            }
        }
        self.kind.write_canonical(self.tls.as_ref(), &mut out);
        out.0
    }
}

/// The first byte of the canonical encoding. Changing it changes every check id.
const CANONICAL_VERSION: u8 = 1;

/// The first byte of the canonical encoding of a check with egress settings or a PROXY header.
const CANONICAL_WITH_EGRESS: u8 = 2;

/// The byte before the canonical encoding of an HTTP/2 or gRPC check that reuses its connection.
const CANONICAL_WITH_HTTP2_REUSE: u8 = 3;

/// The first byte of the canonical encoding of a check with a connect timeout, which follows it.
const CANONICAL_WITH_CONNECT_TIMEOUT: u8 = 4;

/// The byte before the canonical encoding of a check with early avoidance.
const CANONICAL_WITH_AVOIDANCE: u8 = 5;
