//! Tests of the spans, their limits and their file.

use watchfire_api::{HistorySpan, SpanKind};

use super::spans::Class;
use super::timeline::start_period;
use super::*;
use crate::limits::SPAN_FILE_BYTES;

fn notes(kind: SpanKind) -> Arc<Notes> {
    Arc::new(Notes {
        kind,
        reason: "bad_status".into(),
        detail: Some("status 503".into()),
        decided_by: "edge-1".into(),
        is_local: kind == SpanKind::LocalDown,
    })
}

fn record(shared: &Shared, class: Class, kind: SpanKind, origin: &str, began_ms: u64) {
    let (mut log, origin) = (shared.spans(), Arc::from(origin));
    log.begin(class, &origin, &notes(kind), began_ms, Some(began_ms - 1));
    log.end(kind, &origin, began_ms + 5);
}

fn query(shared: &Shared, name: &str) -> ServerHistory {
    let query = HistoryQuery {
        name: Some(name.to_owned()),
        ..HistoryQuery::default()
    };
    shared.query_history(&query, 10_000_000)
}

fn list_times(history: &ServerHistory) -> Vec<(SpanKind, u64, Option<u64>)> {
    let times = |it: &HistorySpan| (it.kind, it.began_ms, it.ended_ms);
    history.spans.iter().map(times).collect()
}

#[test]
fn floods_evict_no_outage_and_the_file_stays_within_its_limit() {
    let (shared, dir) = (Shared::default(), tempfile::tempdir().unwrap());
    let mut file = SpanFile::new(dir.path().join("a.spans"));
    shared.spans().restart(start_period(1_799_000_000_000));
    record(&shared, Class::Outage, SpanKind::Down, "shop", 10);
    for n in 2..20_000 {
        let (name, at_ms) = (format!("new/{n}"), 1_799_000_000_000 + 10 * n);
        record(&shared, Class::New, SpanKind::Down, &name, at_ms);
        record(&shared, Class::Avoidance, SpanKind::Avoided, &name, at_ms);
        record(&shared, Class::Outage, SpanKind::Down, "flaps", at_ms);
        if n % 4_000 == 3_999 {
            file.flush(&shared);
            assert!(std::fs::metadata(&file.path).unwrap().len() <= SPAN_FILE_BYTES);
        }
    }
    let loaded = Shared::default();
    file.load(&mut loaded.spans());
    for shared in [&shared, &loaded] {
        assert_eq!(
            list_times(&query(shared, "shop")),
            [(SpanKind::Down, 10, Some(15))]
        );
        assert!(query(shared, "flaps").truncated);
        assert!(shared.spans().allocated_bytes() < 5_000_000);
    }
    assert_eq!(query(&loaded, "shop"), query(&shared, "shop"));
}

#[test]
fn time_whose_outages_were_evicted_is_not_recorded() {
    let shared = Shared::default();
    shared.spans().restart(start_period(1));
    for n in 1..25_000 {
        record(
            &shared,
            Class::Outage,
            SpanKind::Down,
            &format!("o{n}"),
            10 * n,
        );
    }
    let history = query(&shared, "*");
    assert!(history.truncated && history.spans.len() > 14_000);
    assert_eq!(history.periods[0].began_ms, history.spans[0].began_ms - 5);
}

#[test]
fn only_a_shared_verdict_outlasts_a_restart() {
    let shared = Shared::default();
    let [same, again, recovered, removed] =
        ["same", "again", "recovered", "removed"].map(Arc::from);
    let (mut log, down) = (shared.spans(), notes(SpanKind::Down));
    log.restart(start_period(1));
    for origin in [&same, &again, &recovered, &removed] {
        log.begin(Class::Outage, origin, &down, 10, None);
    }
    log.begin(Class::Outage, &same, &notes(SpanKind::LocalDown), 11, None);
    log.periods[0].ended_ms = 20;
    log.restart(start_period(50));
    log.begin(Class::Outage, &same, &down, 10, None);
    log.begin(Class::Outage, &again, &down, 40, None);
    log.end(SpanKind::Down, &recovered, 30);
    log.apply_change(SpanChange::Removed(vec![removed], 60));
    drop(log);
    let times = |name| list_times(&query(&shared, name));
    assert_eq!(
        times("same"),
        [
            (SpanKind::Down, 10, None),
            (SpanKind::LocalDown, 11, Some(20))
        ]
    );
    assert_eq!(
        times("again"),
        [(SpanKind::Down, 10, Some(20)), (SpanKind::Down, 40, None)]
    );
    assert_eq!(times("recovered"), [(SpanKind::Down, 10, Some(30))]);
    assert_eq!(times("removed"), [(SpanKind::Down, 10, Some(20))]);
}

#[test]
fn an_override_ends_with_its_expiry_or_with_the_next_one() {
    let shared = Shared::default();
    for (name, op, at_ms, until_ms) in [
        ("a", "auto", 20, None),
        ("a", "down", 10, Some(99)),
        ("a", "drain", 30, Some(40)),
        ("", "freeze", 50, Some(u64::MAX)),
        ("b", "up", 1, None),
    ] {
        let (names, operator, why) = (vec![name.into()], "ann".into(), String::new());
        let op = op.into();
        shared.decisions().push(OverrideRecord {
            names,
            op,
            author: operator,
            reason: why,
            at_ms,
            until_ms,
        });
    }
    let expected = [
        (SpanKind::ForcedDown, 10, Some(20)),
        (SpanKind::Drained, 30, Some(40)),
        (SpanKind::Frozen, 50, None),
    ];
    assert_eq!(list_times(&query(&shared, "a")), expected);
}
