//! The `icmp` check, which sends an echo request to test whether the origin's host is reachable.
//!
//! The kernel fills in the checksum and the socket's identifier, and delivers only the echo replies
//! that carry this identifier.

use core::fmt;
use core::net::SocketAddr;

use super::contract::{CheckKind, Exchange, Next, ProbeParams, Transport};
use crate::encoding::CanonicalWriter;
use crate::keys::{KeyError, Keys};
use crate::stream::TlsSpec;

/// The size of an echo header: type, code, checksum, identifier and sequence number (RFC 792, RFC
/// 4443).
const HEADER_BYTES: usize = 8;

/// An ICMP echo check, which has no settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Spec;

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["icmp"];
    const TAG: u8 = 6;
    const KEYS: &'static [&'static [&'static str]] = &[];
    const CARRIES_BYTES: bool = false;
    const PORT: Option<u16> = Some(0);
    type Exchange = Echo;

    fn from_keys(_keys: &mut dyn Keys, _target: &SocketAddr) -> Result<Self, KeyError> {
        Ok(Self)
    }

    fn write_canonical(&self, _tls: Option<&TlsSpec>, _out: &mut CanonicalWriter) {}

    fn transport(&self, _tls: bool) -> Transport {
        Transport::Echo
    }

    fn new_exchange(&self, params: ProbeParams) -> Echo {
        let mut request = Box::new([0; HEADER_BYTES + size_of::<u128>()]);
        let (request_type, reply_type) = if params.v6 { (128, 129) } else { (8, 0) };
        request[0] = request_type;
        request[HEADER_BYTES..].copy_from_slice(&params.nonce.to_be_bytes());
        Echo {
            request,
            reply_type,
            answered: false,
        }
    }

    fn describe(&self, _tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "icmp {target}")
    }

    fn to_readable(bytes: &[u8]) -> Option<Vec<u8>> {
        let message = match bytes.first()? {
            8 | 128 => "echo request",
            0 | 129 => "echo reply",
            _ => return None,
        };
        let data = bytes.get(HEADER_BYTES..)?;
        let digits: String = data.iter().map(|byte| format!("{byte:02x}")).collect();
        Some(format!("{message} {digits}").into_bytes())
    }
}

/// The state of one ICMP echo probe.
#[derive(Debug)]
pub(crate) struct Echo {
    request: Box<[u8; HEADER_BYTES + size_of::<u128>()]>,
    reply_type: u8,
    answered: bool,
}

impl Echo {
    /// Returns `true` if `datagram` is an echo reply that carries this probe's nonce.
    fn is_reply(&self, datagram: &[u8]) -> bool {
        let data = datagram.get(HEADER_BYTES..);
        datagram.starts_with(&[self.reply_type, 0]) && data == Some(&self.request[HEADER_BYTES..])
    }
}

impl Exchange for Echo {
    type Spec = Spec;

    fn receive(&mut self, _spec: &Spec, datagram: &[u8]) -> Next {
        self.answered = self.is_reply(datagram);
        if self.answered {
            Next::Pass { keep: false }
        } else {
            Next::More
        }
    }

    fn outgoing_bytes<'a>(&'a self, _prepared: &'a [u8]) -> &'a [u8] {
        &self.request[..]
    }

    fn has_answered(&self) -> bool {
        self.answered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reply_with_the_nonce_passes() {
        for (v6, reply_type) in [(false, 0), (true, 129)] {
            let mut probe = Spec.new_exchange(ProbeParams {
                nonce: 7,
                v6,
                ..ProbeParams::default()
            });
            let mut reply = probe.outgoing_bytes(&[]).to_vec();
            let request = reply.clone();
            reply[0] = reply_type;
            // The kernel sets the checksum and the identifier.
            reply[2..6].copy_from_slice(&[1, 2, 3, 4]);
            let mut of_another = reply.clone();
            *of_another.last_mut().unwrap() ^= 1;
            let cut = &reply[..reply.len() - 1];
            for other in [&request, &of_another, &b""[..], cut] {
                assert_eq!(probe.receive(&Spec, other), Next::More);
            }
            assert_eq!(probe.receive(&Spec, &reply), Next::Pass { keep: false });
            let words = Spec::to_readable(&reply).unwrap();
            assert_eq!(words, format!("echo reply {:032x}", 7).into_bytes());
        }
    }
}
