//! The `udp` check, which sends one datagram and matches the response against expect steps.

use core::fmt;
use core::net::SocketAddr;

use watchfire_wire::Reason;

use super::contract::{CheckKind, Exchange, Fresh, Next, Transport};
use super::send_expect::Step;
use crate::check::encoding::Canonical;
use crate::keys::{self, KeyError, KeyValue, Keys};
use crate::limits::{DATAGRAM_BYTES, RULES};
use crate::stream::TlsSpec;

/// The request of a UDP check and the expected response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    send: Vec<u8>,
    /// The expect steps that a single datagram must match, in order.
    expect: Vec<Step>,
    /// Whether the probe passes if no datagram arrives at all.
    silence_passes: bool,
}

const HINT: &str = "use one send step followed by the expected reply, such as steps = [{ send = \"PING\" }, \
    { expect = \"PONG\" }]";

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["udp"];
    const TAG: u8 = 5;
    const KEYS: &'static [&'static [&'static str]] = &[&["steps", "silence"]];
    const CARRIES_BYTES: bool = false;
    type Exchange = UdpExchange;

    fn read(keys: &mut dyn Keys, _target: &SocketAddr) -> Result<Self, KeyError> {
        let silence = keys::word(keys, "silence", &[("fail", false), ("pass", true)])?;
        let steps = match keys.take("steps") {
            None => {
                return Err(KeyError::new(
                    "kind",
                    "a udp check requires the key steps",
                    HINT,
                ));
            }
            Some(KeyValue::List(list)) => list,
            Some(_) => return Err(KeyError::new("steps", "steps must be a list", HINT)),
        };
        let mut steps = steps.into_iter().map(Step::read);
        let Some(Step::Send(send)) = steps.next().transpose()? else {
            return Err(KeyError::new(
                "steps",
                "the first step must be a send step",
                HINT,
            ));
        };
        Ok(Self {
            send,
            expect: steps.collect::<Result<_, _>>()?,
            silence_passes: silence.unwrap_or(false),
        })
    }

    fn validate(&self) -> Result<(), KeyError> {
        let error = |what: String| Err(KeyError::new("steps", what, HINT));
        if self.expect.iter().any(|step| matches!(step, Step::Send(_))) {
            return error("a udp check can have only one send step".to_owned());
        }
        if self.send.len() > DATAGRAM_BYTES {
            let length = self.send.len();
            return error(format!(
                "the datagram is {length} bytes long; the limit is {DATAGRAM_BYTES}"
            ));
        }
        if self.expect.len() > RULES {
            return error(format!(
                "the check has {} expect steps; the limit is {RULES}",
                self.expect.len()
            ));
        }
        Ok(())
    }

    fn canonical(&self, _tls: Option<&TlsSpec>, out: &mut Canonical) {
        out.bytes(&self.send);
        out.number(self.expect.len() as u64);
        for step in &self.expect {
            step.canonical(out);
        }
        out.byte(u8::from(self.silence_passes));
    }

    fn transport(&self, _tls: bool) -> Transport {
        Transport::Udp
    }

    fn prepare(&self, _user_agent: &str, _tls: bool) -> Box<[u8]> {
        self.send.as_slice().into()
    }

    fn begin(&self, _fresh: Fresh) -> UdpExchange {
        UdpExchange::default()
    }

    fn describe(&self, _tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "udp {target} ({} bytes", self.send.len())?;
        if self.silence_passes {
            write!(f, ", silence passes")?;
        }
        write!(f, ")")
    }
}

/// The state of one UDP probe.
#[derive(Debug, Default)]
pub(crate) struct UdpExchange {
    /// Whether a datagram arrived that did not match the expect steps.
    heard_else: bool,
}

impl Exchange for UdpExchange {
    type Spec = Spec;

    fn connected(&mut self, _spec: &Spec) -> Next {
        Next::Send
    }

    fn receive(&mut self, spec: &Spec, datagram: &[u8]) -> Next {
        let mut rest = Some(datagram);
        for step in &spec.expect {
            rest = rest.and_then(|bytes| Some(&bytes[step.end_in(bytes)?..]));
        }
        if rest.is_some() {
            return Next::Pass { keep: false };
        }
        self.heard_else = true;
        Next::More
    }

    fn waited(&mut self, spec: &Spec) -> Next {
        match (self.heard_else, spec.silence_passes) {
            (true, _) => Next::Fail(Reason::BadContent),
            (false, true) => Next::Pass { keep: false },
            (false, false) => Next::Fail(Reason::NoAnswer),
        }
    }

    fn outgoing<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
        prepared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(silence_passes: bool) -> Spec {
        Spec {
            send: b"PING".to_vec(),
            expect: vec![Step::Expect(b"PO".to_vec()), Step::Expect(b"G".to_vec())],
            silence_passes,
        }
    }

    #[test]
    fn what_is_expected_stands_in_one_datagram_and_in_order() {
        let spec = spec(false);
        let mut probe = spec.begin(Fresh::default());
        assert_eq!(probe.connected(&spec), Next::Send);
        for other in [&b""[..], b"PO", b"G", b"GPO"] {
            assert_eq!(probe.receive(&spec, other), Next::More);
        }
        assert_eq!(probe.receive(&spec, b"+PONG"), Next::Pass { keep: false });
    }

    #[test]
    fn silence_is_what_the_check_says_it_is_and_nonsense_is_none() {
        for (passes, wanted) in [
            (false, Next::Fail(Reason::NoAnswer)),
            (true, Next::Pass { keep: false }),
        ] {
            let spec = spec(passes);
            let mut probe = spec.begin(Fresh::default());
            assert_eq!(probe.waited(&spec), wanted);
            assert_eq!(probe.receive(&spec, b"what?"), Next::More);
            assert_eq!(probe.waited(&spec), Next::Fail(Reason::BadContent));
        }
    }
}
