use serde_json::{Value, json};

use super::*;

const NOW_MS: u64 = 1_000_000;

/// Returns a span between two times in seconds. An end of 0 leaves it open.
fn span(origin: &str, kind: &str, began_s: u64, ended_s: u64) -> Value {
    json!({
        "origin": origin, "kind": kind, "reason": "bad_status", "local": kind == "local_down",
        "began_ms": began_s * 1_000, "ended_ms": (ended_s > 0).then_some(ended_s * 1_000),
    })
}

fn history(node: &str, periods_s: &[(u64, u64)], spans: &[Value]) -> ServerHistory {
    let period = |it: &(u64, u64)| json!({"began_ms": it.0 * 1_000, "ended_ms": it.1 * 1_000});
    let periods = Vec::from_iter(periods_s.iter().map(period));
    serde_json::from_value(json!({"node": node, "periods": periods, "spans": spans})).unwrap()
}

/// Builds a report in which the spans of the last of `histories` are the stored ones.
fn report_page(histories: &[ServerHistory], pools: &Pools, page: (usize, usize)) -> OutageReport {
    let mut histories = histories.to_vec();
    let mut stored = std::mem::take(&mut histories.last_mut().unwrap().spans);
    stored.sort_by(|a, b| a.origin.cmp(&b.origin));
    let sources = Sources::new(&histories, |only, visit| {
        let rest = stored[stored.partition_point(|it| Some(&*it.origin) < only)..].iter();
        rest.take_while(|it| only.is_none_or(|name| name == it.origin))
            .cloned()
            .for_each(visit);
    });
    build_report(&sources, pools, &HistoryQuery::default(), page, NOW_MS)
}

fn report(histories: &[ServerHistory], limit: usize) -> OutageReport {
    let pools = Pools::new(&["p/a", "p/b", "p/b/192.0.2.1:80", "x"], |_| true);
    report_page(histories, &pools, (0, limit))
}

fn report_one(spans: &[Value]) -> OutageReport {
    report(&[history("a", &[(0, 1_000)], spans)], 100)
}

fn list(report: &OutageReport) -> Vec<(&str, u64, u64)> {
    let outages = report.outages.iter();
    Vec::from_iter(outages.map(|it| (&*it.kind, it.start_ms / 1_000, it.duration_ms / 1_000)))
}

#[test]
fn an_avoidance_and_its_down_are_one_outage_with_the_detail_of_the_owner() {
    let mut owners = span("x", "down", 130, 200);
    (owners["detail"], owners["first_failure_ms"]) = ("status 503".into(), 99_700.into());
    let own = [span("x", "avoided", 100, 130), span("x", "down", 130, 200)];
    let theirs = [owners, span("x", "local_down", 129, 131)];
    let all = [(0, 1_000)];
    let report = report(&[history("a", &all, &own), history("b", &all, &theirs)], 9);
    assert_eq!(list(&report), [("down", 100, 100)]);
    let outage = &report.outages[0];
    assert_eq!(outage.detail.as_deref(), Some("status 503"));
    assert_eq!((outage.detection_ms, outage.all_servers), (Some(300), true));
    assert!((report.origins[0].availability - 0.9).abs() < 1e-9);
}

#[test]
fn a_long_local_down_is_no_part_of_a_short_shared_one() {
    let report = report_one(&[span("x", "local_down", 100, 0), span("x", "down", 300, 310)]);
    assert_eq!(list(&report), [("local_down", 100, 900), ("down", 300, 10)]);
    assert_eq!(report.outages[0].servers, ["a"]);
    assert_eq!(report.outages[0].end_ms, None);
    assert_eq!(report.origins[0].downtime_ms, 900_000);
}

#[test]
fn a_drain_is_listed_but_neither_it_nor_a_down_during_it_is_downtime() {
    let mut spans = vec![span("x", "drained", 100, 200), span("x", "down", 120, 150)];
    let report = report_one(&spans);
    assert_eq!(list(&report), [("drained", 100, 100), ("down", 120, 30)]);
    assert!(report.origins.is_empty());
    spans.push(span("x", "down", 190, 230));
    let summary = &report_one(&spans).origins[0];
    assert_eq!((summary.outages, summary.downtime_ms), (1, 30_000));
}

#[test]
fn a_pool_has_downtime_while_none_of_its_origins_is_used() {
    let report = report_one(&[
        span("p/a", "down", 100, 200),
        span("p/b/192.0.2.1:80", "down", 100, 120),
        span("p/b", "avoided", 130, 140),
        span("p/b", "down", 150, 160),
        span("p/b", "drained", 195, 400),
        span("p/a", "drained", 300, 400),
    ]);
    let pool = &report.pools[0];
    assert_eq!((pool.origins, pool.outages), (2, 3));
    assert_eq!((pool.downtime_ms, pool.degraded_ms), (15_000, 100_000));

    let histories = [history("a", &[(0, 9)], &[span("p/a", "down", 1, 2)])];
    let partial = Pools::new(&["p/a", "p/b"], |name| name == "p/a");
    let report = report_page(&histories, &partial, (0, 9));
    assert!(report.pools.is_empty());
}

#[test]
fn the_summary_covers_only_the_recorded_period() {
    let spans = [
        span("x", "down", 150, 950),
        span("y", "local_down", 180, 200),
    ];
    let report = report(&[history("a", &[(100, 200), (900, 1_000)], &spans)], 9);
    assert_eq!((report.since_ms, report.recorded.len()), (100_000, 2));
    assert!((report.origins[0].availability - 0.5).abs() < 1e-9);
    assert!(!report.outages[0].end_unrecorded && report.outages[1].end_unrecorded);
}

#[test]
fn a_lost_data_centre_is_one_group_and_displaces_no_older_outage() {
    let mut spans = vec![span("old", "down", 10, 20), span("x", "drained", 501, 502)];
    spans.extend((0..5).map(|n| span("flaps", "down", 100 + 2 * n, 101 + 2 * n)));
    spans.extend((0..50_000).map(|n| span(&format!("dc-{n}"), "down", 500 + n % 9, 600)));
    let report = report(&[history("a", &[(0, 1_000)], &spans)], 20);
    assert_eq!(report.groups.len(), 1);
    assert_eq!(report.groups[0].outages, 50_000);
    let alone = report.outages.iter().filter(|it| it.group.is_none());
    assert_eq!((alone.count(), report.outages_omitted), (7, 49_987));
    assert_eq!((report.origins.len(), report.origins_omitted), (20, 49_982));
}

#[test]
fn the_member_with_the_longest_record_fills_the_gaps() {
    let own = history("a", &[(0, 100), (500, 1_000)], &[]);
    let members = [
        history("b", &[(400, 1_000)], &[]),
        history("c", &[(0, 1_000)], &[]),
    ];
    let select = |own| select_gap_filler(own, &members, &HistoryQuery::default(), NOW_MS);
    assert_eq!(select(&own), Some(("c", vec![(100_000, 500_000)])));
    assert_eq!(select(&members[1]), None);
}

#[test]
fn the_pages_have_each_outage_of_all_members_once() {
    let list = |step: usize| {
        Vec::from_iter(
            (0..60)
                .step_by(step)
                .map(|n| span(&format!("o{}", n % 30), "down", 100 + n, 101 + n)),
        )
    };
    let histories = [
        history("a", &[(0, 1_000)], &list(1)),
        history("b", &[(0, 1_000)], &list(4)),
    ];
    let pages = (0..70)
        .step_by(7)
        .map(|offset| report_page(&histories, &Pools::default(), (offset, 7)));
    let mut starts = Vec::from_iter(
        pages
            .flat_map(|page| page.outages)
            .map(|it| it.start_ms / 1_000),
    );
    starts.sort_unstable();
    assert_eq!(starts, Vec::from_iter(100..160));
}

#[test]
fn a_combined_entry_repeats_no_outage_of_its_addresses() {
    let report = report_one(&[
        span("p/b/192.0.2.1:80", "down", 100, 200),
        span("p/b", "down", 101, 200),
        span("p/b", "down", 300, 400),
    ]);
    assert_eq!(list(&report), [("down", 100, 100), ("down", 300, 100)]);
    assert_eq!((report.outages_omitted, report.pools[0].outages), (0, 2));
}
