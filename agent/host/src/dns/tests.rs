//! Tests the DNS cache against a scripted DNS server, in virtual time.

use std::collections::BTreeMap;
use std::time::Duration;

use watchfire_probe_core::HostName;
use watchfire_wire::Time;

use super::check_addresses::format_address;
use super::resolve::{ADDRESSES, Resolution, ResolveConfig};
use super::*;
use crate::NameDemand;

const TTL: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(2);
const STEP: Duration = Duration::from_millis(10);

/// A cache and a scripted DNS zone, in which every name without an entry is NXDOMAIN.
struct Fixture {
    cache: Cache,
    now: Time,
    zone: BTreeMap<(String, RecordKind), DnsAnswer>,
    /// The queries that get no response, each with the time at which it times out.
    dropped: Vec<(Time, DnsQuestion)>,
    log: Vec<DnsQuestion>,
    known: BTreeMap<HostName, Resolution>,
}

fn trusted_name(text: &str) -> HostName {
    HostName::parse(text).unwrap().with_trust(true)
}

fn service_name() -> HostName {
    HostName::parse_service("web.service").unwrap()
}

fn timeout_answer() -> DnsAnswer {
    DnsAnswer::NoResponse("timed out".into())
}

impl Fixture {
    fn new(names: &[HostName]) -> Self {
        Self::with_local_names(names, LocalNames::Operator)
    }

    fn with_local_names(names: &[HostName], local_names: LocalNames) -> Self {
        let mut config = CacheConfig::new(ResolveConfig {
            ttl_min: Duration::from_secs(1),
            ttl_max: Duration::from_secs(300),
            missing_after: Duration::from_secs(30),
        });
        config.local_names = local_names;
        let mut cache = Cache::new(config);
        let wanted = names.iter().map(|name| (name.clone(), "tenant".into()));
        cache.set_names(&wanted.collect(), |_| Resolution::default());
        for name in names {
            cache.set_demand(Time::ZERO, name, NameDemand::Standby);
        }
        Self {
            cache,
            now: Time::ZERO,
            zone: BTreeMap::new(),
            dropped: Vec::new(),
            log: Vec::new(),
            known: BTreeMap::new(),
        }
    }

    fn set_answer(&mut self, name: &str, kind: RecordKind, answer: DnsAnswer) {
        self.zone.insert((name.to_owned(), kind), answer);
    }

    fn set_addresses(&mut self, name: &str, addresses: &[&str]) {
        for (kind, is_v6) in [(RecordKind::A, false), (RecordKind::Aaaa, true)] {
            let family = addresses.iter().filter(|it| it.contains(':') == is_v6);
            let records = family.map(|it| AnswerData::Address(it.parse().unwrap()));
            self.set_answer(name, kind, DnsAnswer::Records(records.collect(), TTL));
        }
    }

    fn set_service(&mut self, targets: &[(u16, &str)]) {
        let records = targets
            .iter()
            .map(|&(priority, target)| AnswerData::Service {
                priority,
                target: target.into(),
                port: 80,
            });
        let answer = DnsAnswer::Records(records.collect(), TTL);
        self.set_answer("web.service", RecordKind::Srv, answer);
    }

    fn run_for(&mut self, span: Duration) {
        let end = self.now + span;
        while self.now < end {
            let now = self.now;
            for (_, question) in self.dropped.extract_if(.., |(at, _)| *at <= now) {
                self.cache.handle_answer(now, &question, timeout_answer());
            }
            while let Some(question) = self.cache.poll_query(now) {
                self.log.push(question.clone());
                match self.zone.get(&(question.name.to_string(), question.kind)) {
                    Some(DnsAnswer::NoResponse(_)) => self.dropped.push((now + TIMEOUT, question)),
                    Some(answer) => self.cache.handle_answer(now, &question, answer.clone()),
                    None => self
                        .cache
                        .handle_answer(now, &question, DnsAnswer::NoSuchName(TTL)),
                }
            }
            let changes = self.cache.take_changes(usize::MAX).into_iter();
            self.known.extend(changes.map(|it| (it.name, it.known)));
            let timeouts = self.dropped.iter().map(|(at, _)| *at);
            let next = timeouts.fold(self.cache.next_timeout(), Time::min);
            self.now = next.max(now + STEP).min(end);
        }
    }

    /// Runs for `seconds`, and returns the addresses of `name` as text, with its backups after a
    /// `|`.
    fn addresses_after(&mut self, seconds: u64, name: &HostName) -> String {
        self.run_for(Duration::from_secs(seconds));
        let known = self.known.get(name).cloned().unwrap_or_default();
        let list = |all: &[_]| {
            all.iter()
                .map(|it| format_address(*it))
                .collect::<Vec<_>>()
                .join(" ")
        };
        let text = format!("{} | {}", list(&known.addresses), list(&known.backups));
        text.trim_end_matches([' ', '|']).to_owned()
    }
}

#[test]
fn each_record_type_is_queried_once_per_ttl_and_only_while_in_demand() {
    let name = trusted_name("a.test");
    let mut fixture = Fixture::new(std::slice::from_ref(&name));
    fixture.set_addresses("a.test", &["192.0.2.1"]);
    let short_negative = DnsAnswer::Records(Vec::new(), Duration::from_secs(1));
    fixture.set_answer("a.test", RecordKind::Aaaa, short_negative);
    assert_eq!(fixture.addresses_after(5, &name), "192.0.2.1");
    fixture.log.clear();
    fixture.run_for((TTL + Duration::from_secs(1)) * 10);
    assert_eq!(fixture.log.len(), 20);

    fixture
        .cache
        .set_demand(fixture.now, &name, NameDemand::Idle);
    fixture.set_addresses("a.test", &["192.0.2.2"]);
    fixture.run_for(TTL * 10);
    assert!(fixture.log.len() == 20 && fixture.known[&name].is_idle);
    fixture
        .cache
        .set_demand(fixture.now, &name, NameDemand::Needed);
    assert!(!fixture.cache.has_changes(), "the old address is not used");
    assert_eq!(fixture.addresses_after(1, &name), "192.0.2.2");
    assert!(!fixture.known[&name].is_idle);
}

#[test]
fn a_failing_resolver_keeps_the_addresses_even_of_a_name_that_was_idle() {
    let name = trusted_name("a.test");
    let mut fixture = Fixture::new(std::slice::from_ref(&name));
    fixture.set_addresses("a.test", &["192.0.2.1", "2001:db8::1"]);
    fixture.run_for(TTL / 2);
    fixture.set_answer("a.test", RecordKind::A, timeout_answer());
    fixture.set_answer(
        "a.test",
        RecordKind::Aaaa,
        DnsAnswer::Error("SERVFAIL".into()),
    );
    assert_eq!(
        fixture.addresses_after(3_600, &name),
        "192.0.2.1 2001:db8::1"
    );
    fixture
        .cache
        .set_demand(fixture.now, &name, NameDemand::Idle);
    fixture
        .cache
        .set_demand(fixture.now, &name, NameDemand::Needed);
    assert_eq!(fixture.addresses_after(5, &name), "192.0.2.1 2001:db8::1");
    assert!(fixture.known[&name].failing.is_some() && !fixture.known[&name].is_idle);
    fixture.set_addresses("a.test", &["192.0.2.2"]);
    assert_eq!(fixture.addresses_after(13, &name), "192.0.2.2");
    assert_eq!(fixture.known[&name].failing, None);
}

#[test]
fn a_removed_name_keeps_both_families_for_missing_after() {
    let name = trusted_name("a.test");
    let mut fixture = Fixture::new(std::slice::from_ref(&name));
    fixture.set_addresses("a.test", &["192.0.2.1"]);
    let v6 = vec![AnswerData::Address("2001:db8::1".parse().unwrap())];
    fixture.set_answer("a.test", RecordKind::Aaaa, DnsAnswer::Records(v6, TTL * 4));
    fixture.run_for(TTL / 2);
    fixture.zone.clear();
    assert_eq!(fixture.addresses_after(45, &name), "192.0.2.1 2001:db8::1");
    assert!(fixture.known[&name].missing.is_some());
    assert_eq!(fixture.addresses_after(30, &name), "");
    fixture.set_addresses("a.test", &["192.0.2.3"]);
    assert_eq!(fixture.addresses_after(11, &name), "192.0.2.3");
}

#[test]
fn a_fallback_member_backs_off_from_a_missing_name() {
    let name = trusted_name("gone.test");
    let queries = |demand| {
        let mut fixture = Fixture::new(std::slice::from_ref(&name));
        fixture.cache.set_demand(Time::ZERO, &name, demand);
        fixture.run_for(TTL * 10);
        fixture.log.len()
    };
    assert!(queries(NameDemand::Fallback) * 4 < queries(NameDemand::Standby));
}

#[test]
fn dropped_aaaa_queries_delay_no_name() {
    let names: Vec<_> = (0..2_000)
        .map(|n| trusted_name(&format!("n{n}.test")))
        .collect();
    let mut fixture = Fixture::new(&names);
    for name in &names {
        fixture.set_addresses(name.as_str(), &["192.0.2.1"]);
        fixture.set_answer(name.as_str(), RecordKind::Aaaa, timeout_answer());
    }
    fixture.run_for(Duration::from_secs(1));
    let resolved = fixture.known.values().filter(|it| it.addresses.len() == 1);
    assert_eq!(resolved.count(), names.len());
    fixture.run_for(TTL);
    assert!(fixture.known.values().all(|it| it.failing.is_none()));
}

#[test]
fn the_rate_is_limited_and_needed_names_come_first() {
    let names: Vec<_> = (0..20_000)
        .map(|n| trusted_name(&format!("n{n}.test")))
        .collect();
    let mut fixture = Fixture::new(&names[..0]);
    let wanted = names.iter().map(|name| (name.clone(), "tenant".into()));
    fixture
        .cache
        .set_names(&wanted.collect(), |_| Resolution::default());
    fixture.run_for(TTL);
    for name in &names {
        fixture
            .cache
            .set_demand(fixture.now, name, NameDemand::Standby);
    }
    fixture
        .cache
        .set_demand(fixture.now, &names[9_999], NameDemand::Needed);
    fixture.run_for(Duration::from_secs(1));
    assert!(
        (4_900..=5_101).contains(&fixture.log.len()),
        "{}",
        fixture.log.len()
    );
    assert_eq!(&*fixture.log[0].name, "n9999.test");
}

#[test]
fn a_broken_srv_target_costs_only_itself() {
    for broken in [
        timeout_answer(),
        DnsAnswer::Error("REFUSED".into()),
        DnsAnswer::NoSuchName(TTL),
    ] {
        let mut fixture = Fixture::new(&[service_name()]);
        fixture.set_service(&[(1, "bad"), (1, "good"), (2, "spare")]);
        fixture.set_answer("bad", RecordKind::A, broken.clone());
        fixture.set_answer("bad", RecordKind::Aaaa, broken);
        fixture.set_addresses("good", &["192.0.2.2"]);
        fixture.set_addresses("spare", &["192.0.2.1"]);
        assert_eq!(
            fixture.addresses_after(1, &service_name()),
            "192.0.2.2:80 | 192.0.2.1:80"
        );
        fixture.set_addresses("good", &["192.0.2.3"]);
        assert_eq!(
            fixture.addresses_after(61, &service_name()),
            "192.0.2.3:80 | 192.0.2.1:80"
        );
        let known = &fixture.known[&service_name()];
        assert!(
            known.failing.is_none() && known.unresolved_target.as_ref().unwrap().contains("bad")
        );
        fixture.set_addresses("good", &[]);
        assert_eq!(fixture.addresses_after(61, &service_name()), "192.0.2.1:80");
    }
}

#[test]
fn the_targets_of_a_service_are_limited() {
    let targets: Vec<_> = (0..200).map(|n| format!("h{n}")).collect();
    let mut fixture = Fixture::new(&[service_name()]);
    fixture.set_service(
        &targets
            .iter()
            .map(|it| (1, it.as_str()))
            .collect::<Vec<_>>(),
    );
    for (n, target) in targets.iter().enumerate() {
        fixture.set_addresses(target, &[&format!("192.0.2.{n}")]);
    }
    fixture.run_for(Duration::from_secs(1));
    let known = &fixture.known[&service_name()];
    assert_eq!(
        (known.addresses.len(), known.left_out),
        (ADDRESSES, 200 - ADDRESSES)
    );
}

#[test]
fn the_hosts_file_and_the_search_list_apply_as_configured() {
    let names = ["db", "pinned.test", "db.", "pinned.test."].map(trusted_name);
    let tenants = names.clone().map(|name| name.with_trust(false));
    let local = ["10.0.0.2", "10.0.0.1", "", "192.0.2.1"];
    let public = ["", "192.0.2.1", "", "192.0.2.1"];
    for (scope, expected) in [
        (LocalNames::Operator, [local, public]),
        (LocalNames::All, [local, local]),
        (LocalNames::None, [public, public]),
    ] {
        let all = [names.clone(), tenants.clone()].concat();
        let mut fixture = Fixture::with_local_names(&all, scope);
        let conf = ResolvConf::parse("search broken.test empty.test corp.test", "");
        fixture
            .cache
            .set_system_config(Time::ZERO, conf, Hosts::parse("10.0.0.1 pinned.test"));
        fixture.set_answer(
            "db.broken.test",
            RecordKind::A,
            DnsAnswer::Error("SERVFAIL".into()),
        );
        fixture.set_addresses("db.empty.test", &[]);
        fixture.set_answer("db.empty.test", RecordKind::Aaaa, timeout_answer());
        fixture.set_addresses("db.corp.test", &["10.0.0.2"]);
        fixture.set_addresses("pinned.test", &["192.0.2.1"]);
        fixture.run_for(Duration::from_millis(100));
        let found: Vec<_> = all
            .iter()
            .map(|name| fixture.addresses_after(0, name))
            .collect();
        assert_eq!(found, expected.concat(), "{scope:?}");
    }
}

#[test]
fn removing_names_leaves_nothing_scheduled() {
    let mut fixture = Fixture::new(&[service_name(), trusted_name("good")]);
    fixture.set_service(&[(1, "good")]);
    fixture.set_addresses("good", &["192.0.2.1"]);
    fixture.run_for(Duration::from_secs(1));
    assert_eq!(fixture.log.len(), 3, "the target is shared");
    fixture
        .cache
        .set_names(&BTreeMap::new(), |_| Resolution::default());
    assert_eq!(fixture.cache.next_timeout(), Time::NEVER);
}
