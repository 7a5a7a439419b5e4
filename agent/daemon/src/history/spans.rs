//! Keeps the spans in which origins were Down or avoided, and the periods in which the agent ran.
//!
//! Each [`Class`] of spans has its own size limit, so a flood of one class evicts no other.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use watchfire_api::{HistorySpan, RecordedPeriod, SpanKind};

use crate::limits::{
    MINOR_SPAN_BYTES, OUTAGE_SPAN_BYTES, RECORDED_PERIODS, TRANSITIONS_PER_ORIGIN,
};

/// An upper bound on the stored size of a span without its texts.
const FIXED_SPAN_BYTES: usize = 80;

/// A group of spans that share a size limit.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(super) enum Class {
    Outage,
    /// A Down that was the origin's first verdict.
    New,
    Avoidance,
}

impl Class {
    const fn limit_bytes(self) -> usize {
        match self {
            Self::Outage => OUTAGE_SPAN_BYTES,
            Self::New | Self::Avoidance => MINOR_SPAN_BYTES,
        }
    }
}

/// The properties that many spans have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Notes {
    pub(crate) kind: SpanKind,
    pub(crate) reason: String,
    pub(crate) detail: Option<String>,
    pub(crate) decided_by: String,
    pub(crate) is_local: bool,
}

/// The compact form of a [`HistorySpan`].
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) id: u64,
    pub(super) class: Class,
    pub(super) origin: Arc<str>,
    pub(super) notes: Arc<Notes>,
    pub(super) began_ms: u64,
    pub(super) ended_ms: Option<u64>,
    pub(super) first_failure_ms: Option<u64>,
    /// Whether earlier spans of this origin were evicted because it had too many.
    pub(super) follows_eviction: bool,
    /// Whether this process has seen the state, which is not so for a span that it has only loaded.
    pub(super) is_confirmed: bool,
    /// The earliest time at which a missing detail is requested from the deciding member.
    pub(super) next_request_ms: u64,
}

impl Span {
    fn stored_bytes(&self) -> usize {
        let notes = &self.notes;
        let detail = notes.detail.as_ref().map_or(0, String::len);
        FIXED_SPAN_BYTES + self.origin.len() + notes.reason.len() + notes.decided_by.len() + detail
    }

    fn key(&self) -> (SpanKind, Arc<str>) {
        (self.notes.kind, Arc::clone(&self.origin))
    }

    pub(super) fn unpack(&self) -> HistorySpan {
        let (mut span, notes) = (HistorySpan::default(), Notes::clone(&self.notes));
        (span.kind, span.origin) = (notes.kind, self.origin.to_string());
        (span.began_ms, span.ended_ms) = (self.began_ms, self.ended_ms);
        (span.reason, span.detail) = (notes.reason, notes.detail);
        (span.decided_by, span.local) = (notes.decided_by, notes.is_local);
        span.first_failure_ms = self.first_failure_ms;
        span
    }
}

/// The spans and the recorded periods of this server.
#[derive(Debug, Default)]
pub(super) struct SpanLog {
    /// The spans, ordered by their IDs.
    spans: Vec<Span>,
    /// The ID of each origin's latest span of each kind.
    latest: HashMap<(SpanKind, Arc<str>), u64>,
    notes: HashSet<Arc<Notes>>,
    /// The stored size of each class.
    bytes: [usize; 3],
    next_id: u64,
    /// For each class, the time before which spans may have been evicted.
    pub(super) horizons_ms: [u64; 3],
    /// The periods, oldest first. While the agent runs, the last one is the current one.
    pub(super) periods: Vec<RecordedPeriod>,
    /// The spans that have changed since the last call of `take_changes`.
    changed: Vec<u64>,
}

impl SpanLog {
    pub(super) fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// Returns the spans, for changes that affect neither their IDs nor their stored size.
    pub(super) fn spans_mut(&mut self) -> &mut [Span] {
        &mut self.spans
    }

    pub(super) fn mark_changed(&mut self, id: u64) {
        self.changed.push(id);
    }

    fn index_of(&self, id: u64) -> Option<usize> {
        self.spans.binary_search_by_key(&id, |span| span.id).ok()
    }

    fn find_latest(&self, kind: SpanKind, origin: &Arc<str>) -> Option<usize> {
        self.index_of(*self.latest.get(&(kind, Arc::clone(origin)))?)
    }

    /// Inserts `span`, or replaces the span with its ID. A new ID must be the highest one.
    pub(super) fn store(&mut self, mut span: Span) {
        match self.notes.get(&span.notes) {
            Some(known) => span.notes = Arc::clone(known),
            None => _ = self.notes.insert(Arc::clone(&span.notes)),
        }
        let (class, bytes) = (span.class, span.stored_bytes());
        if let Some(index) = self.index_of(span.id) {
            let old = std::mem::replace(&mut self.spans[index], span);
            self.bytes[old.class as usize] -= old.stored_bytes();
        } else if span.id >= self.next_id {
            self.next_id = span.id.saturating_add(1);
            self.latest.insert(span.key(), span.id);
            watchfire_core::compact::push_with_small_growth(&mut self.spans, span);
        } else {
            return;
        }
        self.bytes[class as usize] += bytes;
        if self.bytes[class as usize] > class.limit_bytes() {
            self.evict(class);
        }
    }

    /// Starts a span of `origin`, unless one of the same kind is still open.
    pub(super) fn begin(
        &mut self,
        class: Class,
        origin: &Arc<str>,
        notes: &Arc<Notes>,
        began_ms: u64,
        first_failure_ms: Option<u64>,
    ) {
        let mut earliest_ms = 0;
        if let Some(index) = self.find_latest(notes.kind, origin) {
            let last = &mut self.spans[index];
            let is_same_verdict = notes.kind == SpanKind::Down && last.began_ms == began_ms;
            if is_same_verdict || last.ended_ms.is_none() && last.is_confirmed {
                last.is_confirmed = true;
                if last.ended_ms.take().is_some() {
                    self.changed.push(last.id);
                }
                return;
            }
            // If the span is still open, it has ended while the agent was not running.
            self.abandon(notes.kind, origin, began_ms);
            earliest_ms = self.spans[index].ended_ms.unwrap_or(0);
        }
        let began_ms = began_ms.max(earliest_ms);
        self.changed.push(self.next_id);
        self.store(Span {
            id: self.next_id,
            class,
            origin: Arc::clone(origin),
            notes: Arc::clone(notes),
            began_ms,
            ended_ms: None,
            first_failure_ms: first_failure_ms.filter(|it| (earliest_ms..=began_ms).contains(it)),
            follows_eviction: false,
            is_confirmed: true,
            next_request_ms: 0,
        });
    }

    /// Ends the open span of `origin` with `kind`, if there is one.
    pub(super) fn end(&mut self, kind: SpanKind, origin: &Arc<str>, ended_ms: u64) {
        if let Some(index) = self.find_latest(kind, origin)
            && let span = &mut self.spans[index]
            && span.ended_ms.is_none()
        {
            span.ended_ms = Some(ended_ms.max(span.began_ms));
            self.changed.push(span.id);
        }
    }

    /// Ends a span whose end was not observed, at the last time up to `now_ms` at which it is known
    /// to have applied.
    pub(super) fn abandon(&mut self, kind: SpanKind, origin: &Arc<str>, now_ms: u64) {
        let latest = self.find_latest(kind, origin);
        let ended_ms = match self.periods.iter().nth_back(1) {
            Some(previous) if latest.is_some_and(|at| !self.spans[at].is_confirmed) => {
                previous.ended_ms.min(now_ms)
            }
            _ => now_ms,
        };
        self.end(kind, origin, ended_ms);
    }

    /// Starts a period after a restart. Only shared verdicts outlast the previous period.
    pub(super) fn restart(&mut self, period: RecordedPeriod) {
        let stopped_ms = self.periods.last().map_or(0, |last| last.ended_ms);
        for span in &mut self.spans {
            span.is_confirmed = false;
            if span.notes.kind != SpanKind::Down && span.ended_ms.is_none() {
                span.ended_ms = Some(stopped_ms.max(span.began_ms));
                self.changed.push(span.id);
            }
        }
        self.push_period(period);
    }

    pub(super) fn push_period(&mut self, period: RecordedPeriod) {
        if self.periods.len() >= RECORDED_PERIODS {
            self.periods.remove(0);
        }
        self.periods.push(period);
    }

    pub(super) const fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns the spans that have changed since the last call, ordered by their IDs.
    pub(super) fn take_changes(&mut self) -> Vec<Span> {
        let mut ids = std::mem::take(&mut self.changed);
        ids.sort_unstable();
        ids.dedup();
        let indices = ids.into_iter().filter_map(|id| self.index_of(id));
        indices.map(|index| self.spans[index].clone()).collect()
    }

    /// Frees an eighth of `class`. The old spans of flapping origins are evicted first, then other
    /// spans that have ended, and then open spans.
    fn evict(&mut self, class: Class) {
        let mut counts = HashMap::<&str, usize>::new();
        let mut candidates = Vec::new();
        let spans = self.spans.iter().enumerate().rev();
        for (index, span) in spans.filter(|it| it.1.class == class) {
            let count = counts.entry(&span.origin).or_default();
            *count += 1;
            let is_excess = *count > TRANSITIONS_PER_ORIGIN;
            candidates.push((!is_excess, span.ended_ms.unwrap_or(u64::MAX), index));
        }
        candidates.sort_unstable();
        let (mut is_evicted, mut flapping) = (vec![false; self.spans.len()], HashSet::new());
        let (bytes, horizon_ms) = (
            &mut self.bytes[class as usize],
            &mut self.horizons_ms[class as usize],
        );
        for (is_regular, _, index) in candidates {
            if *bytes <= class.limit_bytes() / 8 * 7 {
                break;
            }
            let span = &self.spans[index];
            (*bytes, is_evicted[index]) = (*bytes - span.stored_bytes(), true);
            match is_regular {
                true => *horizon_ms = span.ended_ms.unwrap_or(span.began_ms).max(*horizon_ms),
                false => _ = flapping.insert(Arc::clone(&span.origin)),
            }
        }
        let mut is_evicted = is_evicted.into_iter();
        self.spans.retain(|_| is_evicted.next() == Some(false));
        for span in self.spans.iter_mut().filter(|span| span.class == class) {
            span.follows_eviction |= flapping.remove(&span.origin);
        }
        self.latest = self
            .spans
            .iter()
            .map(|span| (span.key(), span.id))
            .collect();
        self.notes.retain(|notes| Arc::strong_count(notes) > 1);
    }

    /// Returns the approximate allocated memory in bytes.
    pub(super) fn allocated_bytes(&self) -> usize {
        let texts = self.bytes.iter().sum::<usize>() - self.spans.len() * FIXED_SPAN_BYTES;
        self.spans.capacity() * size_of::<Span>()
            + self.latest.capacity() * size_of::<((SpanKind, Arc<str>), u64)>()
            + texts
    }
}
