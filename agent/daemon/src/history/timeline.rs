//! Turns the recorder's messages into spans, and tracks the periods in which the agent runs.

use std::path::Path;
use std::sync::Arc;

use watchfire_api::SpanKind;
use watchfire_wire::Verdict;

use super::coverage::ClockStep;
use super::migration::{self, Event, SpanFile};
use super::spans::{Notes, SpanLog};
use super::{Shared, Transition};
use crate::limits::{CLOCK_STEP_MS, HISTORY_STALL_MS};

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
    /// The last probes of these origins, which are Down, had these status codes or errors.
    Details(Vec<(Arc<str>, String)>),
    /// These origins, which were Down, are no longer configured.
    Removed(Vec<Arc<str>>, u64),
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
                let notes = Arc::new(notes);
                for origin in &origins {
                    self.begin(origin, &notes, at_ms, first_failure_ms);
                }
            }
            SpanChange::Ended(kind, origins, at_ms) => {
                origins.iter().for_each(|it| self.end(kind, it, at_ms));
            }
            SpanChange::Details(details) => {
                details
                    .into_iter()
                    .for_each(|(origin, detail)| self.update_detail(&origin, detail));
            }
            SpanChange::Removed(origins, at_ms) => {
                origins
                    .iter()
                    .for_each(|it| self.abandon(SpanKind::Down, it, at_ms));
            }
        }
    }

    /// Applies the shared verdict in `transition` to `origin`.
    pub(super) fn apply_verdict(&mut self, origin: &Arc<str>, transition: &Transition) {
        // A verdict was decided before it arrived here, even if the owner's clock is far ahead.
        let since_ms = match transition.since_ms.saturating_sub(transition.at_ms) {
            ..CLOCK_STEP_MS => transition.since_ms,
            _ => transition.at_ms,
        };
        if transition.to != Verdict::Down {
            return self.end(SpanKind::Down, origin, since_ms);
        }
        let notes = Arc::new(Notes {
            kind: SpanKind::Down,
            reason: transition.reason.key().to_owned(),
            detail: transition.detail.clone(),
            decided_by: transition.owner.clone(),
            is_local: false,
        });
        self.begin(origin, &notes, since_ms, transition.first_failure_ms);
    }

    /// Extends the current period until `now`. The clocks were last read at `before`.
    pub(super) fn advance(&mut self, before: Clocks, now: Clocks) {
        let expected_ms = before.wall_ms + now.boot_ms.saturating_sub(before.boot_ms);
        if now.wall_ms.abs_diff(expected_ms) >= CLOCK_STEP_MS {
            self.apply_step(ClockStep {
                from_ms: self.coverage.periods.last().map_or(0, |it| it.began_ms),
                to_ms: expected_ms + CLOCK_STEP_MS,
                delta_ms: now.wall_ms.wrapping_sub(expected_ms).cast_signed(),
            });
        }
        if now.wall_ms.saturating_sub(self.coverage.ended_ms()) > HISTORY_STALL_MS {
            self.coverage.start_period(now.wall_ms, false);
        }
        if let Some(period) = self.coverage.periods.last_mut() {
            period.ended_ms = now.wall_ms.max(period.began_ms);
        }
    }
}

/// One reading of the wall clock, and of a clock that has no steps and also runs during a suspension.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    pub(super) wall_ms: u64,
    pub(super) boot_ms: u64,
}

impl Clocks {
    pub(super) fn read() -> Self {
        Self {
            wall_ms: crate::clock::wall_ms(),
            boot_ms: crate::clock::boot_ms(),
        }
    }
}

impl Shared {
    /// Adds the records that only the older files have to those of the store, and starts a period at `started_ms`.
    pub(super) fn load_history(&self, span_file: &Path, started_ms: u64) {
        if let Some(file) =
            SpanFile::read(span_file).filter(|file| !file.is_migrated(&self.spans()))
        {
            let restored = migration::restore(&self.history_path);
            file.migrate(&mut self.spans(), restored);
        }
        let (recorded_ms, mut unrecorded) = (self.spans().coverage.ended_ms(), Vec::new());
        migration::read_events(&self.history_path, |event| match event {
            Event::Transition(record) => {
                self.journal().push(&record, record.owner == self.node);
                // Only the end of the file can be unrecorded. An earlier line may have the time of a wrong clock.
                if record.at_ms <= recorded_ms {
                    unrecorded.clear();
                } else if record.at_ms < started_ms {
                    unrecorded.push(record);
                }
            }
            // An override has the time of its author's clock, and may have arrived much later.
            Event::Override(decided) => self.spans().push_override(decided),
        });
        let mut log = self.spans();
        unrecorded
            .into_iter()
            .for_each(|record| log.import_transition(record));
        log.stop();
        log.coverage.start_period(started_ms, false);
        log.coverage.created_ms.get_or_insert(started_ms);
    }
}
