//! The table as its readers find it, from what a POP says of checks.

use std::collections::BTreeMap;

use watchfire_core::overrides::{DecisionId, Op};
use watchfire_probe_core::CheckDraft;
use watchfire_probe_core::check::{CheckSpec, HealthRule};
use watchfire_table::{HeapHome, HeapReader, WriterOptions};
use watchfire_wire::Actor;

use super::*;
use crate::effect::Trouble;
use crate::origins::change::Origins;
use crate::origins::combine::{Combine, CombinedChecks};

const OTHER: NodeId = NodeId(2);

struct Bed {
    home: HeapHome,
    publisher: Publisher<HeapHome>,
    origins: Option<Origins>,
}

fn add(checks: &mut BTreeMap<CheckId, Arc<CheckSpec>>, port: u16) -> CheckId {
    let spec = CheckDraft::tcp(([127, 0, 0, 1], port).into())
        .build()
        .unwrap();
    let id = spec.id();
    checks.insert(id, Arc::new(spec));
    id
}

fn open(home: &HeapHome) -> Publisher<HeapHome> {
    let actor = Actor {
        node: NodeId::of_name("me"),
        epoch: 1,
        boot: 1,
    };
    let options = WriterOptions::new(actor, "me");
    Publisher::new(Writer::open_in(home.clone(), &options, 1).unwrap(), "me")
}

impl Bed {
    fn new() -> Self {
        let home = HeapHome::new();
        let publisher = open(&home);
        Self {
            home,
            publisher,
            origins: None,
        }
    }

    /// The agent dies and comes back with an empty memory.
    fn restart(&mut self) {
        self.publisher = open(&self.home);
        self.origins = None;
    }

    fn configure(&mut self, of: &[(&str, u16)]) {
        let mut origins = Origins::default();
        for &(name, port) in of {
            origins
                .names
                .insert(name.into(), add(&mut origins.checks, port).into());
        }
        self.take(origins);
    }

    /// One origin with a check of each of these ports.
    fn configure_joint(&mut self, name: &str, combine: Combine, ports: &[u16]) {
        let mut origins = Origins::default();
        let checks = ports.iter().map(|port| add(&mut origins.checks, *port));
        let several = CombinedChecks {
            combine,
            checks: checks.collect(),
            called: ports.iter().map(|port| port.to_string().into()).collect(),
        };
        let checks = OriginChecks::Several(Arc::new(several));
        origins.names.insert(name.into(), checks);
        self.take(origins);
    }

    fn take(&mut self, origins: Origins) {
        let change = OriginChange::between(self.origins.as_ref(), &origins);
        self.publisher.configure(&change, 3);
        self.origins = Some(origins);
    }

    fn publish(&mut self, name: &str, verdict: Verdict) {
        self.publish_one(name, 0, verdict, 5);
    }

    fn publish_one(&mut self, name: &str, place: usize, verdict: Verdict, since_ms: u64) {
        self.publish_for(name, place, verdict, since_ms, Reason::Passed);
    }

    fn publish_for(
        &mut self,
        name: &str,
        place: usize,
        verdict: Verdict,
        since_ms: u64,
        reason: Reason,
    ) {
        let id = self.publisher.catalogue().checks_of(name).unwrap().ids()[place];
        let what = Published {
            verdict,
            reason: reason.cause(),
            since_ms,
            latency_us: 6,
            owner: OTHER,
            frozen: false,
        };
        self.publisher.publish(id, Some(what), 4);
    }

    fn shown(&self, name: &str) -> Option<(TableVerdict, bool)> {
        let mut reader = HeapReader::open(&self.home).unwrap();
        let entry = reader.get(name.as_bytes(), 1).entry()?;
        Some((entry.verdict, entry.flags.contains(Flags::CARRIED)))
    }
}

#[test]
fn a_verdict_reaches_every_name_of_its_check() {
    let mut bed = Bed::new();
    bed.configure(&[("a", 80), ("b", 80), ("c", 81)]);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Unknown, false)));
    bed.publish("a", Verdict::Up);
    assert_eq!(bed.shown("b"), Some((TableVerdict::Up, false)));
    assert_eq!(bed.shown("c"), Some((TableVerdict::Unknown, false)));
    let tally = bed.publisher.tally();
    assert_eq!((tally.up, tally.unknown), (2, 1));
    bed.configure(&[("a", 80)]);
    assert_eq!(bed.shown("b"), None);
}

#[test]
fn a_changed_definition_carries_the_verdict_until_there_is_another() {
    let mut bed = Bed::new();
    bed.configure(&[("a", 80)]);
    bed.publish("a", Verdict::Down);
    bed.configure(&[("a", 81)]);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Down, true)));
    bed.publish("a", Verdict::Up);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Up, false)));
}

#[test]
fn a_restart_keeps_verdicts_and_forgets_what_is_not_configured() {
    let mut bed = Bed::new();
    bed.configure(&[("a", 80), ("b", 81)]);
    bed.publish("a", Verdict::Down);
    bed.publish("b", Verdict::Down);
    bed.restart();
    bed.configure(&[("a", 80), ("c", 82)]);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Down, true)));
    bed.publish("a", Verdict::Unknown);
    assert_eq!(
        bed.shown("a"),
        Some((TableVerdict::Down, true)),
        "measured but not decided"
    );
    bed.publish("a", Verdict::Down);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Down, false)));
    assert_eq!(bed.shown("b"), None);
    assert_eq!(bed.shown("c"), Some((TableVerdict::Unknown, false)));
}

#[test]
fn what_was_degraded_stays_so_over_a_restart() {
    let mut bed = Bed::new();
    bed.configure(&[("a", 80)]);
    bed.publish_for("a", 0, Verdict::Up, 5, Reason::Degraded);
    bed.restart();
    bed.configure(&[("a", 80)]);
    let mut reader = HeapReader::open(&bed.home).unwrap();
    let flags = reader.get(b"a", 1).entry().unwrap().flags;
    assert_eq!(flags, Flags::DEGRADED | Flags::CARRIED);
}

#[test]
fn several_checks_make_one_verdict_and_each_change_of_it_is_told_once() {
    use Verdict::{Down, Up};
    let mut bed = Bed::new();
    bed.configure(&[("a", 80)]);
    bed.publish("a", Up);
    // What it was before it had several stays until all have a verdict.
    bed.configure_joint("a", Combine::All, &[80, 81, 82]);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Up, true)));
    bed.publish_one("a", 1, Up, 7);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Up, true)));
    bed.publish_one("a", 2, Up, 6);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Up, false)));
    assert_eq!(bed.publisher.take_turned().count(), 0, "it was Up");
    let since = |bed: &Bed| {
        let mut reader = HeapReader::open(&bed.home).unwrap();
        reader.get(b"a", 1).entry().unwrap().since_ms
    };
    assert_eq!(since(&bed), 7, "since the last of them was");
    bed.publish_one("a", 0, Down, 9);
    bed.publish_one("a", 1, Down, 8);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Down, false)));
    let turned: Vec<_> = bed.publisher.take_turned().collect();
    assert_eq!((turned.len(), turned[0].from), (1, Up));
    assert_eq!((turned[0].what.verdict, turned[0].what.since_ms), (Down, 9));
    assert_eq!(bed.publisher.tally().down, 1);
    // Another way to count is another definition of the origin, and of no check.
    bed.configure_joint("a", Combine::Any, &[80, 81, 82]);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Up, false)));
    assert_eq!(bed.publisher.take_turned().count(), 1);
    assert_eq!(bed.publisher.tally().up, 1);
    bed.restart();
    bed.configure_joint("a", Combine::Any, &[80, 81, 82]);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Up, true)));
    bed.configure(&[]);
    assert_eq!(bed.shown("a"), None);
    assert_eq!(bed.publisher.tally(), Tally::default());
}

#[test]
fn a_refused_check_among_several_is_neither_for_nor_against() {
    let mut bed = Bed::new();
    bed.configure_joint("a", Combine::All, &[80, 81]);
    let allowed = bed.origins.clone().unwrap();
    let mut refused = allowed.clone();
    let refusal = Refusal {
        reason: Unmeasured::Denied,
        because: "no".into(),
    };
    refused
        .refused
        .insert(allowed.names["a"].ids()[1], refusal.clone());
    bed.take(refused.clone());
    assert_eq!(bed.shown("a"), Some((TableVerdict::Unknown, false)));
    bed.publish_one("a", 0, Verdict::Up, 5);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Up, false)));
    // With both refused nobody knows.
    refused.refused.insert(allowed.names["a"].ids()[0], refusal);
    bed.take(refused);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Unknown, false)));
}

#[test]
fn a_refused_check_says_so_and_nothing_else_does() {
    let mut bed = Bed::new();
    bed.configure(&[("a", 80), ("b", 81)]);
    bed.publish("a", Verdict::Up);
    let mut refused = bed.origins.clone().unwrap();
    let id = refused.names["a"].ids()[0];
    let refusal = Refusal {
        reason: Unmeasured::Denied,
        because: "no".into(),
    };
    refused.refused.insert(id, refusal);
    let reason = |bed: &Bed| {
        let mut reader = HeapReader::open(&bed.home).unwrap();
        let entry = reader.get(b"a", 1).entry().unwrap();
        (entry.verdict, entry.reason)
    };
    let allowed = bed.origins.clone();
    let change = OriginChange::between(allowed.as_ref(), &refused);
    bed.publisher.configure(&change, 5);
    let denied = (TableVerdict::Unknown, Unmeasured::Denied.cause());
    assert_eq!(reason(&bed), denied);
    bed.publish("a", Verdict::Up);
    assert_eq!(reason(&bed), denied, "what is refused has no verdict");
    assert_eq!(bed.publisher.catalogue().refused_check_count(), 1);
    let change = OriginChange::between(Some(&refused), allowed.as_ref().unwrap());
    bed.publisher.configure(&change, 6);
    let not_yet = (TableVerdict::Unknown, Unmeasured::NotYet.cause());
    assert_eq!(reason(&bed), not_yet);
    bed.publish("a", Verdict::Up);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Up, false)));
}

#[test]
fn until_outcomes_decide_proxies_are_told_the_initial_verdict() {
    let mut bed = Bed::new();
    let mut origins = Origins::default();
    for (name, port, initial) in [("a", 80, Verdict::Down), ("b", 81, Verdict::Up)] {
        let mut spec = CheckDraft::tcp(([127, 0, 0, 1], port).into());
        spec.rule = HealthRule::Window {
            window: 5,
            threshold: 3,
            initial,
        };
        let spec = spec.build().unwrap();
        origins.names.insert(name.into(), spec.id().into());
        origins.checks.insert(spec.id(), Arc::new(spec));
    }
    bed.take(origins);
    let initially = [("a", TableVerdict::Down), ("b", TableVerdict::Up)];
    for (name, verdict) in initially {
        assert_eq!(bed.shown(name), Some((verdict, false)));
        let id = bed.publisher.catalogue().checks_of(name).unwrap().ids()[0];
        assert!(
            bed.publisher.carries(id).is_none(),
            "it is no verdict from before"
        );
        // Measured, and not decided.
        bed.publish(name, Verdict::Unknown);
        assert_eq!(bed.shown(name), Some((verdict, false)));
    }
    let tally = bed.publisher.tally();
    assert_eq!((tally.up, tally.down, tally.unknown), (1, 1, 0));
    bed.publish("a", Verdict::Up);
    bed.publish("b", Verdict::Down);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Up, false)));
    assert_eq!(bed.shown("b"), Some((TableVerdict::Down, false)));
}

#[test]
fn operators_win_over_probes_and_a_freeze_keeps_what_there_was() {
    let mut bed = Bed::new();
    bed.configure(&[("a", 80), ("b", 81)]);
    bed.publisher.settle_decisions(3);
    for name in ["a", "b"] {
        bed.publish(name, Verdict::Up);
    }
    let by = Actor {
        node: OTHER,
        epoch: 1,
        boot: 1,
    };
    let decision = |op| {
        Some(Arc::new(Decision {
            id: DecisionId { counter: 1, by },
            op,
            at_ms: 9,
            until_ms: None,
            who: "someone".into(),
            why: "".into(),
        }))
    };
    let entry = |bed: &Bed, name: &str| {
        let mut reader = HeapReader::open(&bed.home).unwrap();
        let entry = reader.get(name.as_bytes(), 1).entry().unwrap();
        (entry.verdict, entry.flags)
    };
    let (none, forced, frozen) = (Flags::NONE, Flags::FORCED, Flags::FROZEN);
    let (a, late): (Arc<str>, Arc<str>) = ("a".into(), "late".into());
    bed.publisher.decide(&a, decision(Op::Drain), 9);
    assert_eq!(entry(&bed, "a"), (TableVerdict::Draining, forced));
    let tally = bed.publisher.tally();
    assert_eq!((tally.up, tally.draining, tally.down), (1, 1, 0));
    bed.publish("a", Verdict::Down);
    assert_eq!(entry(&bed, "a"), (TableVerdict::Draining, forced));
    // A name that is not configured yet is kept for when it is.
    bed.publisher.decide(&late, decision(Op::Down), 9);
    bed.configure(&[("a", 80), ("b", 81), ("late", 82)]);
    assert_eq!(entry(&bed, "late"), (TableVerdict::Down, forced));

    bed.publisher.decide(&POP.into(), decision(Op::Freeze), 9);
    bed.publish("b", Verdict::Down);
    assert_eq!(entry(&bed, "b"), (TableVerdict::Up, frozen));
    bed.publisher.decide(&a, decision(Op::Up), 9);
    assert_eq!(entry(&bed, "a"), (TableVerdict::Up, forced));
    bed.publisher.decide(&a, None, 9);
    assert_eq!(entry(&bed, "a"), (TableVerdict::Down, frozen));
    bed.publisher.decide(&POP.into(), None, 9);
    assert_eq!(entry(&bed, "a"), (TableVerdict::Down, none));
    assert_eq!(entry(&bed, "b"), (TableVerdict::Down, none));
    assert_eq!(bed.publisher.tally().down, 3);
    assert_eq!(bed.publisher.tally().forced, 1);
}

#[test]
fn what_an_earlier_life_was_told_stays_until_it_is_known() {
    let mut bed = Bed::new();
    bed.configure(&[("a", 80)]);
    bed.publisher.settle_decisions(3);
    bed.publish("a", Verdict::Up);
    let by = Actor {
        node: OTHER,
        epoch: 1,
        boot: 1,
    };
    let down = Arc::new(Decision {
        id: DecisionId { counter: 1, by },
        op: Op::Down,
        at_ms: 9,
        until_ms: Some(20),
        who: "someone".into(),
        why: "".into(),
    });
    bed.publisher.decide(&"a".into(), Some(down), 9);
    bed.restart();
    bed.configure(&[("a", 80)]);
    bed.publish("a", Verdict::Up);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Down, false)));
    bed.publisher.settle_decisions(30);
    assert_eq!(bed.shown("a"), Some((TableVerdict::Up, false)));
}

#[test]
fn what_the_table_refuses_is_counted_and_told() {
    let mut bed = Bed::new();
    let long = "x".repeat(10_000);
    bed.configure(&[(long.as_str(), 80)]);
    assert_eq!(bed.publisher.written.failed, 1);
    let told = bed.publisher.written.take_troubles().next();
    assert!(matches!(told, Some(Trouble::Write { .. })), "{told:?}");
}
