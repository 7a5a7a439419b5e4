//! Tests of the history with a real database.

use std::fs;
use std::os::unix::fs::FileExt as _;

use tempfile::TempDir;
use watchfire_api::{HistorySpan, SpanKind};
use watchfire_config::HistoryConfig;

use super::*;

const DAY_MS: u64 = 86_400_000;
const LIMITS: HistoryConfig = HistoryConfig {
    days: 30,
    max_bytes: 256 << 20,
};

/// The history of one run of an agent, without its threads.
struct Run {
    shared: Arc<Shared>,
    writer: StoreWriter,
}

impl Run {
    fn start(dir: &TempDir, started_ms: u64) -> Self {
        Self::with_limits(dir, started_ms, LIMITS)
    }

    fn with_limits(dir: &TempDir, started_ms: u64, limits: HistoryConfig) -> Self {
        let shared = Arc::new(Shared {
            store_path: dir.path().join("a.db"),
            history_path: dir.path().join("a.history"),
            ..Shared::default()
        });
        let writer = StoreWriter::open(Arc::clone(&shared), limits);
        shared.load_history(&dir.path().join("a.spans"), started_ms);
        Self { shared, writer }
    }

    fn begin(&self, kind: SpanKind, origin: &str, began_ms: u64) {
        let notes = Arc::new(Notes {
            kind,
            reason: "bad_status".into(),
            detail: Some("status 503".into()),
            decided_by: "edge-1".into(),
            is_local: kind == SpanKind::LocalDown,
        });
        self.shared
            .spans()
            .begin(&origin.into(), &notes, began_ms, None);
    }

    fn record(&self, kind: SpanKind, origin: &str, began_ms: u64) {
        self.begin(kind, origin, began_ms);
        self.shared.spans().end(kind, &origin.into(), began_ms + 5);
    }

    fn write_until(&mut self, now_ms: u64) {
        self.shared
            .spans()
            .coverage
            .periods
            .last_mut()
            .unwrap()
            .ended_ms = now_ms;
        self.writer.write().unwrap();
    }

    fn query(&self, name: &str) -> ServerHistory {
        let query = HistoryQuery {
            name: Some(name.to_owned()),
            ..HistoryQuery::default()
        };
        self.shared
            .take_snapshot(&query, 100 * DAY_MS)
            .collect(None, |_| true)
    }

    fn list_times(&self, name: &str) -> Vec<(u64, Option<u64>)> {
        let times = |it: &HistorySpan| (it.began_ms, it.ended_ms);
        self.query(name).spans.iter().map(times).collect()
    }
}

fn create_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap()
}

#[test]
fn only_a_shared_verdict_outlasts_a_restart() {
    let dir = create_dir();
    let mut run = Run::start(&dir, 1);
    for origin in ["same", "again", "recovered", "removed"] {
        run.begin(SpanKind::Down, origin, 10);
    }
    run.begin(SpanKind::LocalDown, "same", 11);
    run.write_until(20);
    drop(run);
    let mut run = Run::start(&dir, 50);
    run.begin(SpanKind::Down, "same", 10);
    run.begin(SpanKind::Down, "again", 40);
    run.shared
        .spans()
        .end(SpanKind::Down, &"recovered".into(), 30);
    run.shared
        .spans()
        .apply_change(SpanChange::Removed(vec!["removed".into()], 60));
    // The answers are the same before and after the write.
    for _ in 0..2 {
        assert_eq!(run.list_times("same"), [(10, None), (11, Some(20))]);
        assert_eq!(run.list_times("again"), [(10, Some(20)), (40, None)]);
        assert_eq!(run.list_times("re[c]*"), [(10, Some(30))]);
        assert_eq!(run.list_times("removed"), [(10, Some(20))]);
        run.write_until(70);
    }
    assert_eq!(run.shared.spans().list_from("").count(), 2);
}

#[test]
fn the_size_limit_drops_avoidances_first_and_never_an_open_outage() {
    let dir = create_dir();
    let mut run = Run::with_limits(
        &dir,
        1,
        HistoryConfig {
            max_bytes: 1 << 20,
            ..LIMITS
        },
    );
    run.begin(SpanKind::Down, "open", 2);
    run.record(SpanKind::Down, "shop", 10);
    for (kind, first_ms) in [(SpanKind::Avoided, 100), (SpanKind::Down, 100_000)] {
        for at_ms in first_ms..first_ms + 30_000 {
            run.record(kind, &format!("pool-{}/server", at_ms % 977), at_ms);
            if at_ms % 500 == 0 {
                run.write_until(at_ms);
            }
        }
        assert_eq!(
            run.list_times("shop").len(),
            usize::from(kind == SpanKind::Avoided)
        );
    }
    let history = run.query("pool-*");
    assert!(history.truncated && history.spans.len() > 5_000);
    assert!(
        history.periods[0]
            .began_ms
            .abs_diff(history.spans[0].began_ms)
            <= 5
    );
    assert_eq!(run.list_times("open"), [(2, None)]);
    assert!(fs::metadata(&run.shared.store_path).unwrap().len() <= 1 << 20);
}

#[test]
fn only_recorded_time_expires_an_outage() {
    let dir = create_dir();
    for (start_day, end_day, expected) in [(0, 20, 1), (80, 85, 1), (86, 99, 0)] {
        let mut run = Run::start(&dir, start_day * DAY_MS);
        if start_day == 0 {
            run.record(SpanKind::Down, "shop", 10);
            run.begin(SpanKind::Down, "open", 10);
        }
        run.write_until(end_day * DAY_MS);
        assert_eq!(
            (run.list_times("shop").len(), run.list_times("open").len()),
            (expected, 1)
        );
        assert!(!run.query("*").truncated);
    }
}

#[test]
fn a_step_of_the_clock_keeps_the_durations() {
    for delta_ms in [-7_200_000, 7_200_000] {
        let dir = create_dir();
        let mut run = Run::start(&dir, DAY_MS);
        run.record(SpanKind::Down, "ended", DAY_MS + 10);
        run.begin(SpanKind::Down, "open", DAY_MS + 20);
        run.write_until(DAY_MS + 30);
        let base_ms = DAY_MS.saturating_add_signed(delta_ms);
        let clocks = |wall_ms, boot_ms| Clocks { wall_ms, boot_ms };
        run.shared
            .spans()
            .advance(clocks(DAY_MS + 30, 30), clocks(base_ms + 40, 40));
        run.shared
            .spans()
            .end(SpanKind::Down, &"open".into(), base_ms + 50);
        run.write_until(base_ms + 60);
        let expected = [(10, 15), (20, 50)].map(|it| (base_ms + it.0, Some(base_ms + it.1)));
        assert_eq!(run.list_times("*"), expected);
        assert_eq!(
            Vec::from_iter(run.query("*").periods.iter().map(|it| it.began_ms)),
            [base_ms]
        );
    }
}

fn format_transition(origin: &str, to: &str, at_ms: u64) -> String {
    let record = serde_json::json!({
        "id": "", "at_ms": at_ms, "since_ms": at_ms, "origin": origin, "from": "up", "to": to,
        "reason": "bad_status", "owner": "edge-1", "latency_us": 0,
    });
    format!("{record}\n")
}

#[test]
fn damage_loses_only_the_outages_that_neither_file_has() {
    type Damage = fn(&fs::File, u64);
    let damages: [(Damage, usize); 3] = [
        (
            |file, length| {
                file.write_all_at(&[0; 4_096], length / 8_192 * 4_096)
                    .unwrap()
            },
            2_900,
        ),
        (|file, length| file.set_len(length / 2).unwrap(), 1_000),
        (|file, _| file.write_all_at(b"no database", 0).unwrap(), 100),
    ];
    for (damage, least) in damages {
        let dir = create_dir();
        let mut run = Run::start(&dir, 1);
        let mut transitions = String::new();
        for at_ms in 10..3_010 {
            let origin = format!(
                "{}/{at_ms:04}",
                if at_ms % 30 == 0 { "logged" } else { "other" }
            );
            run.record(SpanKind::Down, &origin, at_ms);
            if at_ms % 30 == 0 {
                transitions += &(format_transition(&origin, "down", at_ms)
                    + &format_transition(&origin, "up", at_ms + 5));
            }
        }
        run.write_until(4_000);
        fs::write(&run.shared.history_path, transitions).unwrap();
        let path = run.shared.store_path.clone();
        drop(run);
        store::Store::open(&path, 1 << 30)
            .unwrap()
            .truncate_log()
            .unwrap();
        let file = fs::File::options().write(true).open(&path).unwrap();
        damage(&file, file.metadata().unwrap().len());

        let mut run = Run::start(&dir, 5_000);
        run.record(SpanKind::Down, "new", 5_001);
        run.write_until(6_000);
        let history = run.query("*");
        assert!(
            history.truncated && history.spans.len() > least,
            "{}",
            history.spans.len()
        );
        assert_eq!(
            (
                run.list_times("logged/*").len(),
                run.list_times("new").len()
            ),
            (100, 1)
        );
        assert!(run.shared.damaged_path().exists());
    }
}

#[test]
fn a_store_that_cannot_be_opened_hides_no_new_outage_and_gets_it_later() {
    let dir = create_dir();
    let mut run = Run::start(&dir, 1);
    run.begin(SpanKind::Down, "old", 10);
    run.write_until(20);
    drop(run);
    let set_format = |format| {
        let connection = rusqlite::Connection::open(dir.path().join("a.db")).unwrap();
        connection
            .pragma_update(None, "user_version", format)
            .unwrap();
    };
    set_format(2);
    let mut run = Run::start(&dir, 50);
    run.record(SpanKind::Down, "new", 60);
    assert!(run.writer.write().is_err() && lock(&run.shared.problem).is_some());
    assert!(run.query("*").truncated && run.list_times("new") == [(60, Some(65))]);
    set_format(1);
    run.write_until(70);
    assert_eq!(run.list_times("*"), [(10, Some(20)), (60, Some(65))]);
    assert_eq!(run.query("*").periods.len(), 2);
}

#[test]
fn an_upgrade_after_a_rollback_merges_without_duplicates() {
    let period = |kind: &str, began_ms: u64, ended_ms: u64, verdicts_only: bool| {
        format!(
            "{{\"{kind}\":{{\"began_ms\":{began_ms},\"ended_ms\":{ended_ms},\"verdicts_only\":{verdicts_only}}}}}\n"
        )
    };
    let span = |origin: &str, began_ms: u64, duration: &str| {
        format!(
            "{{\"s\":[0,\"Outage\",\"down\",\"{origin}\",[{began_ms},{duration},null],[\"bad_status\",null,\"b\"],0]}}\n"
        )
    };
    let dir = create_dir();
    let path = dir.path().join("a.spans");
    let first = period("current", 1, 20, false) + &span("first", 10, "null");
    fs::write(&path, &first).unwrap();
    for started_ms in [30, 60] {
        let mut run = Run::start(&dir, started_ms);
        if started_ms == 30 {
            run.shared.spans().end(SpanKind::Down, &"first".into(), 35);
            run.record(SpanKind::Down, "second", 40);
        }
        run.write_until(started_ms + 20);
        assert_eq!(run.list_times("*"), [(10, Some(35)), (40, Some(45))]);
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), first);

    let periods = period("current", 90, 99, false)
        + &period("period", 1, 20, false)
        + &period("period", 35, 45, true);
    fs::write(
        &path,
        periods + &span("first", 10, "25") + &span("second", 40, "5") + &span("third", 91, "2"),
    )
    .unwrap();
    let mut run = Run::start(&dir, 100);
    run.write_until(110);
    assert_eq!(
        run.list_times("*"),
        [(10, Some(35)), (40, Some(45)), (91, Some(93))]
    );
    let history = run.query("second");
    assert_eq!(
        (history.spans[0].detail.as_deref(), history.truncated),
        (Some("status 503"), false)
    );
    assert_eq!(
        Vec::from_iter(history.periods.iter().map(|it| it.began_ms)),
        [1, 30, 60, 90, 100]
    );
}

#[test]
fn an_override_ends_with_its_expiry_or_with_the_next_one() {
    let dir = create_dir();
    let mut run = Run::start(&dir, 1);
    for (name, op, at_ms, until_ms) in [
        ("a", "auto", 20, None),
        ("a", "down", 10, Some(99)),
        ("a", "drain", 30, Some(40)),
        ("", "freeze", 50, Some(u64::MAX)),
        ("b", "up", 1, None),
    ] {
        run.shared.spans().push_override(OverrideRecord {
            names: vec![name.into()],
            op: op.into(),
            author: "ann".into(),
            reason: String::new(),
            at_ms,
            until_ms,
        });
    }
    for _ in 0..2 {
        let kinds = Vec::from_iter(run.query("a").spans.iter().map(|it| it.kind));
        assert_eq!(
            kinds,
            [SpanKind::ForcedDown, SpanKind::Drained, SpanKind::Frozen]
        );
        assert_eq!(
            run.list_times("a"),
            [(10, Some(20)), (30, Some(40)), (50, None)]
        );
        run.write_until(60);
    }
}
