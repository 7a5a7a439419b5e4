use proptest::prelude::*;

use super::*;
use crate::limits::{DNS_JUMPS, DNS_RECORDS};

fn make_spec(record_type: &str, answers: &[&str]) -> Spec {
    let code = TYPES.iter().find(|(word, _)| *word == record_type);
    let code = code.unwrap().1;
    let expected = |text: &&str| message::normalize_answer(code, text).unwrap();
    Spec {
        query: DnsName::parse("Shop.Example.").unwrap(),
        record_type: code,
        rcode: 0,
        answers: answers.iter().map(expected).collect(),
    }
}

fn start_exchange(spec: &Spec) -> DnsExchange {
    spec.new_exchange(ProbeParams {
        nonce: 0x5678_1234,
        ..ProbeParams::default()
    })
}

/// Builds a response to the test query with `flags` and `records`, each of which is an owner name,
/// a type and data.
fn build_response(spec: &Spec, flags: u16, records: &[(&[u8], u16, &[u8])]) -> Vec<u8> {
    let mut message = message::build_query(0x1234, &spec.query, spec.record_type);
    message[2..4].copy_from_slice(&(0x8000 | flags).to_be_bytes());
    message[7] = records.len() as u8;
    for (owner, record_type, data) in records {
        message.extend_from_slice(owner);
        message.extend_from_slice(&record_type.to_be_bytes());
        message.extend_from_slice(&[0, 1, 0, 0, 0, 60]);
        message.extend_from_slice(&(data.len() as u16).to_be_bytes());
        message.extend_from_slice(data);
    }
    message
}

/// A compression pointer to the name in the question.
const QNAME_POINTER: &[u8] = &[0xc0, 12];
const PASS: Next = Next::Pass { keep: false };

#[test]
fn a_response_must_contain_the_expected_answer() {
    let one = make_spec("A", &["192.0.2.7"]);
    let here = [192, 0, 2, 7];
    let good = build_response(
        &one,
        0,
        &[
            (QNAME_POINTER, 1, &[192, 0, 2, 8]),
            (QNAME_POINTER, 1, &here),
        ],
    );
    assert_eq!(start_exchange(&one).receive(&one, &good), PASS);
    let other = build_response(&one, 0, &[(QNAME_POINTER, 1, &[192, 0, 2, 8])]);
    let lacks = Next::Fail(Reason::DnsAnswer);
    assert_eq!(start_exchange(&one).receive(&one, &other), lacks);
    // A record for an unrelated name does not count, even if its data matches.
    let poisoned = build_response(&one, 0, &[(b"\x04evil\0", 1, &here)]);
    assert_eq!(start_exchange(&one).receive(&one, &poisoned), lacks);
    let alias = build_response(
        &one,
        0,
        &[(b"\x01a\0", 1, &here), (QNAME_POINTER, 5, b"\x01A\0")],
    );
    assert_eq!(start_exchange(&one).receive(&one, &alias), PASS);
    let ring = build_response(
        &one,
        0,
        &[
            (QNAME_POINTER, 5, b"\x01a\0"),
            (b"\x01a\0", 5, QNAME_POINTER),
        ],
    );
    assert_eq!(start_exchange(&one).receive(&one, &ring), lacks);
}

#[test]
fn every_record_type_is_parsed_to_presentation_format() {
    for (record_type, data, text) in [
        ("AAAA", &[0; 16][..], "::"),
        ("MX", b"\0\x0a\x04Mail\xc0\x0c", "10 mail.shop.example."),
        ("SRV", b"\0\x01\0\x02\x01\xbb\x01a\0", "1 2 443 a"),
        ("TXT", b"\x03a \"\x01B", "a \"B"),
        ("NS", b"\x02n1\0", "N1"),
        ("SOA", b"\x02n1\0\x01x\0aaaabbbbccccddddeeee", "n1"),
    ] {
        let spec = make_spec(record_type, &[text]);
        let response = build_response(&spec, 0, &[(QNAME_POINTER, spec.record_type, data)]);
        assert_eq!(
            start_exchange(&spec).receive(&spec, &response),
            PASS,
            "{record_type}"
        );
        let readable = Spec::to_readable(&response).unwrap();
        let readable = String::from_utf8(readable).unwrap();
        assert!(readable.contains("NOERROR, 1 answers"), "{readable}");
        assert!(readable.contains(&format!("{record_type}? shop.example")));
    }
}

#[test]
fn responses_to_other_queries_are_ignored() {
    let spec = make_spec("A", &[]);
    let good = build_response(&spec, 0, &[]);
    let changed = |at: usize, to: u8| {
        let mut message = good.clone();
        message[at] = to;
        message
    };
    let mut probe = start_exchange(&spec);
    assert_eq!(probe.on_no_response(&spec), Next::Fail(Reason::NoAnswer));
    for other in [
        // The cases are a wrong id, a query, a wrong name, a wrong type, two questions, a wrong
        // answer count, and incomplete headers.
        changed(1, 0),
        changed(2, 0),
        changed(13, b'x'),
        changed(good.len() - 3, 28),
        changed(5, 2),
        changed(7, 1),
        good[..11].to_vec(),
        Vec::new(),
    ] {
        assert_eq!(probe.receive(&spec, &other), Next::More, "{other:02x?}");
    }
    assert!(!probe.has_answered());
    assert_eq!(probe.on_no_response(&spec), Next::Fail(Reason::DnsBroken));
    assert_eq!(probe.receive(&spec, &good), PASS);
}

#[test]
fn an_error_response_counts_with_or_without_the_question() {
    let spec = make_spec("A", &[]);
    let refused = build_response(&spec, 5, &[]);
    let mut bare = refused[..12].to_vec();
    bare[5] = 0;
    for message in [refused, bare.clone()] {
        let mut probe = start_exchange(&spec);
        let next = probe.receive(&spec, &message);
        assert_eq!(next, Next::Fail(Reason::DnsRcode));
        assert_eq!(probe.status(), Some(5));
    }
    bare[3] = 0;
    assert_eq!(
        start_exchange(&spec).receive(&spec, &bare),
        Next::More,
        "no error"
    );
}

#[test]
fn a_truncated_response_is_retried_and_is_not_a_failure() {
    let cut = 0x0200;
    let any = make_spec("A", &[]);
    assert_eq!(
        start_exchange(&any).receive(&any, &build_response(&any, cut, &[])),
        PASS
    );
    let one = make_spec("A", &["192.0.2.7"]);
    let mut half = build_response(&one, cut, &[(QNAME_POINTER, 1, &[192, 0, 2, 7])]);
    assert_eq!(start_exchange(&one).receive(&one, &half), PASS);
    half.truncate(half.len() - 2);
    let unmeasured = Next::Unmeasured(Unmeasured::CutShort);
    let again = |message: &[u8]| [&[0x56, 0x78], &message[2..]].concat();
    let here = |data| build_response(&one, 0, &[(QNAME_POINTER, 1, data)]);
    for (message, next) in [
        // A duplicate of the first response, as a retransmission would cause, is ignored.
        (half.clone(), Next::More),
        (again(&here(&[192, 0, 2, 7])), PASS),
        (again(&here(&[192, 0, 2, 8])), Next::Fail(Reason::DnsAnswer)),
        (again(&half), unmeasured),
        // A server without EDNS support responds with FORMERR.
        (again(&build_response(&one, 1, &[])), unmeasured),
    ] {
        let mut probe = start_exchange(&one);
        let plain = probe.outgoing_bytes(&[]).to_vec();
        assert_eq!(probe.receive(&one, &half), Next::Send);
        let edns_query = probe.outgoing_bytes(&[]);
        assert_eq!(edns_query[..12], again(&[&plain[..11], &[1]].concat()));
        assert_eq!(edns_query[12..plain.len()], plain[12..]);
        assert_eq!(edns_query[plain.len()..], *b"\0\0\x29\x04\xd0\0\0\0\0\0\0");
        assert_eq!(probe.receive(&one, &message), next, "{message:02x?}");
        assert_eq!(probe.on_no_response(&one), unmeasured);
        assert_eq!(probe.status(), None, "NOERROR has no status");
    }
}

#[test]
fn compression_pointers_must_point_backwards_and_are_limited() {
    let spec = make_spec("NS", &["a"]);
    let read = |data: &[u8]| {
        let response = build_response(&spec, 0, &[(QNAME_POINTER, 2, data)]);
        Message::decode(&response).unwrap().records[0].data.clone()
    };
    let start = build_response(&spec, 0, &[(QNAME_POINTER, 2, &[])]).len() as u8;
    assert_eq!(read(&[0xc0, start]), None, "to itself");
    assert_eq!(read(&[1, b'a', 0xc0, start]), None, "a pointer loop");
    assert_eq!(read(&[0xff, 0xff]), None, "beyond the end");
    assert_eq!(read(&[0x40, 0]), None, "no label at all");
    let mut chain = vec![1, b'a', 0];
    for hop in 0..2 * DNS_JUMPS as u8 {
        let at = start + if hop == 0 { 0 } else { 1 + 2 * hop };
        chain.extend_from_slice(&[0xc0, at]);
    }
    let response = build_response(&spec, 0, &[(QNAME_POINTER, 2, &chain)]);
    let mut at = response.len() - 2;
    assert_eq!(DnsName::decode(&response, &mut at), None, "too many jumps");
    let mut at = usize::from(start) + 3;
    assert_eq!(
        DnsName::decode(&response, &mut at).unwrap().to_dotted(),
        "a"
    );
}

#[test]
fn invalid_query_names_are_rejected() {
    assert_eq!(DnsName::parse(".").unwrap().to_dotted(), ".");
    assert_eq!(
        DnsName::parse("_sip._udp.A").unwrap().to_dotted(),
        "_sip._udp.a"
    );
    let long = "a.".repeat(128);
    for bad in ["a..b", "..", "a b", "\u{e4}", &"a".repeat(64), &long] {
        assert_eq!(DnsName::parse(bad), None, "{bad}");
    }
}

proptest! {
    #[test]
    fn random_input_never_passes_and_records_are_bounded(
        bytes in proptest::collection::vec(any::<u8>(), 0..600),
        records in 0_u8..255,
    ) {
        let spec = make_spec("A", &["192.0.2.7"]);
        let mut message = build_response(&spec, 0, &[]);
        message[7] = records;
        message.extend_from_slice(&bytes);
        let mut probe = start_exchange(&spec);
        let _ = probe.receive(&spec, &bytes);
        let next = probe.receive(&spec, &message);
        prop_assert!(next != PASS, "{message:02x?}");
        if let Some(message) = Message::decode(&message) {
            prop_assert!(message.records.len() <= DNS_RECORDS);
        }
    }
}
