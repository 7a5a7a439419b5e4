//! Tests the table entries that readers see after the publisher has applied the verdicts of checks.

use std::collections::BTreeMap;

use watchfire_core::overrides::Op;
use watchfire_probe_core::CheckDraft;
use watchfire_probe_core::check::{CheckSpec, HealthRule};
use watchfire_table::{Condition, Flags, HeapReader, HeapStorage, Server, WriterOptions};
use watchfire_wire::{Actor, Reason};

use super::*;
use crate::origins::change::Origins;
use crate::origins::combine::{Combine, CombinedChecks};
use crate::output::TableProblem;
use crate::publish::overrides::tests::override_with_op;
use crate::publish::verdict_counts::VerdictCounts;

const OTHER: NodeId = NodeId(2);

struct Fixture {
    home: HeapStorage,
    publisher: Publisher<HeapStorage>,
    origins: Option<Origins>,
}

fn add_tcp_check(checks: &mut BTreeMap<CheckId, Arc<CheckSpec>>, port: u16) -> CheckId {
    let spec = CheckDraft::tcp(([127, 0, 0, 1], port).into())
        .build()
        .unwrap();
    let id = spec.id();
    checks.insert(id, Arc::new(spec));
    id
}

fn open_publisher(home: &HeapStorage) -> Publisher<HeapStorage> {
    let actor = Actor {
        node: NodeId::from_name("me"),
        epoch: 1,
        boot: 1,
    };
    let options = WriterOptions::new(actor, "me");
    Publisher::new(Writer::open_in(home.clone(), &options, 1).unwrap(), "me")
}

impl Fixture {
    fn new() -> Self {
        let home = HeapStorage::new();
        let publisher = open_publisher(&home);
        Self {
            home,
            publisher,
            origins: None,
        }
    }

    /// Simulates an agent restart, which keeps the table and loses all other state.
    fn restart(&mut self) {
        self.publisher = open_publisher(&self.home);
        self.origins = None;
    }

    fn configure_tcp_origins(&mut self, names_and_ports: &[(&str, u16)]) {
        let mut origins = Origins::default();
        for &(name, port) in names_and_ports {
            origins
                .names
                .insert(name.into(), add_tcp_check(&mut origins.checks, port).into());
        }
        self.apply_origins(origins);
    }

    /// Configures the single origin `name`, with one TCP check for each of `ports`.
    fn configure_multi_check_origin(&mut self, name: &str, combine: Combine, ports: &[u16]) {
        let mut origins = Origins::default();
        let checks = ports
            .iter()
            .map(|port| add_tcp_check(&mut origins.checks, *port));
        let several = CombinedChecks {
            combine,
            checks: checks.collect(),
            check_names: ports.iter().map(|port| port.to_string().into()).collect(),
        };
        let checks = OriginChecks::Several(Arc::new(several));
        origins.names.insert(name.into(), checks);
        self.apply_origins(origins);
    }

    fn apply_origins(&mut self, origins: Origins) {
        let change = OriginChange::between(self.origins.as_ref(), &origins);
        self.publisher.apply_origin_change(&change, 3);
        self.origins = Some(origins);
    }

    fn publish_first_check(&mut self, name: &str, verdict: Verdict) {
        self.publish_check(name, 0, verdict, 5);
    }

    fn publish_check(&mut self, name: &str, index: usize, verdict: Verdict, since_ms: u64) {
        self.publish_check_with_reason(name, index, verdict, since_ms, Reason::Passed);
    }

    fn publish_check_with_reason(
        &mut self,
        name: &str,
        index: usize,
        verdict: Verdict,
        since_ms: u64,
        reason: Reason,
    ) {
        let id = self.publisher.catalogue.checks_of(name).unwrap().ids()[index];
        let published = Published {
            verdict,
            reason: reason.cause(),
            since_ms,
            latency_us: 6,
            owner: OTHER,
            frozen: false,
        };
        self.publisher.publish_verdict(id, Some(published), 4);
    }

    /// Starts or ends the local Down of the check with `index` in the origin `name`.
    fn set_local_down(&mut self, name: &str, index: usize, is_down: bool) {
        let id = self.publisher.catalogue.checks_of(name).unwrap().ids()[index];
        let down = Published {
            verdict: Verdict::Down,
            reason: Reason::ConnectTimeout.cause(),
            since_ms: 7,
            latency_us: 0,
            owner: self.publisher.me,
            frozen: false,
        };
        self.publisher
            .update_findings(id, 7, |findings| findings.verdict = is_down.then_some(down));
    }

    fn read_entry(&self, name: &str) -> Option<Entry> {
        let mut reader = HeapReader::open(&self.home).unwrap();
        reader.get(name.as_bytes(), 1).entry()
    }

    fn is_unverified(&self, name: &str) -> bool {
        let reader = HeapReader::open(&self.home).unwrap();
        let server = Server::new(b"", b"", name.as_bytes());
        reader.match_server(&server, 1).unwrap().is_unverified
    }

    /// Asserts that the table has `verdict` for `name`, without the carried flag.
    #[track_caller]
    fn assert_current(&self, name: &str, verdict: TableVerdict) {
        let entry = self.read_entry(name).unwrap();
        assert_eq!(entry.verdict, verdict);
        assert!(!entry.flags.contains(Flags::CARRIED));
    }

    /// Asserts that the table has `verdict` for `name`, with the carried flag.
    #[track_caller]
    fn assert_carried(&self, name: &str, verdict: TableVerdict) {
        let entry = self.read_entry(name).unwrap();
        assert_eq!(entry.verdict, verdict);
        assert!(entry.flags.contains(Flags::CARRIED));
    }
}

#[test]
fn a_verdict_reaches_every_name_of_its_check() {
    let mut fixture = Fixture::new();
    fixture.configure_tcp_origins(&[("a", 80), ("b", 80), ("c", 81)]);
    fixture.assert_current("a", TableVerdict::Unknown);
    fixture.publish_first_check("a", Verdict::Up);
    fixture.assert_current("b", TableVerdict::Up);
    fixture.assert_current("c", TableVerdict::Unknown);
    let counts = fixture.publisher.verdict_counts();
    assert_eq!((counts.up, counts.unknown), (2, 1));
    fixture.configure_tcp_origins(&[("a", 80)]);
    assert_eq!(fixture.read_entry("b"), None);
}

#[test]
fn a_changed_definition_carries_the_verdict_until_there_is_another() {
    let mut fixture = Fixture::new();
    fixture.configure_tcp_origins(&[("a", 80)]);
    fixture.publish_first_check("a", Verdict::Down);
    let mut draft = CheckDraft::tcp(([127, 0, 0, 1], 80).into());
    draft.interval *= 2;
    let spec = draft.build().unwrap();
    let mut origins = Origins::default();
    origins.names.insert("a".into(), spec.id().into());
    origins.checks.insert(spec.id(), Arc::new(spec));
    fixture.apply_origins(origins);
    fixture.assert_carried("a", TableVerdict::Down);
    assert!(!fixture.is_unverified("a"));
    fixture.publish_first_check("a", Verdict::Up);
    fixture.assert_current("a", TableVerdict::Up);
}

#[test]
fn a_verdict_is_carried_from_and_to_an_undecided_check() {
    let mut fixture = Fixture::new();
    // Gives the origins `a` and `b` one address, and checks with the given intervals.
    let configure = |fixture: &mut Fixture, intervals_s: [u64; 2]| {
        let mut origins = Origins::default();
        for (name, interval_s) in ["a", "b"].into_iter().zip(intervals_s) {
            let mut draft = CheckDraft::tcp(([127, 0, 0, 1], 80).into());
            draft.interval = std::time::Duration::from_secs(interval_s);
            let spec = draft.build().unwrap();
            origins.names.insert(name.into(), spec.id().into());
            origins.checks.insert(spec.id(), Arc::new(spec));
        }
        fixture.apply_origins(origins);
    };
    configure(&mut fixture, [10, 40]);
    fixture.publish_first_check("a", Verdict::Down);
    fixture.publish_first_check("b", Verdict::Unknown);
    for interval_s in [20, 30, 40] {
        configure(&mut fixture, [interval_s, 40]);
        fixture.assert_carried("a", TableVerdict::Down);
        fixture.publish_first_check("a", Verdict::Unknown);
    }
    fixture.publish_first_check("a", Verdict::Up);
    fixture.assert_current("a", TableVerdict::Up);
}

#[test]
fn a_late_probe_replaces_only_a_verdict_of_this_run() {
    let mut fixture = Fixture::new();
    let origins = [("down", 80), ("drained", 81), ("new", 82)];
    let outlasts = |fixture: &Fixture, name, reason: Unmeasured| {
        let id = fixture.publisher.catalogue.checks_of(name).unwrap().ids()[0];
        let published = Published {
            verdict: Verdict::Unknown,
            reason: reason.cause(),
            since_ms: 5,
            latency_us: 0,
            owner: OTHER,
            frozen: false,
        };
        fixture.publisher.outlasts_delay(id, published)
    };
    fixture.configure_tcp_origins(&origins);
    for name in ["down", "drained"] {
        fixture.publish_check_with_reason(name, 0, Verdict::Down, 5, Reason::ConnectTimeout);
    }
    let drain = Some(override_with_op(Op::Drain));
    (fixture.publisher).apply_override(&"drained".into(), drain, 9);
    assert!(!outlasts(&fixture, "down", Unmeasured::Late));

    fixture.restart();
    fixture.configure_tcp_origins(&origins);
    assert!(outlasts(&fixture, "down", Unmeasured::Late));
    assert!(outlasts(&fixture, "drained", Unmeasured::Late));
    assert!(!outlasts(&fixture, "new", Unmeasured::Late));
    assert!(!outlasts(&fixture, "down", Unmeasured::Nobody));
}

#[test]
fn a_new_address_inherits_no_verdict() {
    for restarts in [false, true] {
        let mut fixture = Fixture::new();
        fixture.configure_tcp_origins(&[("a", 80)]);
        fixture.publish_first_check("a", Verdict::Down);
        if restarts {
            fixture.restart();
        }
        fixture.configure_tcp_origins(&[("a", 81)]);
        fixture.assert_current("a", TableVerdict::Unknown);
        fixture.publish_first_check("a", Verdict::Up);
        assert!(!fixture.is_unverified("a"));
    }
}

#[test]
fn an_entry_is_current_while_the_checks_that_decide_it_are() {
    let mut fixture = Fixture::new();
    fixture.configure_multi_check_origin("a", Combine::All, &[80, 81]);
    fixture.publish_check("a", 0, Verdict::Up, 5);
    fixture.publish_check("a", 1, Verdict::Up, 5);
    let first = fixture.publisher.catalogue.checks_of("a").unwrap().ids()[0];
    fixture
        .publisher
        .update_findings(first, 6, |findings| findings.is_unverified = true);
    assert!(fixture.is_unverified("a"));
    fixture.publish_check("a", 1, Verdict::Down, 7);
    assert!(!fixture.is_unverified("a"), "the other check decides");
    fixture.publish_check("a", 1, Verdict::Up, 8);
    assert!(fixture.is_unverified("a"));
    fixture
        .publisher
        .update_findings(first, 9, |findings| findings.is_unverified = false);
    assert!(!fixture.is_unverified("a"));
}

#[test]
fn a_reload_reports_no_transition_from_a_local_down() {
    let mut fixture = Fixture::new();
    fixture.configure_multi_check_origin("a", Combine::All, &[80, 81]);
    fixture.publish_check("a", 0, Verdict::Up, 5);
    fixture.publish_check("a", 1, Verdict::Up, 5);
    fixture.set_local_down("a", 1, true);
    fixture.assert_current("a", TableVerdict::Down);
    fixture.publisher.transitions.drain(..).count();
    fixture.configure_tcp_origins(&[("a", 80)]);
    fixture.assert_current("a", TableVerdict::Up);
    assert_eq!(fixture.publisher.transitions.drain(..).count(), 0);
}

#[test]
fn a_local_down_applies_while_the_combined_verdict_waits_for_a_check() {
    let mut fixture = Fixture::new();
    fixture.configure_multi_check_origin("a", Combine::AtLeast(2), &[80, 81, 82]);
    for index in 0..3 {
        fixture.publish_check("a", index, Verdict::Up, 5);
    }
    fixture.publish_check("a", 2, Verdict::Unknown, 6);
    fixture.set_local_down("a", 0, true);
    fixture.assert_current("a", TableVerdict::Up);
    fixture.publish_check("a", 1, Verdict::Down, 8);
    fixture.assert_current("a", TableVerdict::Down);
    fixture.set_local_down("a", 0, false);
    fixture.assert_current("a", TableVerdict::Up);
}

#[test]
fn a_freeze_takes_precedence_over_the_brake() {
    let mut fixture = Fixture::new();
    let read_state = |fixture: &Fixture| {
        let state = HeapReader::open(&fixture.home).unwrap().view().pop_state();
        (state.condition, state.since_ms)
    };
    let freeze = override_with_op(Op::Freeze);
    fixture
        .publisher
        .writer
        .set_freeze(Some(Arc::clone(&freeze)));
    assert_eq!(read_state(&fixture), (Condition::Frozen, freeze.at_ms));
    fixture.publisher.writer.set_braked_since(Some(5));
    assert_eq!(read_state(&fixture), (Condition::Frozen, freeze.at_ms));
    fixture.publisher.writer.set_freeze(None);
    assert_eq!(read_state(&fixture), (Condition::Braked, 5));
    fixture.publisher.writer.set_braked_since(None);
    assert_eq!(read_state(&fixture), (Condition::Normal, 0));
}

#[test]
fn a_restart_keeps_verdicts_and_forgets_what_is_not_configured() {
    let mut fixture = Fixture::new();
    fixture.configure_tcp_origins(&[("a", 80), ("b", 81)]);
    fixture.publish_first_check("a", Verdict::Down);
    fixture.publish_first_check("b", Verdict::Down);
    fixture.restart();
    fixture.configure_tcp_origins(&[("a", 80), ("c", 82)]);
    fixture.assert_carried("a", TableVerdict::Down);
    // The check is measured but undecided.
    fixture.publish_first_check("a", Verdict::Unknown);
    fixture.assert_carried("a", TableVerdict::Down);
    fixture.publish_first_check("a", Verdict::Down);
    fixture.assert_current("a", TableVerdict::Down);
    assert_eq!(fixture.read_entry("b"), None);
    fixture.assert_current("c", TableVerdict::Unknown);
}

#[test]
fn the_degraded_flag_survives_a_restart() {
    let mut fixture = Fixture::new();
    fixture.configure_tcp_origins(&[("a", 80)]);
    fixture.publish_check_with_reason("a", 0, Verdict::Up, 5, Reason::Degraded);
    fixture.restart();
    fixture.configure_tcp_origins(&[("a", 80)]);
    let flags = fixture.read_entry("a").unwrap().flags;
    assert_eq!(flags, Flags::DEGRADED | Flags::CARRIED);
}

#[test]
fn each_change_of_a_combined_verdict_is_reported_once() {
    use Verdict::{Down, Up};
    let mut fixture = Fixture::new();
    fixture.configure_tcp_origins(&[("a", 80)]);
    fixture.publish_first_check("a", Up);
    // The verdict of the single check is carried until all new checks have a verdict.
    fixture.configure_multi_check_origin("a", Combine::All, &[80, 81, 82]);
    fixture.assert_carried("a", TableVerdict::Up);
    fixture.publish_check("a", 1, Up, 7);
    fixture.assert_carried("a", TableVerdict::Up);
    fixture.publish_check("a", 2, Up, 6);
    fixture.assert_current("a", TableVerdict::Up);
    assert_eq!(
        fixture.publisher.transitions.drain(..).count(),
        0,
        "it was already Up"
    );
    let since = |fixture: &Fixture| fixture.read_entry("a").unwrap().since_ms;
    assert_eq!(since(&fixture), 7, "the time when the last check became Up");
    fixture.publish_check("a", 0, Down, 9);
    fixture.publish_check("a", 1, Down, 8);
    fixture.assert_current("a", TableVerdict::Down);
    let transitions = std::mem::take(&mut fixture.publisher.transitions);
    assert_eq!((transitions.len(), transitions[0].from), (1, Up));
    assert_eq!(
        (
            transitions[0].verdict.verdict,
            transitions[0].verdict.since_ms
        ),
        (Down, 9)
    );
    assert_eq!(fixture.publisher.verdict_counts().down, 1);
    // A new combine rule changes the origin's definition, but none of its checks.
    fixture.configure_multi_check_origin("a", Combine::Any, &[80, 81, 82]);
    fixture.assert_current("a", TableVerdict::Up);
    assert_eq!(fixture.publisher.transitions.drain(..).count(), 1);
    assert_eq!(fixture.publisher.verdict_counts().up, 1);
    fixture.restart();
    fixture.configure_multi_check_origin("a", Combine::Any, &[80, 81, 82]);
    fixture.assert_carried("a", TableVerdict::Up);
    fixture.configure_tcp_origins(&[]);
    assert_eq!(fixture.read_entry("a"), None);
    assert_eq!(fixture.publisher.verdict_counts(), VerdictCounts::default());
}

#[test]
fn a_refused_check_among_several_is_neutral() {
    let mut fixture = Fixture::new();
    fixture.configure_multi_check_origin("a", Combine::All, &[80, 81]);
    let allowed = fixture.origins.clone().unwrap();
    let mut refused = allowed.clone();
    let refusal = Refusal {
        reason: Unmeasured::Denied,
        because: "no".into(),
    };
    refused
        .refused
        .insert(allowed.names["a"].ids()[1], refusal.clone());
    fixture.apply_origins(refused.clone());
    fixture.assert_current("a", TableVerdict::Unknown);
    fixture.publish_check("a", 0, Verdict::Up, 5);
    fixture.assert_current("a", TableVerdict::Up);
    // With both checks refused, the verdict is Unknown.
    refused.refused.insert(allowed.names["a"].ids()[0], refusal);
    fixture.apply_origins(refused);
    fixture.assert_current("a", TableVerdict::Unknown);
}

#[test]
fn a_denied_check_shows_the_refusal_and_ignores_verdicts() {
    let mut fixture = Fixture::new();
    fixture.configure_tcp_origins(&[("a", 80), ("b", 81)]);
    fixture.publish_first_check("a", Verdict::Up);
    let mut refused = fixture.origins.clone().unwrap();
    let id = refused.names["a"].ids()[0];
    let refusal = Refusal {
        reason: Unmeasured::Denied,
        because: "no".into(),
    };
    refused.refused.insert(id, refusal);
    let reason = |fixture: &Fixture| {
        let entry = fixture.read_entry("a").unwrap();
        (entry.verdict, entry.reason)
    };
    let allowed = fixture.origins.clone();
    let change = OriginChange::between(allowed.as_ref(), &refused);
    fixture.publisher.apply_origin_change(&change, 5);
    let denied = (TableVerdict::Unknown, Unmeasured::Denied.cause());
    assert_eq!(reason(&fixture), denied);
    fixture.publish_first_check("a", Verdict::Up);
    assert_eq!(reason(&fixture), denied, "a denied check ignores verdicts");
    assert_eq!(fixture.publisher.catalogue.refused_check_count(), 1);
    let change = OriginChange::between(Some(&refused), allowed.as_ref().unwrap());
    fixture.publisher.apply_origin_change(&change, 6);
    let not_yet = (TableVerdict::Unknown, Unmeasured::NotYet.cause());
    assert_eq!(reason(&fixture), not_yet);
    fixture.publish_first_check("a", Verdict::Up);
    fixture.assert_current("a", TableVerdict::Up);
}

#[test]
fn the_table_shows_the_initial_verdict_until_probes_decide() {
    let mut fixture = Fixture::new();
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
    fixture.apply_origins(origins);
    let initially = [("a", TableVerdict::Down), ("b", TableVerdict::Up)];
    for (name, verdict) in initially {
        fixture.assert_current(name, verdict);
        let id = fixture.publisher.catalogue.checks_of(name).unwrap().ids()[0];
        assert!(
            fixture.publisher.oldest_carried_verdict(id).is_none(),
            "an initial verdict is not carried"
        );
        // The check is measured but undecided.
        fixture.publish_first_check(name, Verdict::Unknown);
        fixture.assert_current(name, verdict);
    }
    let counts = fixture.publisher.verdict_counts();
    assert_eq!((counts.up, counts.down, counts.unknown), (1, 1, 0));
    fixture.publish_first_check("a", Verdict::Up);
    fixture.publish_first_check("b", Verdict::Down);
    fixture.assert_current("a", TableVerdict::Up);
    fixture.assert_current("b", TableVerdict::Down);
}

#[test]
fn overrides_win_over_probes_and_a_freeze_keeps_verdicts() {
    let mut fixture = Fixture::new();
    fixture.configure_tcp_origins(&[("a", 80), ("b", 81)]);
    fixture.publisher.mark_overrides_loaded(3);
    for name in ["a", "b"] {
        fixture.publish_first_check(name, Verdict::Up);
    }
    let record = |op| Some(override_with_op(op));
    let entry = |fixture: &Fixture, name: &str| {
        let entry = fixture.read_entry(name).unwrap();
        (entry.verdict, entry.flags)
    };
    let (none, forced, frozen) = (Flags::NONE, Flags::FORCED, Flags::FROZEN);
    let (a, late): (Arc<str>, Arc<str>) = ("a".into(), "late".into());
    fixture.publisher.apply_override(&a, record(Op::Drain), 9);
    assert_eq!(entry(&fixture, "a"), (TableVerdict::Draining, forced));
    let counts = fixture.publisher.verdict_counts();
    assert_eq!((counts.up, counts.draining, counts.down), (1, 1, 0));
    fixture.publish_first_check("a", Verdict::Down);
    assert_eq!(entry(&fixture, "a"), (TableVerdict::Draining, forced));
    // An override of an unconfigured origin applies once the origin is added.
    fixture.publisher.apply_override(&late, record(Op::Down), 9);
    fixture.configure_tcp_origins(&[("a", 80), ("b", 81), ("late", 82)]);
    assert_eq!(entry(&fixture, "late"), (TableVerdict::Down, forced));

    fixture
        .publisher
        .apply_override(&POP.into(), record(Op::Freeze), 9);
    fixture.publish_first_check("b", Verdict::Down);
    assert_eq!(entry(&fixture, "b"), (TableVerdict::Up, frozen));
    fixture.publisher.apply_override(&a, record(Op::Up), 9);
    assert_eq!(entry(&fixture, "a"), (TableVerdict::Up, forced));
    let counts = fixture.publisher.verdict_counts();
    assert_eq!((counts.up, counts.down), (2, 1));
    assert_eq!((counts.forced, counts.forced_over_down), (2, 1));
    fixture.publisher.apply_override(&a, None, 9);
    assert_eq!(entry(&fixture, "a"), (TableVerdict::Down, frozen));
    fixture.publisher.apply_override(&POP.into(), None, 9);
    assert_eq!(entry(&fixture, "a"), (TableVerdict::Down, none));
    assert_eq!(entry(&fixture, "b"), (TableVerdict::Down, none));
    assert_eq!(fixture.publisher.verdict_counts().down, 3);
    assert_eq!(fixture.publisher.verdict_counts().forced, 1);
}

#[test]
fn an_override_from_before_a_restart_stays_until_overrides_are_loaded() {
    let mut fixture = Fixture::new();
    fixture.configure_tcp_origins(&[("a", 80)]);
    fixture.publisher.mark_overrides_loaded(3);
    fixture.publish_first_check("a", Verdict::Up);
    let mut down = override_with_op(Op::Down);
    Arc::make_mut(&mut down).until_ms = Some(20);
    fixture.publisher.apply_override(&"a".into(), Some(down), 9);
    fixture.restart();
    fixture.configure_tcp_origins(&[("a", 80)]);
    fixture.publish_first_check("a", Verdict::Up);
    fixture.assert_current("a", TableVerdict::Down);
    fixture.publisher.mark_overrides_loaded(30);
    fixture.assert_current("a", TableVerdict::Up);
}

#[test]
fn a_failed_table_write_is_counted_and_reported() {
    let mut fixture = Fixture::new();
    let long = "x".repeat(10_000);
    fixture.configure_tcp_origins(&[(long.as_str(), 80)]);
    assert_eq!(fixture.publisher.writer.failed, 1);
    let problem = fixture.publisher.writer.problems.drain(..).next();
    std::assert_matches!(problem, Some(TableProblem::Write { .. }));
}

#[test]
fn the_recorded_port_does_not_depend_on_when_a_pool_is_followed() {
    let mut fixture = Fixture::new();
    fixture.configure_tcp_origins(&[("shop/a", 9090), ("other/a", 9091)]);
    let applies_at_another_port = |fixture: &Fixture| {
        [&b"shop"[..], b"other"].map(|pool| {
            let server = Server::new(pool, b"a", b"127.0.0.1:8080");
            let reader = HeapReader::open(&fixture.home).unwrap();
            reader.match_server(&server, 1).unwrap().address == watchfire_table::AddressMatch::Same
        })
    };
    for is_followed in [true, false] {
        let mut origins = fixture.origins.clone().unwrap();
        let pools = is_followed.then(|| "shop".to_owned());
        origins.followed_pools = Arc::new(pools.into_iter().collect());
        fixture.apply_origins(origins.clone());
        assert_eq!(applies_at_another_port(&fixture), [is_followed, false]);
        fixture.restart();
        fixture.apply_origins(origins);
        assert_eq!(applies_at_another_port(&fixture), [is_followed, false]);
    }
}

#[test]
fn a_server_without_an_origin_has_an_entry_while_it_has_an_override() {
    let mut fixture = Fixture::new();
    let name: Arc<str> = "a".into();
    let drain = || Some(override_with_op(Op::Drain));
    let verdict = |fixture: &Fixture| fixture.read_entry("a").map(|entry| entry.verdict);
    fixture.configure_tcp_origins(&[("a", 80), ("b", 81)]);
    fixture.publisher.mark_overrides_loaded(3);
    fixture.publisher.apply_override(&name, drain(), 9);

    // The next release leaves both checks to the proxy.
    fixture.restart();
    let unprobed = BTreeSet::from([Arc::clone(&name), "b".into()]);
    fixture.publisher.set_unprobed(unprobed.clone(), 10);
    fixture.configure_tcp_origins(&[]);
    assert_eq!(verdict(&fixture), Some(TableVerdict::Draining));
    assert_eq!(fixture.read_entry("b"), None);
    fixture.publisher.apply_override(&name, drain(), 11);
    fixture.publisher.mark_overrides_loaded(12);
    assert_eq!(verdict(&fixture), Some(TableVerdict::Draining));

    fixture.publisher.apply_override(&name, None, 13);
    assert_eq!(verdict(&fixture), None);
    fixture.publisher.apply_override(&name, drain(), 14);
    assert_eq!(verdict(&fixture), Some(TableVerdict::Draining));
    fixture.publisher.set_unprobed(BTreeSet::new(), 15);
    assert_eq!(verdict(&fixture), None);

    // The override has expired while the agent was stopped.
    fixture.publisher.set_unprobed(unprobed.clone(), 16);
    assert_eq!(verdict(&fixture), Some(TableVerdict::Draining));
    fixture.restart();
    fixture.publisher.set_unprobed(unprobed, 17);
    fixture.configure_tcp_origins(&[]);
    fixture.publisher.mark_overrides_loaded(18);
    assert_eq!(verdict(&fixture), None);
}
