//! Encodes queries and interprets responses. hickory-proto implements the wire format.

use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};

use super::records::{AnswerData, DnsAnswer, DnsQuestion, RecordKind};

/// The UDP payload size that EDNS queries advertise, in bytes. It avoids IP fragmentation. A
/// server truncates a larger response, and the query is repeated over TCP.
pub(crate) const UDP_PAYLOAD_BYTES: u16 = 1_232;

/// The maximum length of a CNAME chain that is followed. A longer chain is an error.
pub const CNAME_HOPS: usize = 16;

/// The TTL of a negative answer without an SOA record.
const NEGATIVE_TTL: Duration = Duration::from_secs(30);

/// A decoded DNS response whose ID and question match the query that was sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsResponse {
    /// A final answer. The flag is `true` if the response contained an EDNS OPT record.
    Complete(DnsAnswer, bool),
    /// The name is a CNAME that the server did not follow. Contains the CNAME's target and TTL.
    Alias(Arc<str>, Duration),
    /// The response did not fit into a datagram.
    Truncated,
}

/// Encodes a query for `question`. Returns `None` if the name is not a valid DNS name.
#[must_use]
pub fn encode_query(id: u16, question: &DnsQuestion, with_edns: bool) -> Option<Vec<u8>> {
    let mut message = Message::new(id, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(to_query(question)?);
    if with_edns {
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_PAYLOAD_BYTES);
        message.set_edns(edns);
    }
    message.to_vec().ok()
}

/// Decodes the DNS message in `bytes`. Returns `None` if it is not a response to the query with
/// this `id` and `question`.
#[must_use]
pub fn decode_response(id: u16, question: &DnsQuestion, bytes: &[u8]) -> Option<DnsResponse> {
    const IS_RESPONSE: u8 = 0x80;
    const IS_TRUNCATED: u8 = 0x02;
    let [high, low, flags, ..] = *bytes.first_chunk::<12>()?;
    if u16::from_be_bytes([high, low]) != id || flags & IS_RESPONSE == 0 {
        return None;
    }
    // A truncated response may end in the middle of a record.
    if flags & IS_TRUNCATED != 0 {
        return Some(DnsResponse::Truncated);
    }
    let error =
        |text: String, edns| Some(DnsResponse::Complete(DnsAnswer::Error(text.into()), edns));
    let message = match Message::from_vec(bytes) {
        Ok(message) => message,
        Err(cause) => return error(format!("malformed response: {cause}"), false),
    };
    let (query, code) = (to_query(question)?, message.metadata.response_code);
    let is_error = !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
    // Error responses often omit the question section.
    if message.queries != std::slice::from_ref(&query) && !(is_error && message.queries.is_empty())
    {
        return None;
    }
    if is_error {
        return error(format!("response code {code:?}"), message.edns.is_some());
    }
    Some(interpret_response(&message, &query))
}

fn interpret_response(message: &Message, query: &Query) -> DnsResponse {
    let complete = |answer| DnsResponse::Complete(answer, message.edns.is_some());
    let (mut name, mut ttl) = (query.name(), u32::MAX);
    for hop in 0.. {
        let alias = message.answers.iter().find_map(|it| match &it.data {
            RData::CNAME(target) if it.name == *name => Some((&target.0, it.ttl)),
            _ => None,
        });
        let Some(alias) = alias else { break };
        if hop == CNAME_HOPS {
            return complete(DnsAnswer::Error("CNAME chain too long".into()));
        }
        (name, ttl) = (alias.0, ttl.min(alias.1));
    }
    let (mut records, mut has_type) = (Vec::new(), false);
    for record in &message.answers {
        if record.name == *name && record.record_type() == query.query_type() {
            has_type = true;
            ttl = ttl.min(record.ttl);
            records.extend(to_answer_data(&record.data));
        }
    }
    let ttl = Duration::from_secs(ttl.into());
    if has_type {
        return complete(DnsAnswer::Records(records, ttl));
    }
    let soa = message.authorities.iter().find_map(|it| match &it.data {
        RData::SOA(soa) => Some(Duration::from_secs(soa.minimum.min(it.ttl).into())),
        _ => None,
    });
    let negative_ttl = soa.unwrap_or(NEGATIVE_TTL).min(ttl);
    if message.metadata.response_code == ResponseCode::NXDomain {
        return complete(DnsAnswer::NoSuchName(negative_ttl));
    }
    if soa.is_none() {
        if let Some(target) = name_to_string(name).filter(|_| name != query.name()) {
            return DnsResponse::Alias(target, ttl);
        }
        if !message.metadata.recursion_available && !message.metadata.authoritative {
            // A referral carries no information about the name. Like glibc, try the next server.
            return complete(DnsAnswer::Error("recursion not available".into()));
        }
    }
    complete(DnsAnswer::Records(Vec::new(), negative_ttl))
}

fn to_query(question: &DnsQuestion) -> Option<Query> {
    let name = Name::from_labels(question.name.split('.').map(str::as_bytes)).ok()?;
    let kind = match question.kind {
        RecordKind::A => RecordType::A,
        RecordKind::Aaaa => RecordType::AAAA,
        RecordKind::Srv => RecordType::SRV,
    };
    Some(Query::query(name, kind))
}

fn to_answer_data(data: &RData) -> Option<AnswerData> {
    match data {
        RData::SRV(service) => Some(AnswerData::Service {
            priority: service.priority,
            target: name_to_string(&service.target)?,
            port: service.port,
        }),
        other => Some(AnswerData::Address(other.ip_addr()?.to_canonical())),
    }
}

/// Returns `name` in the form of [`DnsQuestion::name`]. Returns `None` for the root, which as an SRV
/// target means "no service" (RFC 2782), and for names that are unsafe to print.
fn name_to_string(name: &Name) -> Option<Arc<str>> {
    let mut text = String::new();
    for label in name {
        if !label.iter().all(|it| it.is_ascii_graphic() && *it != b'.') {
            return None;
        }
        text.extend(label.iter().map(|it| char::from(it.to_ascii_lowercase())));
        text.push('.');
    }
    text.strip_suffix('.').map(Arc::from)
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::rdata::{A, CNAME, SOA, SRV};

    use super::*;

    fn dns_name(text: &str) -> Name {
        Name::from_labels(text.split('.').map(str::as_bytes)).unwrap()
    }

    fn decode_edited_response(
        kind: RecordKind,
        edit: impl FnOnce(&mut Message),
    ) -> Option<DnsResponse> {
        let question = DnsQuestion {
            name: "web_1.test".into(),
            kind,
        };
        let query = encode_query(7, &question, true).unwrap();
        let mut message = Message::from_vec(&query).unwrap().into_response();
        assert_eq!(message.max_payload(), UDP_PAYLOAD_BYTES);
        message.metadata.recursion_available = true;
        edit(&mut message);
        decode_response(7, &question, &message.to_vec().unwrap())
    }

    fn resource_record(owner: &str, ttl: u32, data: RData) -> hickory_proto::rr::Record {
        hickory_proto::rr::Record::from_rdata(dns_name(owner), ttl, data)
    }

    fn cname_record(owner: &str, target: &str) -> hickory_proto::rr::Record {
        resource_record(owner, 5, RData::CNAME(CNAME(dns_name(target))))
    }

    fn complete_response(answer: DnsAnswer) -> Option<DnsResponse> {
        Some(DnsResponse::Complete(answer, true))
    }

    #[test]
    fn only_records_at_the_end_of_the_cname_chain_count() {
        let found = decode_edited_response(RecordKind::A, |it| {
            it.add_answer(resource_record(
                "B.test",
                60,
                RData::A(A::new(192, 0, 2, 1)),
            ));
            it.add_answer(resource_record(
                "other.test",
                1,
                RData::A(A::new(192, 0, 2, 2)),
            ));
            it.add_answer(cname_record("web_1.test", "b.test"));
        });
        let records = vec![AnswerData::Address([192, 0, 2, 1].into())];
        let ttl = Duration::from_secs(5);
        assert_eq!(found, complete_response(DnsAnswer::Records(records, ttl)));
        let unfollowed = decode_edited_response(RecordKind::A, |it| {
            it.add_answer(cname_record("web_1.test", "b.test"));
        });
        assert_eq!(unfollowed, Some(DnsResponse::Alias("b.test".into(), ttl)));
        let cycle = decode_edited_response(RecordKind::A, |it| {
            it.add_answer(cname_record("web_1.test", "web_1.test"));
        });
        assert_eq!(
            cycle,
            complete_response(DnsAnswer::Error("CNAME chain too long".into()))
        );
    }

    #[test]
    fn a_negative_answer_has_the_ttl_of_its_soa_record() {
        let found = decode_edited_response(RecordKind::A, |it| {
            let soa = SOA::new(dns_name("ns.test"), dns_name("a.test"), 1, 1, 1, 1, 90);
            it.add_authority(resource_record("test", 600, RData::SOA(soa)));
            it.metadata.response_code = ResponseCode::NXDomain;
        });
        assert_eq!(
            found,
            complete_response(DnsAnswer::NoSuchName(Duration::from_secs(90)))
        );
        let referral =
            decode_edited_response(RecordKind::A, |it| it.metadata.recursion_available = false);
        let error = DnsAnswer::Error("recursion not available".into());
        assert_eq!(referral, complete_response(error));
    }

    #[test]
    fn the_root_and_unprintable_names_are_not_srv_targets() {
        let found = decode_edited_response(RecordKind::Srv, |it| {
            for target in [Name::root(), dns_name("a\n.test"), dns_name("Shop_1")] {
                it.add_answer(resource_record(
                    "web_1.test",
                    0,
                    RData::SRV(SRV::new(1, 2, 80, target)),
                ));
            }
        });
        let service = AnswerData::Service {
            priority: 1,
            target: "shop_1".into(),
            port: 80,
        };
        assert_eq!(
            found,
            complete_response(DnsAnswer::Records(vec![service], Duration::ZERO))
        );
    }

    #[test]
    fn a_response_to_another_query_is_ignored() {
        assert_eq!(
            decode_edited_response(RecordKind::A, |it| it.metadata.id = 8),
            None
        );
        assert_eq!(
            decode_edited_response(RecordKind::A, |it| it.queries.clear()),
            None
        );
        let truncated = decode_edited_response(RecordKind::A, |it| it.metadata.truncation = true);
        assert_eq!(truncated, Some(DnsResponse::Truncated));
    }
}
