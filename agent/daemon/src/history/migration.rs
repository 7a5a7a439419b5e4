//! Reads the history in the files of earlier releases: the spans in `NODE.spans`, which this release never changes,
//! and the transitions in `NODE.history`.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::Path;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;
use watchfire_api::{Record, RecordedPeriod, SpanKind};

use super::OverrideRecord;
use super::spans::{Changes, Key, Notes, Span, SpanLog};
use super::store_writer::append_suffix;
use crate::limits::HISTORY_STALL_MS;

/// A line of `NODE.spans`. A later line replaces an earlier one of the same span.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// The last period, which is the first line.
    Current(RecordedPeriod),
    Period(RecordedPeriod),
    /// The times before which outages, first verdicts and avoidances were evicted.
    Horizons([u64; 3]),
    Override(OverrideRecord),
    #[serde(rename = "s")]
    Span(StoredSpan),
}

#[derive(Deserialize)]
struct StoredSpan(
    /// An ID and a class, which only that release needs.
    IgnoredAny,
    IgnoredAny,
    SpanKind,
    String,
    /// The start, the duration, and the time from the first failure to the start.
    (u64, Option<u64>, Option<u64>),
    /// The reason, the detail and the deciding member.
    (String, Option<String>, String),
    /// 1 if the span is local, plus 2 if earlier ones of its origin were evicted.
    u8,
);

/// A line of `NODE.history`.
pub(super) enum Event {
    Transition(Record),
    Override(OverrideRecord),
}

/// Calls `visit` for the lines of the `history` file and of its rotated predecessor, oldest first. Skips lines that a
/// crash truncated or another version wrote.
pub(super) fn read_events(history: &Path, mut visit: impl FnMut(Event)) {
    for file in [&append_suffix(history, ".1"), history] {
        for line in fs::read(file).unwrap_or_default().split(|it| *it == b'\n') {
            if let Ok(record) = serde_json::from_slice(line) {
                visit(Event::Transition(record));
            } else if let Ok(decided) = serde_json::from_slice(line) {
                visit(Event::Override(decided));
            }
        }
    }
}

fn describe_down(record: Record) -> (Key, Span) {
    let notes = Notes {
        kind: SpanKind::Down,
        reason: record.reason,
        detail: record.detail,
        decided_by: record.owner,
        is_local: false,
    };
    let span = Span {
        notes: Arc::new(notes),
        ended_ms: None,
        first_failure_ms: None,
    };
    let key = (record.origin.into(), SpanKind::Down, record.since_ms);
    (key, span)
}

/// Returns the overrides in the `history` file, and the Downs whose start and end it has.
pub(super) fn restore(history: &Path) -> Changes {
    let (mut restored, mut open) = (Changes::default(), HashMap::new());
    read_events(history, |event| match event {
        Event::Override(decided) => restored.overrides.push(decided),
        Event::Transition(record) if record.to == "down" => {
            open.insert(record.origin.clone(), describe_down(record));
        }
        Event::Transition(record) => {
            if let Some((key, mut span)) = open.remove(&record.origin) {
                span.ended_ms = Some(record.since_ms.max(key.2));
                restored.spans.push((key, span));
            }
        }
    });
    restored
}

/// The content of `NODE.spans`.
#[derive(Default)]
pub(super) struct SpanFile {
    periods: Vec<RecordedPeriod>,
    spans: BTreeMap<Key, Span>,
    overrides: Vec<OverrideRecord>,
    /// The times before which outages are missing, and before which any span may be.
    horizon_ms: u64,
    incomplete_ms: u64,
    invalid_lines: usize,
}

impl SpanFile {
    pub(super) fn read(path: &Path) -> Option<Self> {
        let bytes = fs::read(path).ok().filter(|it| !it.is_empty())?;
        let (mut file, mut current) = (Self::default(), None);
        for line in bytes.split(|it| *it == b'\n').filter(|it| !it.is_empty()) {
            match serde_json::from_slice(line) {
                Ok(Line::Current(period)) => current = Some(period),
                Ok(Line::Period(period)) => file.periods.push(period),
                Ok(Line::Horizons(horizons_ms)) => {
                    file.horizon_ms = horizons_ms[0];
                    file.incomplete_ms = horizons_ms.into_iter().fold(file.incomplete_ms, u64::max);
                }
                Ok(Line::Override(decided)) => file.overrides.push(decided),
                Ok(Line::Span(span)) => file.add_span(span),
                Err(_) => file.invalid_lines += 1,
            }
        }
        file.periods.extend(current);
        Some(file)
    }

    fn add_span(&mut self, StoredSpan(_, _, kind, origin, times, texts, flags): StoredSpan) {
        let ((began_ms, duration_ms, delay_ms), (reason, detail, decided_by)) = (times, texts);
        let notes = Notes {
            kind,
            reason,
            detail,
            decided_by,
            is_local: flags & 1 != 0,
        };
        let span = Span {
            notes: Arc::new(notes),
            ended_ms: duration_ms.map(|it| began_ms.saturating_add(it)),
            first_failure_ms: delay_ms.map(|it| began_ms.saturating_sub(it)),
        };
        if flags & 2 != 0 {
            self.incomplete_ms = self.incomplete_ms.max(began_ms);
        }
        self.spans.insert((origin.into(), kind, began_ms), span);
    }

    fn ended_ms(&self) -> u64 {
        self.periods.last().map_or(0, |period| period.ended_ms)
    }

    /// Returns whether `log` has this version of the file.
    pub(super) fn is_migrated(&self, log: &SpanLog) -> bool {
        log.coverage.migrated_ms == Some(self.ended_ms())
    }

    /// Adds the content to `log`. The Downs that were `restored` from the transitions fill any holes in the file.
    pub(super) fn migrate(mut self, log: &mut SpanLog, restored: Changes) {
        let (known_ms, ended_ms) = (log.coverage.ended_ms(), self.ended_ms());
        if self.invalid_lines > 0 {
            tracing::warn!(
                lines = self.invalid_lines,
                "skipped damaged lines in the file of spans that an earlier release wrote; some outages may be missing"
            );
            self.incomplete_ms = ended_ms;
        }
        if self.incomplete_ms > known_ms {
            log.coverage.mark_incomplete(known_ms, self.incomplete_ms);
        }
        for (key, restored) in restored.spans {
            let ended_ms = restored.ended_ms;
            let span = self.spans.entry(key).or_insert(restored);
            span.ended_ms = span.ended_ms.or(ended_ms);
        }
        for (key, span) in self.spans {
            log.insert(key, span, false);
        }
        for decided in self.overrides.into_iter().chain(restored.overrides) {
            log.push_override(decided);
        }
        self.periods.retain_mut(|period| {
            period.began_ms = period.began_ms.max(self.horizon_ms);
            period.began_ms <= period.ended_ms
        });
        log.coverage.merge_periods(&self.periods);
        log.coverage.migrated_ms = Some(ended_ms);
    }
}

impl SpanLog {
    /// Applies a transition that follows the recorded periods. Either a release without spans has recorded it, or a
    /// crash has prevented the write of its span.
    pub(super) fn import_transition(&mut self, record: Record) {
        let continues = |it: &RecordedPeriod| {
            it.verdicts_only
                || it.interrupted && record.at_ms.saturating_sub(it.ended_ms) < HISTORY_STALL_MS
        };
        if !self.coverage.periods.last().is_some_and(continues) {
            self.stop();
            self.coverage.start_period(record.at_ms, true);
        }
        if let Some(period) = self.coverage.periods.last_mut() {
            period.ended_ms = period.ended_ms.max(record.at_ms);
        }
        if record.to != "down" {
            return self.end(SpanKind::Down, &record.origin.into(), record.since_ms);
        }
        let ((origin, _, began_ms), span) = describe_down(record);
        self.begin(&origin, &span.notes, began_ms, None);
    }
}
