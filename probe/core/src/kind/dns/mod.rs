//! The `dns` check, which sends one query over UDP and verifies the response code and the answers.
//!
//! The first query is plain RFC 1035, which every server supports. If the response is truncated
//! before an expected answer, the probe repeats the query with a larger EDNS payload size (RFC
//! 6891). A response that is still truncated would need TCP, so the probe is not measured.

mod message;

use core::fmt;
use core::net::SocketAddr;

use watchfire_wire::{Reason, Unmeasured};

use self::message::{DnsName, Message, RCODES, TYPES};
use super::contract::{CheckKind, Exchange, Next, ProbeParams, Transport};
use crate::encoding::CanonicalWriter;
use crate::keys::{self, KeyError, KeyValue, Keys};
use crate::limits::RULES;
use crate::stream::TlsSpec;

/// The query of a DNS check and the expected response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    query: DnsName,
    record_type: u16,
    rcode: u8,
    /// The expected answers. The response must contain a record for each of them.
    answers: Vec<String>,
}

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["dns"];
    const TAG: u8 = 7;
    const KEYS: &'static [&'static [&'static str]] =
        &[&["query", "query_type", "rcode", "expect_answer"]];
    const CARRIES_BYTES: bool = false;
    const PORT: Option<u16> = Some(53);
    type Exchange = DnsExchange;

    fn from_keys(keys: &mut dyn Keys, _target: &SocketAddr) -> Result<Self, KeyError> {
        let hint = "set query to the name to look up, such as query = \"example.com\", or \".\" for \
            the root";
        let text = keys::text(keys, "query")?.unwrap_or_default();
        if text.is_empty() {
            return Err(KeyError::new(
                "kind",
                "a dns check requires the key query",
                hint,
            ));
        }
        let query = DnsName::parse(&text).ok_or_else(|| {
            KeyError::new("query", format!("\"{text}\" is not a valid DNS name"), hint)
        })?;
        let record_type = keys::choice(keys, "query_type", &TYPES)?.unwrap_or(TYPES[0].1);
        Ok(Self {
            query,
            record_type,
            rcode: keys::choice(keys, "rcode", &RCODES)?.unwrap_or(RCODES[0].1),
            answers: read_expected_answers(keys, record_type)?,
        })
    }

    fn validate(&self) -> Result<(), KeyError> {
        if self.answers.len() > RULES {
            return Err(KeyError::new(
                "expect_answer",
                format!(
                    "expect_answer lists too many answers ({})",
                    self.answers.len()
                ),
                format!("list at most {RULES} answers"),
            ));
        }
        Ok(())
    }

    fn write_canonical(&self, _tls: Option<&TlsSpec>, out: &mut CanonicalWriter) {
        out.write_bytes(&self.query.0);
        out.write_u64(self.record_type.into());
        out.write_byte(self.rcode);
        out.write_list(&self.answers, |answer, out| out.write_str(answer));
    }

    fn transport(&self, _tls: bool) -> Transport {
        Transport::Udp
    }

    fn new_exchange(&self, params: ProbeParams) -> DnsExchange {
        let id = params.nonce as u16;
        DnsExchange {
            id,
            next_id: (params.nonce >> 16) as u16,
            question: message::build_query(id, &self.query, self.record_type).into(),
            edns_query: None,
            rcode: None,
            received_unexpected: false,
        }
    }

    fn describe(&self, _tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_asked = |(_, code): &&(&str, u16)| *code == self.record_type;
        let record_type = TYPES.iter().find(is_asked).map_or("?", |(word, _)| word);
        write!(f, "dns {target} ({record_type} {}", self.query.to_dotted())?;
        if !self.answers.is_empty() {
            write!(f, ", expects {}", self.answers.join(", "))?;
        }
        write!(f, ")")
    }

    fn to_readable(bytes: &[u8]) -> Option<Vec<u8>> {
        Some(Message::decode(bytes)?.to_text().into_bytes())
    }
}

/// Parses the key `expect_answer`, which is a string or a list of strings.
fn read_expected_answers(keys: &mut dyn Keys, record_type: u16) -> Result<Vec<String>, KeyError> {
    let error = |message: String| {
        let hint = "use the data of a record of the queried type, such as \"192.0.2.10\" or \"10 \
            mail.example\", or a list of such strings";
        KeyError::new("expect_answer", message, hint)
    };
    let list = match keys.take("expect_answer") {
        None => return Ok(Vec::new()),
        Some(KeyValue::List(list)) => list,
        Some(one) => vec![one],
    };
    let read = list.into_iter().map(|value| {
        let KeyValue::Text(text) = value else {
            return Err(error(
                "each value of expect_answer must be a string".to_owned(),
            ));
        };
        let expected = message::normalize_answer(record_type, &text);
        expected.ok_or_else(|| {
            error(format!(
                "\"{text}\" is not valid data for the queried record type"
            ))
        })
    });
    read.collect()
}

/// The state of one DNS probe.
#[derive(Debug)]
pub(crate) struct DnsExchange {
    id: u16,
    /// The transaction id for repeating the query with EDNS. It differs from `id`, so that a late
    /// response to the first query is ignored.
    next_id: u16,
    question: Box<[u8]>,
    /// The query repeated with EDNS, if that was needed. The first query stays allocated, because
    /// the kernel may still be sending it.
    edns_query: Option<Box<[u8]>>,
    /// The response code of the first matching response.
    rcode: Option<u8>,
    /// Whether a datagram arrived that was not a response to the query.
    received_unexpected: bool,
}

impl DnsExchange {
    /// Parses `datagram` and returns it if it is the response to the query. An error response may
    /// omit the question, because the server may not have understood it.
    fn parse_response(&self, spec: &Spec, datagram: &[u8]) -> Option<Message> {
        let message = Message::decode(datagram)?;
        let repeats = match &message.question {
            Some((name, record_type)) => (name, *record_type) == (&spec.query, spec.record_type),
            None => message.rcode != 0,
        };
        (message.is_response && message.id == self.id && repeats).then_some(message)
    }
}

impl Exchange for DnsExchange {
    type Spec = Spec;

    fn receive(&mut self, spec: &Spec, datagram: &[u8]) -> Next {
        let Some(message) = self.parse_response(spec, datagram) else {
            self.received_unexpected = true;
            return Next::More;
        };
        self.rcode.get_or_insert(message.rcode);
        if message.rcode != spec.rcode {
            // The first response had the expected code, so the server may just lack EDNS support.
            return match self.edns_query {
                Some(_) => Next::Unmeasured(Unmeasured::CutShort),
                None => Next::Fail(Reason::DnsRcode),
            };
        }
        let data = message.answer_data(&spec.query, spec.record_type);
        if spec.answers.iter().all(|it| data.contains(&it.as_str())) {
            Next::Pass { keep: false }
        } else if !message.is_truncated {
            Next::Fail(Reason::DnsAnswer)
        } else if self.edns_query.is_some() {
            Next::Unmeasured(Unmeasured::CutShort)
        } else {
            // The expected answer may be in the truncated part.
            self.id = self.next_id;
            self.edns_query = Some(message::with_edns(&self.question, self.id).into());
            Next::Send
        }
    }

    fn on_no_response(&mut self, _spec: &Spec) -> Next {
        if self.edns_query.is_some() {
            // The server responded to the first query, so the network may be dropping larger
            // datagrams.
            return Next::Unmeasured(Unmeasured::CutShort);
        }
        Next::Fail(if self.received_unexpected {
            Reason::DnsBroken
        } else {
            Reason::NoAnswer
        })
    }

    fn outgoing_bytes<'a>(&'a self, _prepared: &'a [u8]) -> &'a [u8] {
        self.edns_query.as_deref().unwrap_or(&self.question)
    }

    fn has_answered(&self) -> bool {
        self.rcode.is_some()
    }

    fn status(&self) -> Option<u16> {
        // NOERROR is not worth displaying.
        self.rcode.map(u16::from).filter(|&rcode| rcode > 0)
    }
}

#[cfg(test)]
mod tests;
