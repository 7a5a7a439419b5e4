//! A check as bytes, from which its name is made.

use core::net::SocketAddr;

use watchfire_wire::CheckId;

use super::addresses::Addresses;
use super::draft::CheckDraft;
use super::encoding::Canonical;
use super::rule::HealthRule;
use crate::egress::Egress;
use crate::stream::proxy::ProxyHeader;

impl CheckDraft {
    /// The check's name: the hash of its [canonical bytes](Self::canonical).
    #[must_use]
    pub fn id(&self) -> CheckId {
        CheckId::of_canonical(&self.canonical())
    }

    /// The check as bytes: versioned, and no two different checks give the
    /// same ones. Every text carries its length, every choice a number.
    #[must_use]
    pub fn canonical(&self) -> Vec<u8> {
        let mut out = Canonical(Vec::with_capacity(160));
        if self.egress.is_some() || self.proxy.is_some() {
            // In front of all else and under a number of its own, so that the
            // bytes of whatever follows stay unambiguous.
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
            // The name is what the check is of; its addresses come and go.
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
        // The port of a service is as little part of it as its address.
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

/// First byte of the canonical bytes. Another one makes every check a new one.
const CANONICAL_VERSION: u8 = 1;

/// First byte where the way of the packets, or what stands before the stream,
/// is written too.
const CANONICAL_WITH_WAY: u8 = 2;
