//! Keeps the part of the history that is in memory: the spans that are still open, and the changes that the
//! [store](super::store) has not written yet. A slow, full or damaged disk therefore hides no current outage.

use std::collections::{BTreeMap, HashSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use watchfire_api::{HistorySpan, SpanKind};

use super::OverrideRecord;
use super::coverage::{ClockStep, Coverage};
use crate::limits::{DECISIONS, UNWRITTEN_SPANS};

/// The properties that many spans have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Notes {
    pub(crate) kind: SpanKind,
    pub(crate) reason: String,
    /// An empty text means that the deciding member has no detail either.
    pub(crate) detail: Option<String>,
    pub(crate) decided_by: String,
    pub(crate) is_local: bool,
}

/// The origin, the kind and the start of a span, which identify it.
pub(super) type Key = (Arc<str>, SpanKind, u64);

#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) notes: Arc<Notes>,
    pub(super) ended_ms: Option<u64>,
    pub(super) first_failure_ms: Option<u64>,
}

impl Span {
    pub(super) fn unpack(self, (origin, kind, began_ms): &Key) -> HistorySpan {
        let notes = Arc::unwrap_or_clone(self.notes);
        HistorySpan {
            kind: *kind,
            origin: origin.to_string(),
            began_ms: *began_ms,
            ended_ms: self.ended_ms,
            reason: notes.reason,
            detail: notes.detail,
            first_failure_ms: self.first_failure_ms,
            decided_by: notes.decided_by,
            local: notes.is_local,
            expires_ms: None,
        }
    }
}

#[derive(Debug)]
struct Entry {
    span: Span,
    /// Whether this process has seen the state, which is not so for a span that it has only loaded.
    is_confirmed: bool,
    /// Whether the store may have a version of the span, and whether that lacks a change.
    is_stored: bool,
    is_changed: bool,
}

/// The changes of one transaction.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) steps: Vec<ClockStep>,
    pub(super) spans: Vec<(Key, Span)>,
    pub(super) overrides: Vec<OverrideRecord>,
    pub(super) coverage: Coverage,
}

#[derive(Debug, Default)]
pub(super) struct SpanLog {
    entries: BTreeMap<Key, Entry>,
    notes: HashSet<Arc<Notes>>,
    /// The overrides and the steps of the clock that have not been written, oldest first.
    overrides: Vec<OverrideRecord>,
    steps: Vec<ClockStep>,
    /// The number of names in those overrides.
    override_names: usize,
    pub(super) coverage: Coverage,
    /// The number of entries that have ended.
    ended: usize,
    /// Whether anything has changed since the caller has last reset this.
    pub(super) has_changes: bool,
}

impl SpanLog {
    /// Returns the spans of the origins from `first` on, in the order of their keys.
    pub(super) fn list_from(&self, first: &str) -> impl Iterator<Item = (&Key, &Span)> {
        let entries = self.entries.range((first.into(), SpanKind::Down, 0)..);
        entries.map(|(key, entry)| (key, &entry.span))
    }

    pub(super) fn unwritten_overrides(&self) -> &[OverrideRecord] {
        &self.overrides
    }

    pub(super) fn push_override(&mut self, decided: OverrideRecord) {
        if self.override_names < DECISIONS {
            self.override_names += decided.names.len();
            self.overrides.push(decided);
        } else {
            self.coverage.mark_incomplete(decided.at_ms, decided.at_ms);
        }
        self.has_changes = true;
    }

    /// Inserts or replaces a span that this process has not observed. `is_stored` means that the store has this version.
    pub(super) fn insert(&mut self, key: Key, mut span: Span, is_stored: bool) {
        match self.notes.get(&span.notes) {
            Some(known) => span.notes = Arc::clone(known),
            None => _ = self.notes.insert(Arc::clone(&span.notes)),
        }
        self.ended += usize::from(span.ended_ms.is_some());
        self.has_changes |= !is_stored;
        let entry = Entry {
            span,
            is_confirmed: false,
            is_stored: true,
            is_changed: !is_stored,
        };
        let old = self.entries.insert(key, entry);
        self.ended -= usize::from(old.is_some_and(|it| it.span.ended_ms.is_some()));
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Span> {
        self.entries.get(key).map(|entry| &entry.span)
    }

    /// Sets the `detail` of a span, of which the caller has read the version `read`.
    pub(super) fn set_detail(&mut self, key: Key, read: Span, detail: String) {
        let is_confirmed = self.entries.get(&key).is_some_and(|it| it.is_confirmed);
        // An open span that has left the memory has ended since the caller read it.
        let is_current = read.ended_ms.is_some() && self.ended < UNWRITTEN_SPANS;
        if let Some(mut span) = self.get(&key).cloned().or(is_current.then_some(read))
            && span.notes.detail.as_ref() != Some(&detail)
        {
            Arc::make_mut(&mut span.notes).detail = Some(detail);
            self.insert(key.clone(), span, false);
            self.entries
                .entry(key)
                .and_modify(|it| it.is_confirmed = is_confirmed);
        }
    }

    /// Replaces the detail of the open Down of `origin`, if it has one.
    pub(super) fn update_detail(&mut self, origin: &Arc<str>, detail: String) {
        if let Some((key, open)) = self.find_open(SpanKind::Down, origin) {
            self.set_detail(key.clone(), open.span.clone(), detail);
        }
    }

    fn find_open(&self, kind: SpanKind, origin: &Arc<str>) -> Option<(&Key, &Entry)> {
        let [first, last] = [0, u64::MAX].map(|ms| (Arc::clone(origin), kind, ms));
        (self.entries.range(first..=last)).rfind(|(_, entry)| entry.span.ended_ms.is_none())
    }

    /// Starts a span of `origin`, unless one of the same kind is still open.
    pub(super) fn begin(
        &mut self,
        origin: &Arc<str>,
        notes: &Arc<Notes>,
        began_ms: u64,
        first_failure_ms: Option<u64>,
    ) {
        let key = (Arc::clone(origin), notes.kind, began_ms);
        match self.find_open(notes.kind, origin) {
            Some((_, open)) if open.is_confirmed => return,
            // That span has ended while the agent was not running.
            Some((open, _)) if *open != key => self.abandon(notes.kind, origin, began_ms),
            _ => {}
        }
        let known = self.get(&key).cloned();
        let is_stored = known.is_some();
        let mut span = known.unwrap_or_else(|| Span {
            notes: Arc::clone(notes),
            ended_ms: None,
            first_failure_ms: first_failure_ms.filter(|it| *it <= began_ms),
        });
        span.ended_ms = None;
        self.insert(key.clone(), span, false);
        (self.entries.entry(key))
            .and_modify(|it| (it.is_confirmed, it.is_stored) = (true, is_stored));
    }

    /// Ends the open span of `origin` with `kind`, if there is one.
    pub(super) fn end(&mut self, kind: SpanKind, origin: &Arc<str>, ended_ms: u64) {
        let Some((key, entry)) = self.find_open(kind, origin) else {
            return;
        };
        let (key, is_stored) = (key.clone(), entry.is_stored);
        let ended_ms = ended_ms.max(key.2);
        self.has_changes = true;
        // A span that the store has must stay, or it would never end there.
        if self.ended >= UNWRITTEN_SPANS && !is_stored {
            self.entries.remove(&key);
            return self.coverage.mark_incomplete(key.2, ended_ms);
        }
        self.ended += 1;
        (self.entries.entry(key))
            .and_modify(|it| (it.span.ended_ms, it.is_changed) = (Some(ended_ms), true));
    }

    /// Ends a span whose end was not observed, at the last time up to `now_ms` at which it is known
    /// to have applied.
    pub(super) fn abandon(&mut self, kind: SpanKind, origin: &Arc<str>, now_ms: u64) {
        let open = self.find_open(kind, origin);
        let ended_ms = match (open, &self.coverage.periods[..]) {
            (Some((_, open)), [.., previous, _]) if !open.is_confirmed => previous.ended_ms,
            _ => now_ms,
        };
        self.end(kind, origin, ended_ms.min(now_ms));
    }

    /// Ends the spans that cannot outlast the last period, which are all but the shared verdicts.
    pub(super) fn stop(&mut self) {
        let stopped_ms = self.coverage.ended_ms();
        for (key, entry) in &mut self.entries {
            entry.is_confirmed = false;
            if key.1 != SpanKind::Down && entry.span.ended_ms.is_none() {
                (entry.span.ended_ms, entry.is_changed) = (Some(stopped_ms.max(key.2)), true);
                self.ended += 1;
            }
        }
    }

    /// Moves the current period and its spans to the clock's new reading.
    pub(super) fn apply_step(&mut self, step: ClockStep) {
        let moved = Vec::from_iter(self.entries.extract_if(.., |key, _| step.moves(key.2)));
        for ((origin, kind, began_ms), mut entry) in moved {
            for time in [&mut entry.span.ended_ms, &mut entry.span.first_failure_ms] {
                *time = time.map(|it| step.apply(it));
            }
            entry.is_changed = true;
            self.entries
                .insert((origin, kind, step.apply(began_ms)), entry);
        }
        if let Some(period) = self.coverage.periods.last_mut() {
            period.began_ms = step.apply(period.began_ms);
            period.ended_ms = step.apply(period.ended_ms);
        }
        self.steps.push(step);
    }

    /// Makes the next writes include every span, because the store is a new one.
    pub(super) fn mark_all_changed(&mut self) {
        self.entries
            .values_mut()
            .for_each(|it| it.is_changed = true);
    }

    /// Returns the changes, with at most `limit` spans that follow the key `after`. The caller must
    /// [report the result](Self::finish_write) of their write.
    pub(super) fn begin_write(&mut self, after: Option<&Key>, limit: usize) -> Changes {
        let start = after.map_or(Unbounded, Excluded);
        let changed = self
            .entries
            .range_mut::<Key, _>((start, Unbounded))
            .filter(|it| it.1.is_changed);
        let take = |(key, entry): (&Key, &mut Entry)| {
            (entry.is_stored, entry.is_changed) = (true, false);
            (key.clone(), entry.span.clone())
        };
        Changes {
            spans: changed.take(limit).map(take).collect(),
            steps: self.steps.clone(),
            overrides: self.overrides.clone(),
            coverage: self.coverage.clone(),
        }
    }

    /// Forgets the `changes` if they are written, and otherwise keeps them for the next write.
    pub(super) fn finish_write(&mut self, changes: &Changes, is_written: bool) {
        if !is_written {
            for (key, _) in &changes.spans {
                self.entries
                    .entry(key.clone())
                    .and_modify(|it| it.is_changed = true);
            }
            return;
        }
        self.steps.drain(..changes.steps.len());
        let written = self.overrides.drain(..changes.overrides.len());
        self.override_names -= written.map(|it| it.names.len()).sum::<usize>();
        if let (Some((first, _)), Some((last, _))) = (changes.spans.first(), changes.spans.last()) {
            let is_done = |_: &Key, it: &mut Entry| !it.is_changed && it.span.ended_ms.is_some();
            let range = (Included(first.clone()), Included(last.clone()));
            self.ended -= self.entries.extract_if(range, is_done).count();
            self.notes.retain(|notes| Arc::strong_count(notes) > 1);
        }
    }

    /// Returns the approximate allocated memory in bytes.
    pub(super) fn allocated_bytes(&self) -> usize {
        self.entries.len() * size_of::<(Key, Entry)>() * 3 / 2
    }
}
