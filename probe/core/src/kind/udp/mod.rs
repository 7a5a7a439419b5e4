//! The `udp` check, which sends one datagram and matches the response against expect steps.

use core::fmt;
use core::net::SocketAddr;

use watchfire_wire::Reason;

use super::contract::{CheckKind, Exchange, Next, ProbeParams, Transport};
use super::send_expect::Step;
use crate::encoding::CanonicalWriter;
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

    fn from_keys(keys: &mut dyn Keys, _target: &SocketAddr) -> Result<Self, KeyError> {
        let silence = keys::choice(keys, "silence", &[("fail", false), ("pass", true)])?;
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
        let mut steps = steps.into_iter().map(Step::from_value);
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
        let error = |message: String| Err(KeyError::new("steps", message, HINT));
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

    fn write_canonical(&self, _tls: Option<&TlsSpec>, out: &mut CanonicalWriter) {
        out.write_bytes(&self.send);
        out.write_list(&self.expect, Step::write_canonical);
        out.write_byte(u8::from(self.silence_passes));
    }

    fn transport(&self, _tls: bool) -> Transport {
        Transport::Udp
    }

    fn prepare_request(&self, _user_agent: &str, _tls: bool) -> Box<[u8]> {
        self.send.as_slice().into()
    }

    fn new_exchange(&self, _params: ProbeParams) -> UdpExchange {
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
    received_unexpected: bool,
}

impl Exchange for UdpExchange {
    type Spec = Spec;

    fn receive(&mut self, spec: &Spec, datagram: &[u8]) -> Next {
        let mut rest = Some(datagram);
        for step in &spec.expect {
            rest = rest.and_then(|bytes| Some(&bytes[step.find_match_end(bytes)?..]));
        }
        if rest.is_some() {
            return Next::Pass { keep: false };
        }
        self.received_unexpected = true;
        Next::More
    }

    fn on_no_response(&mut self, spec: &Spec) -> Next {
        match (self.received_unexpected, spec.silence_passes) {
            (true, _) => Next::Fail(Reason::BadContent),
            (false, true) => Next::Pass { keep: false },
            (false, false) => Next::Fail(Reason::NoAnswer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make_spec(silence_passes: bool) -> Spec {
        Spec {
            send: b"PING".to_vec(),
            expect: vec![Step::Expect(b"PO".to_vec()), Step::Expect(b"G".to_vec())],
            silence_passes,
        }
    }

    #[test]
    fn expect_steps_must_match_in_order_within_one_datagram() {
        let spec = make_spec(false);
        let mut probe = spec.new_exchange(ProbeParams::default());
        assert_eq!(probe.on_connected(&spec), Next::Send);
        for other in [&b""[..], b"PO", b"G", b"GPO"] {
            assert_eq!(probe.receive(&spec, other), Next::More);
        }
        assert_eq!(probe.receive(&spec, b"+PONG"), Next::Pass { keep: false });
    }

    #[test]
    fn silence_follows_the_setting_and_a_wrong_response_fails() {
        for (passes, wanted) in [
            (false, Next::Fail(Reason::NoAnswer)),
            (true, Next::Pass { keep: false }),
        ] {
            let spec = make_spec(passes);
            let mut probe = spec.new_exchange(ProbeParams::default());
            assert_eq!(probe.on_no_response(&spec), wanted);
            assert_eq!(probe.receive(&spec, b"what?"), Next::More);
            assert_eq!(probe.on_no_response(&spec), Next::Fail(Reason::BadContent));
        }
    }
}
