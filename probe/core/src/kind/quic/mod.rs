//! The `quic` check, which sends a packet with a reserved version. A QUIC server responds with a
//! version negotiation packet, without any handshake (RFC 9000, section 6).

use core::fmt;
use core::net::SocketAddr;

use watchfire_wire::Reason;

use super::contract::{CheckKind, Exchange, Next, ProbeParams, Transport};
use crate::encoding::CanonicalWriter;
use crate::keys::{KeyError, Keys};
use crate::stream::TlsSpec;

/// The minimum size of a datagram to which a server responds (RFC 9000, section 14.1).
const REQUEST_BYTES: usize = 1_200;

/// A version that is reserved for triggering version negotiation (RFC 9000, section 15).
const RESERVED: u32 = 0x1a2a_3a4a;

/// A QUIC version negotiation check, which has no settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Spec;

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["quic"];
    const TAG: u8 = 8;
    const KEYS: &'static [&'static [&'static str]] = &[];
    const CARRIES_BYTES: bool = false;
    const PORT: Option<u16> = Some(443);
    type Exchange = QuicExchange;

    fn from_keys(_keys: &mut dyn Keys, _target: &SocketAddr) -> Result<Self, KeyError> {
        Ok(Self)
    }

    fn write_canonical(&self, _tls: Option<&TlsSpec>, _out: &mut CanonicalWriter) {}

    fn transport(&self, _tls: bool) -> Transport {
        Transport::Udp
    }

    fn new_exchange(&self, params: ProbeParams) -> QuicExchange {
        let nonce = params.nonce.to_be_bytes();
        let (destination, source) = nonce.split_at(nonce.len() / 2);
        // Build a long header with only the version-independent fields (RFC 8999).
        let mut datagram = vec![0b1100_0000];
        datagram.extend_from_slice(&RESERVED.to_be_bytes());
        for id in [destination, source] {
            datagram.push(id.len() as u8);
            datagram.extend_from_slice(id);
        }
        datagram.resize(REQUEST_BYTES, 0);
        QuicExchange {
            datagram: datagram.into(),
            received_unexpected: false,
        }
    }

    fn describe(&self, _tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "quic {target}")
    }

    fn to_readable(bytes: &[u8]) -> Option<Vec<u8>> {
        let packet = Packet::parse(bytes)?;
        let text = match packet.version {
            0 => {
                let versions = packet.rest.chunks(4).map(|version| {
                    let digits = version.iter().map(|byte| format!("{byte:02x}"));
                    format!("0x{}", digits.collect::<String>())
                });
                let versions: Vec<_> = versions.collect();
                format!("version negotiation: {}", versions.join(", "))
            }
            version => format!("a packet of version {version:#010x}"),
        };
        Some(text.into_bytes())
    }
}

/// The state of one QUIC probe.
#[derive(Debug)]
pub(crate) struct QuicExchange {
    datagram: Box<[u8]>,
    /// Whether a datagram arrived that was not a valid response.
    received_unexpected: bool,
}

/// The version-independent fields of a long-header packet (RFC 8999, section 5.1).
#[derive(Debug)]
struct Packet<'a> {
    version: u32,
    destination: &'a [u8],
    source: &'a [u8],
    rest: &'a [u8],
}

impl<'a> Packet<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (&first, rest) = bytes.split_first()?;
        let (version, rest) = rest.split_first_chunk()?;
        let id = |rest: &'a [u8]| {
            let (&length, after) = rest.split_first()?;
            after.split_at_checked(usize::from(length))
        };
        let (destination, rest) = id(rest)?;
        let (source, rest) = id(rest)?;
        (first & 0x80 != 0).then_some(Self {
            version: u32::from_be_bytes(*version),
            destination,
            source,
            rest,
        })
    }
}

impl QuicExchange {
    /// Returns `true` if `datagram` is a version negotiation packet that swaps the request's
    /// connection ids and lists a usable version (RFC 9000, section 17.2.1).
    fn is_version_negotiation(&self, datagram: &[u8]) -> bool {
        let (Some(request), Some(answer)) =
            (Packet::parse(&self.datagram), Packet::parse(datagram))
        else {
            return false;
        };
        let (versions, odd) = answer.rest.as_chunks::<4>();
        // Reserved versions must be ignored.
        let is_real = |version: &[u8; 4]| version.iter().any(|byte| byte & 0x0f != 0x0a);
        answer.version == 0
            && (answer.destination, answer.source) == (request.source, request.destination)
            && odd.is_empty()
            && versions.iter().any(is_real)
    }
}

impl Exchange for QuicExchange {
    type Spec = Spec;

    fn receive(&mut self, _spec: &Spec, datagram: &[u8]) -> Next {
        if self.is_version_negotiation(datagram) {
            return Next::Pass { keep: false };
        }
        self.received_unexpected = true;
        Next::More
    }

    fn on_no_response(&mut self, _spec: &Spec) -> Next {
        Next::Fail(if self.received_unexpected {
            Reason::QuicBroken
        } else {
            Reason::NoAnswer
        })
    }

    fn outgoing_bytes<'a>(&'a self, _prepared: &'a [u8]) -> &'a [u8] {
        &self.datagram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_negotiation(ids: [&[u8]; 2], versions: &[u8]) -> Vec<u8> {
        let [destination, source] = ids;
        let mut packet = vec![0x80, 0, 0, 0, 0, destination.len() as u8];
        packet.extend_from_slice(destination);
        packet.push(source.len() as u8);
        packet.extend_from_slice(source);
        packet.extend_from_slice(versions);
        packet
    }

    #[test]
    fn only_a_negotiation_with_matching_ids_passes() {
        let mut probe = Spec.new_exchange(ProbeParams {
            nonce: 0x0102_0304_0506_0708_1112_1314_1516_1718,
            ..ProbeParams::default()
        });
        let request = probe.outgoing_bytes(&[]).to_vec();
        assert_eq!(request.len(), 1_200);
        let packet = Packet::parse(&request).unwrap();
        let (theirs, ours) = (packet.destination, packet.source);
        assert_eq!((packet.version, theirs.len(), ours.len()), (RESERVED, 8, 8));
        for other in [
            build_negotiation([theirs, ours], &[0, 0, 0, 1]),
            build_negotiation([ours, b"somebody"], &[0, 0, 0, 1]),
            build_negotiation([ours, theirs], &[]),
            build_negotiation([ours, theirs], &[0, 0, 1]),
            build_negotiation([ours, theirs], &[0x3a, 0x0a, 0xfa, 0x1a]),
            request.clone(),
            vec![0x80, 0, 0, 0, 0, 255],
        ] {
            assert_eq!(probe.receive(&Spec, &other), Next::More, "{other:02x?}");
        }
        assert_eq!(probe.on_no_response(&Spec), Next::Fail(Reason::QuicBroken));
        let good = build_negotiation([ours, theirs], &[0x3a, 0x0a, 0xfa, 0x1a, 0, 0, 0, 1]);
        assert_eq!(probe.receive(&Spec, &good), Next::Pass { keep: false });
        let words = Spec::to_readable(&good).unwrap();
        assert_eq!(words, b"version negotiation: 0x3a0afa1a, 0x00000001");
    }
}
