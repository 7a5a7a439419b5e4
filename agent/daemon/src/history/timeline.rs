//! Turns the recorder's messages into spans, and tracks the periods in which the agent runs.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use watchfire_api::{Record, RecordedPeriod, SpanKind};
use watchfire_wire::Verdict;

use super::spans::{Class, Notes, SpanLog};
use super::{OverrideRecord, RecorderWorker, Transition};
use crate::clock;
use crate::limits::HISTORY_STALL_MS;

/// The start or the end of a state other than a shared verdict or an override.
#[derive(Debug)]
pub(crate) enum SpanChange {
    Began {
        origins: Vec<Arc<str>>,
        notes: Notes,
        at_ms: u64,
        first_failure_ms: Option<u64>,
    },
    Ended(SpanKind, Vec<Arc<str>>, u64),
    /// These origins, which were Down, are no longer configured.
    Removed(Vec<Arc<str>>, u64),
}

pub(super) fn start_period(began_ms: u64) -> RecordedPeriod {
    let mut period = RecordedPeriod::default();
    // The period counts as interrupted until the agent stops in good order.
    (period.began_ms, period.ended_ms, period.interrupted) = (began_ms, began_ms, true);
    period
}

impl SpanLog {
    pub(super) fn apply_change(&mut self, change: SpanChange) {
        match change {
            SpanChange::Began {
                origins,
                notes,
                at_ms,
                first_failure_ms,
            } => {
                let class = match notes.kind {
                    SpanKind::Avoided => Class::Avoidance,
                    _ => Class::Outage,
                };
                let notes = Arc::new(notes);
                for origin in &origins {
                    self.begin(class, origin, &notes, at_ms, first_failure_ms);
                }
            }
            SpanChange::Ended(kind, origins, at_ms) => {
                origins.iter().for_each(|it| self.end(kind, it, at_ms));
            }
            SpanChange::Removed(origins, at_ms) => {
                origins
                    .iter()
                    .for_each(|it| self.abandon(SpanKind::Down, it, at_ms));
            }
        }
    }

    /// Applies the shared verdict in `transition` to `origin`, whose previous verdict was `from`.
    pub(super) fn apply_verdict(
        &mut self,
        origin: &Arc<str>,
        from: Verdict,
        transition: &Transition,
    ) {
        if transition.to != Verdict::Down {
            return self.end(SpanKind::Down, origin, transition.since_ms);
        }
        let notes = Arc::new(Notes {
            kind: SpanKind::Down,
            reason: transition.reason.key().to_owned(),
            detail: transition.detail.clone(),
            decided_by: transition.owner.clone(),
            is_local: false,
        });
        let class = if from == Verdict::Unknown {
            Class::New
        } else {
            Class::Outage
        };
        self.begin(
            class,
            origin,
            &notes,
            transition.since_ms,
            transition.first_failure_ms,
        );
    }

    /// Applies a transition that a release without spans has recorded.
    fn import_record(&mut self, record: Record) {
        match self.periods.last_mut() {
            Some(period) if period.verdicts_only => period.ended_ms = record.at_ms,
            _ => {
                let mut period = start_period(record.at_ms);
                (period.verdicts_only, period.interrupted) = (true, false);
                self.restart(period);
            }
        }
        let origin = Arc::from(record.origin);
        if record.to != "down" {
            return self.end(SpanKind::Down, &origin, record.since_ms);
        }
        let notes = Arc::new(Notes {
            kind: SpanKind::Down,
            reason: record.reason,
            decided_by: record.owner,
            ..Notes::default()
        });
        let class = if record.from == "unknown" {
            Class::New
        } else {
            Class::Outage
        };
        self.begin(class, &origin, &notes, record.since_ms, None);
    }
}

impl RecorderWorker {
    /// Loads the spans, the `history` file and its rotated predecessor, and starts a period at
    /// `started_ms`. Skips lines that a crash truncated or another version wrote.
    pub(super) fn load_history(&mut self, history: &Path, started_ms: u64) {
        let mut older = history.as_os_str().to_owned();
        older.push(".1");
        let (mut journal, mut log) = (self.shared.journal(), self.shared.spans());
        let mut overrides = self.span_file.load(&mut log);
        let recorded_ms = log.periods.last().map_or(0, |period| period.ended_ms);
        for file in [Path::new(&older), history] {
            let text = fs::read_to_string(file).unwrap_or_default();
            for line in text.lines() {
                if let Ok(record) = serde_json::from_str::<Record>(line) {
                    journal.push(&record, record.owner == self.shared.node);
                    if record.at_ms > recorded_ms && record.at_ms < started_ms {
                        log.import_record(record);
                    }
                } else if let Ok(decided) = serde_json::from_str::<OverrideRecord>(line) {
                    overrides.push(decided);
                }
            }
        }
        log.restart(start_period(started_ms));
        // Most overrides are in both files.
        overrides.sort_by_key(|decided| decided.at_ms);
        let (mut seen, mut decisions) = (HashSet::new(), self.shared.decisions());
        for mut decided in overrides {
            let OverrideRecord {
                names, op, at_ms, ..
            } = &mut decided;
            names.retain(|name| seen.insert((name.clone(), op.clone(), *at_ms)));
            decisions.push(decided);
        }
    }

    /// Extends the current period until now, and writes the spans.
    pub(super) fn write_spans(&mut self, is_stopping: bool) {
        let (now_ms, mut log) = (clock::wall_ms(), self.shared.spans());
        let stall = |period: &RecordedPeriod| now_ms.saturating_sub(period.ended_ms);
        if log.periods.last().map(stall) > Some(HISTORY_STALL_MS) {
            log.push_period(start_period(now_ms));
            self.span_file.request_snapshot();
        }
        if let Some(period) = log.periods.last_mut() {
            (period.ended_ms, period.interrupted) = (now_ms.max(period.ended_ms), !is_stopping);
        }
        drop(log);
        let path = self.span_file.path.clone();
        crate::state::latency::measure(&path, || self.span_file.flush(&self.shared));
    }
}
