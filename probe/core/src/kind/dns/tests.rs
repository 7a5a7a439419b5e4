use proptest::prelude::*;

use super::*;
use crate::limits::{DNS_JUMPS, DNS_RECORDS};

fn spec(record_type: &str, answers: &[&str]) -> Spec {
    let code = TYPES.iter().find(|(word, _)| *word == record_type);
    let code = code.unwrap().1;
    let expected = |text: &&str| message::expected(code, text).unwrap();
    Spec {
        query: DnsName::parse("Shop.Example.").unwrap(),
        record_type: code,
        rcode: 0,
        answers: answers.iter().map(expected).collect(),
    }
}

fn ask(spec: &Spec) -> DnsExchange {
    spec.begin(Fresh {
        nonce: 0x5678_1234,
        v6: false,
    })
}

/// Builds a response to the test query with `flags` and `records`, each of which is an owner name,
/// a type and data.
fn answer(spec: &Spec, flags: u16, records: &[(&[u8], u16, &[u8])]) -> Vec<u8> {
    let mut message = message::question(0x1234, &spec.query, spec.record_type);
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
const ASKED: &[u8] = &[0xc0, 12];
const PASS: Next = Next::Pass { keep: false };

#[test]
fn an_answer_holds_what_is_expected() {
    let one = spec("A", &["192.0.2.7"]);
    let here = [192, 0, 2, 7];
    let good = answer(&one, 0, &[(ASKED, 1, &[192, 0, 2, 8]), (ASKED, 1, &here)]);
    assert_eq!(ask(&one).receive(&one, &good), PASS);
    let other = answer(&one, 0, &[(ASKED, 1, &[192, 0, 2, 8])]);
    let lacks = Next::Fail(Reason::DnsAnswer);
    assert_eq!(ask(&one).receive(&one, &other), lacks);
    // A record for an unrelated name does not count, even if its data matches.
    let poisoned = answer(&one, 0, &[(b"\x04evil\0", 1, &here)]);
    assert_eq!(ask(&one).receive(&one, &poisoned), lacks);
    let alias = answer(&one, 0, &[(b"\x01a\0", 1, &here), (ASKED, 5, b"\x01A\0")]);
    assert_eq!(ask(&one).receive(&one, &alias), PASS);
    let ring = answer(&one, 0, &[(ASKED, 5, b"\x01a\0"), (b"\x01a\0", 5, ASKED)]);
    assert_eq!(ask(&one).receive(&one, &ring), lacks);
}

#[test]
fn every_type_is_read_as_people_write_it() {
    for (record_type, data, text) in [
        ("AAAA", &[0; 16][..], "::"),
        ("MX", b"\0\x0a\x04Mail\xc0\x0c", "10 mail.shop.example."),
        ("SRV", b"\0\x01\0\x02\x01\xbb\x01a\0", "1 2 443 a"),
        ("TXT", b"\x03a \"\x01B", "a \"B"),
        ("NS", b"\x02n1\0", "N1"),
        ("SOA", b"\x02n1\0\x01x\0aaaabbbbccccddddeeee", "n1"),
    ] {
        let spec = spec(record_type, &[text]);
        let came = answer(&spec, 0, &[(ASKED, spec.record_type, data)]);
        assert_eq!(ask(&spec).receive(&spec, &came), PASS, "{record_type}");
        let words = Spec::legible(&came).unwrap();
        let words = String::from_utf8(words).unwrap();
        assert!(words.contains("NOERROR, 1 answers"), "{words}");
        assert!(words.contains(&format!("{record_type}? shop.example")));
    }
}

#[test]
fn only_the_answer_to_the_question_counts() {
    let spec = spec("A", &[]);
    let good = answer(&spec, 0, &[]);
    let changed = |at: usize, to: u8| {
        let mut message = good.clone();
        message[at] = to;
        message
    };
    let mut probe = ask(&spec);
    assert_eq!(probe.waited(&spec), Next::Fail(Reason::NoAnswer));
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
    assert_eq!(probe.waited(&spec), Next::Fail(Reason::DnsBroken));
    assert_eq!(probe.receive(&spec, &good), PASS);
}

#[test]
fn an_error_is_the_servers_word_with_or_without_the_question() {
    let spec = spec("A", &[]);
    let refused = answer(&spec, 5, &[]);
    let mut bare = refused[..12].to_vec();
    bare[5] = 0;
    for message in [refused, bare.clone()] {
        let mut probe = ask(&spec);
        let next = probe.receive(&spec, &message);
        assert_eq!(next, Next::Fail(Reason::DnsRcode));
        assert_eq!(probe.status(), Some(5));
    }
    bare[3] = 0;
    assert_eq!(ask(&spec).receive(&spec, &bare), Next::More, "no error");
}

#[test]
fn what_was_cut_off_is_held_against_nobody() {
    let cut = 0x0200;
    let any = spec("A", &[]);
    assert_eq!(ask(&any).receive(&any, &answer(&any, cut, &[])), PASS);
    let one = spec("A", &["192.0.2.7"]);
    let mut half = answer(&one, cut, &[(ASKED, 1, &[192, 0, 2, 7])]);
    assert_eq!(ask(&one).receive(&one, &half), PASS);
    half.truncate(half.len() - 2);
    let unmeasured = Next::Unmeasured(Unmeasured::CutShort);
    let again = |message: &[u8]| [&[0x56, 0x78], &message[2..]].concat();
    let here = |data| answer(&one, 0, &[(ASKED, 1, data)]);
    for (message, next) in [
        // A duplicate of the first response, as a retransmission would cause, is ignored.
        (half.clone(), Next::More),
        (again(&here(&[192, 0, 2, 7])), PASS),
        (again(&here(&[192, 0, 2, 8])), Next::Fail(Reason::DnsAnswer)),
        (again(&half), unmeasured),
        // A server without EDNS support responds with FORMERR.
        (again(&answer(&one, 1, &[])), unmeasured),
    ] {
        let mut probe = ask(&one);
        let plain = probe.outgoing(&[]).to_vec();
        assert_eq!(probe.receive(&one, &half), Next::Send);
        let roomy = probe.outgoing(&[]);
        assert_eq!(roomy[..12], again(&[&plain[..11], &[1]].concat()));
        assert_eq!(roomy[12..plain.len()], plain[12..]);
        assert_eq!(roomy[plain.len()..], *b"\0\0\x29\x04\xd0\0\0\0\0\0\0");
        assert_eq!(probe.receive(&one, &message), next, "{message:02x?}");
        assert_eq!(probe.waited(&one), unmeasured);
        assert_eq!(probe.status(), None, "it answered well");
    }
}

#[test]
fn pointers_lead_backwards_and_not_for_ever() {
    let spec = spec("NS", &["a"]);
    let read = |data: &[u8]| {
        let came = answer(&spec, 0, &[(ASKED, 2, data)]);
        Message::read(&came).unwrap().records[0].data.clone()
    };
    let start = answer(&spec, 0, &[(ASKED, 2, &[])]).len() as u8;
    assert_eq!(read(&[0xc0, start]), None, "to itself");
    assert_eq!(read(&[1, b'a', 0xc0, start]), None, "a ring");
    assert_eq!(read(&[0xff, 0xff]), None, "beyond the end");
    assert_eq!(read(&[0x40, 0]), None, "no label at all");
    let mut chain = vec![1, b'a', 0];
    for hop in 0..2 * DNS_JUMPS as u8 {
        let at = start + if hop == 0 { 0 } else { 1 + 2 * hop };
        chain.extend_from_slice(&[0xc0, at]);
    }
    let came = answer(&spec, 0, &[(ASKED, 2, &chain)]);
    let mut at = came.len() - 2;
    assert_eq!(DnsName::read(&came, &mut at), None, "too many jumps");
    let mut at = usize::from(start) + 3;
    assert_eq!(DnsName::read(&came, &mut at).unwrap().text(), "a");
}

#[test]
fn names_that_cannot_be_asked_for_are_refused() {
    assert_eq!(DnsName::parse(".").unwrap().text(), ".");
    assert_eq!(DnsName::parse("_sip._udp.A").unwrap().text(), "_sip._udp.a");
    let long = "a.".repeat(128);
    for bad in ["a..b", "..", "a b", "\u{e4}", &"a".repeat(64), &long] {
        assert_eq!(DnsName::parse(bad), None, "{bad}");
    }
}

proptest! {
    #[test]
    fn whatever_comes_is_taken_and_little_of_it_kept(
        bytes in proptest::collection::vec(any::<u8>(), 0..600),
        records in 0_u8..255,
    ) {
        let spec = spec("A", &["192.0.2.7"]);
        let mut message = answer(&spec, 0, &[]);
        message[7] = records;
        message.extend_from_slice(&bytes);
        let mut probe = ask(&spec);
        let _ = probe.receive(&spec, &bytes);
        let next = probe.receive(&spec, &message);
        prop_assert!(next != PASS, "{message:02x?}");
        if let Some(message) = Message::read(&message) {
            prop_assert!(message.records.len() <= DNS_RECORDS);
        }
    }
}
