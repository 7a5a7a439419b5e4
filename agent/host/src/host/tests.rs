//! Tests a host that is the only member of its POP.

use watchfire_core::node::NodeConfig;
use watchfire_probe_core::{CheckDraft, engine};
use watchfire_table::{HeapReader, HeapStorage, TableVerdict, WriterOptions};
use watchfire_wire::Reason;

use super::*;
use crate::origins::change::{OriginChange, Origins};

/// Covers the whole path from the configuration to the table.
#[test]
fn a_single_host_probes_its_origins_and_publishes_their_verdicts() {
    let node = Node::new(
        NodeConfig::new("me".into(), ([127, 0, 0, 1], 7_946).into()),
        Time::ZERO,
    );
    let home = HeapStorage::new();
    let options = WriterOptions::new(node.actor(), "me");
    let table = Writer::open_in(home.clone(), &options, 1).unwrap();
    let mut host = Host::new(node, "me", table);
    let spec = CheckDraft::tcp(([127, 0, 0, 1], 80).into())
        .build()
        .unwrap();
    let mut origins = Origins::default();
    origins.names.insert("shop".into(), spec.id().into());
    origins.checks.insert(spec.id(), Arc::new(spec.clone()));
    host.configure_origins(Time::ZERO, &OriginChange::between(None, &origins));
    let mut now = Time::ZERO;
    let generation = loop {
        match host.poll_output() {
            Some(Output::Probe(ProbeCommand::Start {
                spec: given,
                generation,
                ..
            })) => {
                assert_eq!(*given, spec);
                break generation;
            }
            Some(_) => {}
            None => {
                now = host.next_timeout().max(now);
                assert!(now < Time::from_millis(10_000), "probing never started");
                host.handle(now, Input::Tick);
            }
        }
    };
    let report = engine::Report {
        degraded: false,
        check: spec.id(),
        generation,
        kind: engine::ReportKind::Measured {
            verdict: Verdict::Up,
            reason: Reason::Passed,
            contrary: 0,
            latency_us: 300,
        },
    };
    host.handle_probe_report(now, report);
    let mut reader = HeapReader::open(&home).unwrap();
    let entry = reader.get(b"shop", 1).entry().expect("it is configured");
    assert_eq!(entry.verdict, TableVerdict::Up);
    assert_eq!(host.publisher().verdict_counts().up, 1);
    let certificate = |check| engine::Report {
        check,
        kind: engine::ReportKind::Certificate { not_after_s: 7 },
        ..report
    };
    host.handle_probe_report(now, certificate(spec.id()));
    host.handle_probe_report(now, certificate(CheckId([9; 16])));
    assert_eq!(
        host.probes().earliest_certificate_expiries(9),
        (vec![(7, spec.id())], 1)
    );
    let none = OriginChange::between(Some(&origins), &Origins::default());
    host.configure_origins(now, &none);
    while host.poll_output().is_some() {}
    assert_eq!(
        host.probes().earliest_certificate_expiries(9),
        (vec![], 0),
        "the removed check must have no certificate"
    );
}

#[test]
fn only_a_change_of_prober_health_reaches_the_core() {
    let node = Node::new(
        NodeConfig::new("me".into(), ([127, 0, 0, 1], 7_946).into()),
        Time::ZERO,
    );
    let options = WriterOptions::new(node.actor(), "me");
    let table = Writer::open_in(HeapStorage::new(), &options, 1).unwrap();
    let mut host = Host::new(node, "me", table);
    assert!(!host.set_prober_healthy(Time::ZERO, true));
    assert!(host.set_prober_healthy(Time::ZERO, false));
    assert!(!host.set_prober_healthy(Time::ZERO, false));
}
