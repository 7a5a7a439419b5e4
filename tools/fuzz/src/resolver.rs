//! Feeds responses, resolv.conf and the hosts file to the resolver's cache.

use std::time::Duration;

use watchfire_host::NameDemand;
use watchfire_host::dns::message::{DnsResponse, decode_response};
use watchfire_host::dns::{Cache, CacheConfig, DnsAnswer, Hosts, ResolvConf};
use watchfire_host::resolve::{ADDRESSES, Resolution, ResolveConfig};
use watchfire_probe_core::HostName;
use watchfire_wire::Time;

/// The seed corpus of DNS responses. Each has ID 1 and answers a query for the name `a`.
pub(crate) const RESPONSES: &[&[u8]] = &[
    // A CNAME, two addresses and an OPT record.
    b"\0\x01\x81\x80\0\x01\0\x03\0\0\0\x01\x01a\0\0\x01\0\x01\xc0\x0c\0\x05\0\x01\0\0\0\x05\0\x03\x01b\0\xc0\x1f\0\x01\0\x01\0\0\0\x3c\0\x04\xc0\0\x02\x01\xc0\x1f\0\x01\0\x01\0\0\0\0\0\x04\xc0\0\x02\x02\0\0\x29\x04\xd0\0\0\0\0\0\0",
    // An AAAA record.
    b"\0\x01\x81\x80\0\x01\0\x01\0\0\0\0\x01a\0\0\x1c\0\x01\xc0\x0c\0\x1c\0\x01\0\0\0\x3c\0\x10\x20\x01\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\x01",
    // SRV records of two priorities.
    b"\0\x01\x81\x80\0\x01\0\x02\0\0\0\0\x01a\0\0\x21\0\x01\xc0\x0c\0\x21\0\x01\0\0\0\x3c\0\x09\0\x01\0\x01\0\x50\x01a\0\xc0\x0c\0\x21\0\x01\0\0\0\x3c\0\x09\0\x02\0\x01\0\0\x01b\0",
    // NXDOMAIN with an SOA record.
    b"\0\x01\x81\x83\0\x01\0\0\0\x01\0\0\x01a\0\0\x01\0\x01\0\0\x06\0\x01\0\0\0\x3c\0\x16\0\0\0\0\0\x01\0\0\0\x01\0\0\0\x01\0\0\0\x01\0\0\0\x1e",
];

pub(crate) const SYSTEM_FILES: &[&[u8]] = &[
    b"nameserver 127.1\nnameserver fe80::1%eth0\nsearch a.test . b.test.\noptions ndots:5 no-aaaa\n",
    b"domain test\n; comment\n192.0.2.1 a b # alias\n::1 a\n",
];

/// Feeds `input` to the DNS cache as the response to its queries. Every second round uses a valid
/// response from the corpus instead.
pub(crate) fn take_response(input: &[u8]) {
    let mut cache = cache();
    run(&mut cache, |round| match round % 2 {
        0 => input,
        _ => RESPONSES[round / 2 % RESPONSES.len()],
    });
}

/// Uses `input` as resolv.conf and as the hosts file.
pub(crate) fn take_system_files(input: &[u8]) {
    let (mut cache, text) = (cache(), String::from_utf8_lossy(input));
    let conf = ResolvConf::parse(&text, "edge.test");
    assert!(!conf.nameservers.is_empty());
    cache.set_system_config(Time::ZERO, conf, Hosts::parse(&text));
    run(&mut cache, |_| RESPONSES[3]);
}

fn cache() -> Cache {
    let second = Duration::from_secs(1);
    let mut cache = Cache::new(CacheConfig::new(ResolveConfig {
        ttl_min: second,
        ttl_max: second,
        missing_after: second,
    }));
    let names = [HostName::parse("a"), HostName::parse_service("a")];
    let names = names.map(|name| name.expect("it is valid").with_trust(true));
    let wanted = names.iter().map(|name| (name.clone(), "".into()));
    cache.set_names(&wanted.collect(), |_| Resolution::default());
    for name in &names {
        cache.set_demand(Time::ZERO, name, NameDemand::Needed);
    }
    cache
}

fn run<'a>(cache: &mut Cache, response: impl Fn(usize) -> &'a [u8]) {
    for round in 0..8 {
        let now = Time::from_millis(1_000 * (round as u64 + 1));
        while let Some(question) = cache.poll_query(now) {
            let answer = match decode_response(1, &question, response(round)) {
                Some(DnsResponse::Complete(answer, _)) => answer,
                _ => DnsAnswer::Error("no usable response".into()),
            };
            cache.handle_answer(now, &question, answer);
        }
        for change in cache.take_changes(usize::MAX) {
            let known = change.known;
            assert!(known.addresses.is_sorted());
            assert!(known.addresses.len().max(known.backups.len()) <= ADDRESSES);
        }
    }
}

#[cfg(test)]
mod tests {
    use watchfire_host::dns::{DnsQuestion, RecordKind};

    use super::*;

    #[test]
    fn the_corpus_is_well_formed() {
        let kinds = [
            RecordKind::A,
            RecordKind::Aaaa,
            RecordKind::Srv,
            RecordKind::A,
        ];
        let records = RESPONSES.iter().zip(kinds).map(|(bytes, kind)| {
            let name = "a".into();
            match decode_response(1, &DnsQuestion { name, kind }, bytes) {
                Some(DnsResponse::Complete(DnsAnswer::Records(records, _), _)) => records.len(),
                Some(DnsResponse::Complete(DnsAnswer::NoSuchName(_), _)) => 0,
                other => panic!("{other:?}"),
            }
        });
        assert_eq!(records.collect::<Vec<_>>(), [2, 1, 2, 0]);
    }
}
