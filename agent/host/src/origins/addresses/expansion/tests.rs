//! Tests which table entries and checks result when a host is configured with templates.

use watchfire_core::io::{Input, Published};
use watchfire_core::node::{Node, NodeConfig};
use watchfire_probe_core::{CheckDraft, HostName};
use watchfire_table::{HeapStorage, TableVerdict, Writer, WriterOptions};
use watchfire_wire::{NodeId, Reason, Time, Verdict};

use super::*;
use crate::origins::per_address::{AddressMode, check_for_address};
use crate::{Host, Origins, Publisher};

fn tcp_template(port: u16) -> Arc<CheckSpec> {
    let draft = CheckDraft {
        name: HostName::parse("shop.example").ok(),
        addresses: AddressMode::Each.encode(),
        ..CheckDraft::tcp(([0; 4], port).into())
    };
    Arc::new(draft.build().unwrap())
}

fn origin_address(octet: u8, port: u16) -> SocketAddr {
    ([192, 0, 2, octet], port).into()
}

fn check_id_at(octet: u8, port: u16) -> CheckId {
    check_for_address(&tcp_template(port), origin_address(octet, port))
        .unwrap()
        .id()
}

/// Adds an origin with one template per port, whose name resolves to `octets`.
fn add_per_address_origin(origins: &mut Origins, name: &str, ports: &[u16], octets: &[u8]) {
    let mut ids = Vec::new();
    for &port in ports {
        let spec = tcp_template(port);
        ids.push(spec.id());
        if !octets.is_empty() {
            let addresses = octets.iter().map(|octet| origin_address(*octet, port));
            origins.alternates.insert(spec.id(), addresses.collect());
        }
        origins.tenants.insert(spec.id(), "acme".into());
        origins.checks.insert(spec.id(), spec);
    }
    let checks = match ids[..] {
        [id] => id.into(),
        _ => OriginChecks::Several(Arc::new(CombinedChecks {
            combine: Combine::All,
            check_names: ports.iter().map(|port| port.to_string().into()).collect(),
            checks: ids.into(),
        })),
    };
    origins.names.insert(name.into(), checks);
}

fn add_fixed_address_origin(origins: &mut Origins, name: &str, octet: u8) {
    let spec = CheckDraft::tcp(origin_address(octet, 80)).build().unwrap();
    origins.names.insert(name.into(), spec.id().into());
    origins.checks.insert(spec.id(), Arc::new(spec));
}

fn new_node_and_table() -> (Node, Writer<HeapStorage>) {
    let config = NodeConfig::new("me".into(), ([127, 0, 0, 1], 7_946).into());
    let node = Node::new(config, Time::ZERO);
    let options = WriterOptions::new(node.actor(), "me");
    (
        node,
        Writer::open_in(HeapStorage::new(), &options, 1).unwrap(),
    )
}

/// Builds the test configuration numbered `case`. Also returns the table names that it must
/// produce, and the last octets of the addresses that it must check.
fn build_configuration_case(case: usize) -> (Origins, BTreeSet<String>, BTreeSet<u8>) {
    let (mut origins, mut names, mut used) = (Origins::default(), Vec::new(), Vec::new());
    let octets = [&[][..], &[1, 2], &[2, 3]][case % 3];
    for (name, bit) in [("shop", 1), ("twin", 2)] {
        if (case / 3) & bit != 0 {
            add_per_address_origin(&mut origins, name, &[80], octets);
            names.extend(
                octets
                    .iter()
                    .map(|it| entry_name(name, origin_address(*it, 80))),
            );
            used.extend(octets);
        }
    }
    if (case / 3) & 4 != 0 {
        // The name of an address entry is free while its origin is not configured.
        let is_reserved = origins.names.contains_key("shop");
        let name = ["shop/192.0.2.1:80", "fixed"][usize::from(is_reserved)];
        add_fixed_address_origin(&mut origins, name, 1);
        used.push(1);
    }
    names.extend(origins.names.keys().map(ToString::to_string));
    let (names, used) = (names.into_iter().collect(), used.into_iter().collect());
    (origins, names, used)
}

#[test]
fn every_change_leaves_exactly_the_names_and_checks_in_use() {
    const CASES: usize = 24;
    for (case, step_size) in (0..CASES * CASES).flat_map(|case| [(case, 1), (case, 1_000)]) {
        let (node, table) = new_node_and_table();
        let mut host = Host::new(node, "me", table);
        let mut active = Origins::default();
        for number in [case % CASES, case / CASES, 0] {
            let (origins, names, used) = build_configuration_case(number);
            let change = OriginChange::between(Some(&active), &origins);
            for step in change.split_into_steps(&active, step_size) {
                host.configure_origins(Time::ZERO, &step);
            }
            host.handle(Time::ZERO, Input::Tick);
            let catalogue = host.catalogue();
            let listed: BTreeSet<_> = catalogue.origin_names().map(ToString::to_string).collect();
            assert_eq!(listed, names, "{case}");
            assert_eq!(catalogue.check_count(), used.len(), "{case}");
            for octet in 1..=3 {
                let is_known = host.node().check_meta(check_id_at(octet, 80)).is_some();
                assert_eq!(is_known, used.contains(&octet), "{case}, {octet}");
                let entry = entry_name("shop", origin_address(octet, 80));
                let is_written = host.publisher().writer.table_entry(&entry).is_some();
                assert_eq!(is_written, names.contains(&entry), "{case}, {octet}");
            }
            assert!(host.node().check_meta(tcp_template(80).id()).is_none());
            active = origins;
        }
    }
}

#[test]
fn the_origin_is_up_only_if_one_address_passes_all_its_checks() {
    let mut publisher = Publisher::new(new_node_and_table().1, "me");
    let mut origins = Origins::default();
    add_per_address_origin(&mut origins, "shop", &[80, 81], &[1, 2]);
    let change = publisher
        .catalogue
        .expand_templates(&OriginChange::between(None, &origins));
    publisher.apply_origin_change(&change.unwrap(), 1);
    assert_eq!(
        &**publisher.catalogue.tenant(check_id_at(2, 81)).unwrap(),
        "acme"
    );
    let mut publish = |octet, port, verdict| {
        let published = Published {
            verdict,
            reason: Reason::Passed.cause(),
            since_ms: 2,
            latency_us: 1,
            owner: NodeId(1),
            frozen: false,
        };
        publisher.publish_verdict(check_id_at(octet, port), Some(published), 2);
        let names = ["shop", "shop/192.0.2.1:80", "shop/192.0.2.2:80"];
        names.map(|name| publisher.writer.table_entry(name).unwrap().verdict)
    };
    use TableVerdict::{Down, Unknown, Up};
    assert_eq!(publish(1, 80, Verdict::Up), [Unknown; 3]);
    assert_eq!(publish(1, 81, Verdict::Down), [Unknown, Down, Unknown]);
    assert_eq!(publish(2, 81, Verdict::Up), [Unknown, Down, Unknown]);
    assert_eq!(publish(2, 80, Verdict::Down), [Down; 3]);
    assert_eq!(publish(2, 80, Verdict::Up), [Up, Down, Up]);
}

#[test]
fn every_address_counts_once_towards_the_rate_limit_of_its_destination() {
    let mut origins = Origins::default();
    for port in 1..=20 {
        add_per_address_origin(&mut origins, &format!("o{port}"), &[port], &[1, 2]);
    }
    let throttled = origins.destination_limits(&watchfire_probe_core::demand::Limits {
        per_address: Some(10),
        per_prefix: None,
        len_v4: 24,
        len_v6: 48,
    });
    let tenant = watchfire_probe_core::Tenant::from_name("acme");
    let gaps = [1, 2, 3].map(|octet| {
        throttled
            .min_interval(origin_address(octet, 0).ip(), tenant)
            .as_secs()
    });
    assert_eq!(gaps, [2, 2, 0]);
}

/// Adds a group named `shop` whose members are all origins in `origins`.
fn add_group(origins: &mut Origins) {
    let members = origins.names.iter().map(|(name, it)| (name, it.ids()));
    let checks = group::build_group_checks(members);
    origins.names.insert("shop".into(), checks);
}

fn publish_verdict(publisher: &mut Publisher<HeapStorage>, id: CheckId, verdict: Verdict) {
    let published = Published {
        verdict,
        reason: Reason::Passed.cause(),
        since_ms: 2,
        latency_us: 1,
        owner: NodeId(1),
        frozen: false,
    };
    publisher.publish_verdict(id, Some(published), 2);
}

#[test]
fn a_group_follows_the_addresses_and_the_combined_verdicts_of_its_members() {
    for step_size in [1, 1_000] {
        let mut publisher = Publisher::new(new_node_and_table().1, "me");
        let mut active = Origins::default();
        for octet in [1, 2] {
            let mut origins = Origins::default();
            add_per_address_origin(&mut origins, "shop/each", &[80, 81], &[octet]);
            add_fixed_address_origin(&mut origins, "shop/fixed", 9);
            add_group(&mut origins);
            for step in
                OriginChange::between(Some(&active), &origins).split_into_steps(&active, step_size)
            {
                let expanded = publisher.catalogue.expand_templates(&step);
                publisher.apply_origin_change(expanded.as_ref().unwrap_or(&step), 1);
            }
            let fixed = origins.names["shop/fixed"].ids()[0];
            publish_verdict(&mut publisher, fixed, Verdict::Down);
            publish_verdict(&mut publisher, check_id_at(octet, 80), Verdict::Up);
            for verdict in [Verdict::Down, Verdict::Up] {
                publish_verdict(&mut publisher, check_id_at(octet, 81), verdict);
                let shown = publisher.writer.table_entry("shop").unwrap();
                assert_eq!(shown.verdict, verdict.into());
            }
            assert_eq!(publisher.catalogue.check_count(), 3);
            active = origins;
        }
    }
}

#[test]
fn a_large_group_is_recomputed_once_for_many_changes() {
    let mut publisher = Publisher::new(new_node_and_table().1, "me");
    let mut origins = Origins::default();
    for octet in 1..=200 {
        add_fixed_address_origin(&mut origins, &format!("shop/{octet}"), octet);
    }
    add_group(&mut origins);
    publisher.apply_origin_change(&OriginChange::between(None, &origins), 1);
    for id in origins.checks.keys() {
        publish_verdict(&mut publisher, *id, Verdict::Down);
    }
    let shown = |it: &Publisher<HeapStorage>| it.writer.table_entry("shop").unwrap().verdict;
    assert_eq!(shown(&publisher), TableVerdict::Unknown);
    publisher.write_heartbeat(1);
    assert_eq!(shown(&publisher), TableVerdict::Down);
}

#[test]
fn a_name_beyond_the_remaining_room_harms_no_other_origin() {
    let mut expansion = Expansion {
        entry_limit: Some(4),
        ..Expansion::default()
    };
    let mut active = Origins::default();
    let mut apply = |origins: &[(&str, u16, &[u8])]| {
        let mut next = Origins::default();
        for (name, port, octets) in origins {
            add_per_address_origin(&mut next, name, &[*port], octets);
        }
        expansion.expand_change(
            &OriginChange::between(Some(&active), &next),
            &Records::default(),
            &Declarations::default(),
        );
        active = next;
        let counts = ["a", "b", "c"].map(|name| expansion.address_entries_of(name).len());
        (
            counts,
            std::mem::take(&mut expansion.newly_truncated).join(" "),
        )
    };
    let (small, large) = (("b", 81, &[1, 2][..]), ("a", 80, &[1, 2, 3, 4][..]));
    assert_eq!(apply(&[small]), ([0, 2, 0], String::new()));
    assert_eq!(apply(&[small, large]), ([2, 2, 0], "a".to_owned()));
    assert_eq!(
        apply(&[small, large, ("c", 82, &[1])]),
        ([2, 2, 1], String::new())
    );
    assert_eq!(apply(&[large]), ([4, 0, 0], String::new()));
}
