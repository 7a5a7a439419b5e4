//! The canonical encoding of a check, from which the check id is derived.

use core::net::SocketAddr;

use watchfire_wire::CheckId;

use super::addresses::Addresses;
use super::draft::CheckDraft;
use super::encoding::Canonical;
use super::rule::HealthRule;
use crate::egress::Egress;
use crate::stream::proxy::ProxyHeader;

impl CheckDraft {
    /// Returns the check id, which is the hash of the [canonical encoding](Self::canonical).
    #[must_use]
    pub fn id(&self) -> CheckId {
        CheckId::of_canonical(&self.canonical())
    }

    /// Returns the versioned, unambiguous encoding of the check. Every string has a length prefix
    /// and every variant a tag, so different checks never have the same encoding.
    #[must_use]
    pub fn canonical(&self) -> Vec<u8> {
        let mut out = Canonical(Vec::with_capacity(160));
        if self.egress.is_some() || self.proxy.is_some() {
            // These fields come first, under their own version byte, so that the rest stays
            // unambiguous.
            out.byte(CANONICAL_WITH_WAY);
            out.byte(self.proxy.map_or(0, ProxyHeader::number));
            self.egress
                .as_deref()
                .unwrap_or(&Egress::default())
                .canonical(&mut out);
        } else {
            out.byte(CANONICAL_VERSION);
        }
        match (&self.name, self.target) {
            // The host name identifies the check, because its addresses can change.
            (Some(name), target) => {
                out.byte(self.addresses.number());
                out.text(&name.to_key());
                if let Addresses::This(whole) = self.addresses {
                    out.byte(whole);
                    out.text(&target.to_string());
                }
            }
            (None, SocketAddr::V4(v4)) => {
                out.byte(4);
                out.0.extend_from_slice(&v4.ip().octets());
            }
            (None, SocketAddr::V6(v6)) => {
                out.byte(6);
                out.0.extend_from_slice(&v6.ip().octets());
                out.0.extend_from_slice(&v6.scope_id().to_be_bytes());
            }
        }
        // The port of an SRV name comes from DNS, so it is not part of the id either.
        let has_port = self.service().is_none() || matches!(self.addresses, Addresses::This(_));
        out.number(if has_port {
            self.target.port().into()
        } else {
            0
        });
        out.duration(self.interval);
        out.duration(self.timeout);
        out.optional_duration(self.fast_interval);
        out.optional_duration(self.down_interval);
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
        self.kind.canonical(self.tls.as_ref(), &mut out);
        out.0
    }
}

/// The first byte of the canonical encoding. Changing it changes every check id.
const CANONICAL_VERSION: u8 = 1;

/// The first byte of the canonical encoding of a check with egress settings or a PROXY header.
const CANONICAL_WITH_WAY: u8 = 2;
