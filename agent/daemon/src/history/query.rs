//! Answers queries about this server's spans, from the store and from the memory. All calls can block.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;

use glob::Pattern;
use watchfire_api::{HistoryQuery, HistorySpan, ServerHistory, SpanKind};
use watchfire_config::pattern::matches_name;

use super::spans::{Key, Span};
use super::store::{self, Store};
use super::{OverrideHistory, Shared};
use crate::limits::SPANS_PER_RESPONSE;

/// The name pattern of a query. A name that is not a valid pattern matches only itself.
struct NameFilter {
    pattern: Option<Pattern>,
    /// The bounds of the matching names.
    first: String,
    last: String,
}

impl NameFilter {
    fn new(name: Option<&str>) -> Self {
        let name = name.unwrap_or("*");
        let pattern = Pattern::new(name).ok();
        let (first, last) = match (name.split_once(['*', '?', '[']), &pattern) {
            (Some((prefix, _)), Some(_)) => (prefix.to_owned(), format!("{prefix}{}", char::MAX)),
            _ => (name.to_owned(), name.to_owned()),
        };
        Self {
            pattern,
            first,
            last,
        }
    }

    /// Returns whether an `origin` within the bounds matches. The empty name stands for all origins, and always does.
    fn matches(&self, origin: &str) -> bool {
        let is_match = |pattern: &Pattern| pattern.as_str() == "*" || matches_name(pattern, origin);
        origin.is_empty() || self.pattern.as_ref().is_none_or(is_match)
    }

    /// Returns the ranges of names that contain all matches, in their order.
    fn ranges(&self) -> impl Iterator<Item = store::Names<'_>> {
        let all_origins = (!self.first.is_empty()).then_some(("", ""));
        all_origins.into_iter().chain([(&*self.first, &*self.last)])
    }
}

/// The part of the history that matches a query, at one time.
pub(crate) struct Snapshot<'a> {
    shared: &'a Shared,
    names: NameFilter,
    period_ms: (u64, u64),
    store: Option<Store>,
    /// The spans in memory, in the order of their keys. They replace the stored versions.
    recent: Vec<(Key, Span)>,
    pub(crate) overrides: OverrideHistory,
    /// The periods, and the spans of the overrides.
    history: ServerHistory,
    has_failed: Cell<bool>,
}

impl Shared {
    /// Returns the recorded periods at the Unix time `now_ms`, without spans. This call does not block.
    pub(super) fn list_periods(&self, now_ms: u64) -> ServerHistory {
        let mut periods = self.spans().coverage.periods.clone();
        if let Some(current) = periods.last_mut() {
            (current.ended_ms, current.interrupted) = (now_ms.max(current.began_ms), false);
        }
        ServerHistory {
            node: self.node.clone(),
            periods,
            ..ServerHistory::default()
        }
    }

    pub(super) fn take_snapshot(&self, query: &HistoryQuery, now_ms: u64) -> Snapshot<'_> {
        let names = NameFilter::new(query.name.as_deref());
        let period_ms = (query.since_ms, query.until_ms.unwrap_or(u64::MAX));
        let (mut history, mut overrides) = (self.list_periods(now_ms), OverrideHistory::default());
        let is_in_range = |name: &str| names.ranges().any(|it| (it.0..=it.1).contains(&name));
        // The memory is read first, because a record leaves it only once the store has it.
        let (log, mut recent) = (self.spans(), Vec::new());
        for (first, last) in names.ranges() {
            let spans = log.list_from(first).take_while(|(key, _)| *key.0 <= *last);
            recent.extend(spans.map(|(key, span)| (key.clone(), span.clone())));
        }
        let unwritten = log.unwritten_overrides().to_vec();
        history.truncated = log.coverage.is_incomplete(period_ms.0, period_ms.1);
        drop(log);
        recent.retain(|(key, _)| names.matches(&key.0));
        history.truncated |= !self.is_loaded.load(Relaxed);

        for mut decided in unwritten {
            decided
                .names
                .retain(|name| is_in_range(name) && names.matches(name));
            overrides.push(decided);
        }
        let store = Store::open_snapshot(&self.store_path).and_then(|store| {
            for range in names.ranges() {
                store.scan_overrides(range, period_ms.0, |decided| {
                    if names.matches(&decided.names[0]) {
                        overrides.push(decided);
                    }
                })?;
            }
            Ok(store)
        });
        history.truncated |= overrides.is_truncated;
        history.spans = overrides.list_spans(now_ms);
        history
            .spans
            .retain(|it| overlaps(period_ms, it.began_ms, it.ended_ms));
        let mut snapshot = Snapshot {
            shared: self,
            names,
            period_ms,
            store: None,
            recent,
            overrides,
            history,
            has_failed: Cell::new(false),
        };
        snapshot.store = snapshot.check(store);
        snapshot
    }
}

fn overlaps((since_ms, until_ms): (u64, u64), began_ms: u64, ended_ms: Option<u64>) -> bool {
    began_ms <= until_ms && ended_ms.is_none_or(|ended_ms| ended_ms >= since_ms)
}

impl Snapshot<'_> {
    fn check<T>(&self, result: store::Result<T>) -> Option<T> {
        if let Err(error) = &result {
            tracing::debug!(%error, "failed to read the history");
            self.has_failed.set(true);
            self.shared.is_damaged.fetch_or(error.is_damage(), Relaxed);
        }
        result.ok()
    }

    pub(crate) fn node(&self) -> &str {
        &self.shared.node
    }

    /// Returns the periods, the spans of the overrides, and whether a scan so far may have missed spans.
    pub(crate) fn describe(&self) -> ServerHistory {
        let mut history = self.history.clone();
        history.truncated |= self.has_failed.get();
        history
    }

    /// Calls `visit` for each span other than an override, ordered by origin. `origin` selects a single one.
    pub(crate) fn scan(&self, origin: Option<&str>, visit: &mut dyn FnMut(HistorySpan)) {
        let ranges = origin.map_or_else(|| self.names.ranges().collect(), |it| vec![(it, it)]);
        let mut visit = |key: &Key, span: Span| {
            if overlaps(self.period_ms, key.2, span.ended_ms) {
                visit(span.unpack(key));
            }
        };
        for (first, last) in ranges {
            let recent = &self.recent[self.recent.partition_point(|(key, _)| *key.0 < *first)..];
            let mut recent = recent
                .iter()
                .take_while(|(key, _)| *key.0 <= *last)
                .peekable();
            let merge = |key: Key, mut span: Span| {
                while let Some((earlier, span)) = recent.next_if(|it| it.0 < key) {
                    visit(earlier, span.clone());
                }
                if let Some((_, newer)) = recent.next_if(|it| it.0 == key) {
                    span.ended_ms = newer.ended_ms;
                    if newer.notes.detail.is_some() {
                        span.notes.clone_from(&newer.notes);
                    }
                }
                visit(&key, span);
            };
            if let Some(store) = &self.store {
                let is_wanted = |origin: &str| self.names.matches(origin);
                self.check(store.scan_spans((first, last), is_wanted, self.period_ms, merge));
            }
            recent.for_each(|(key, span)| visit(key, span.clone()));
        }
    }

    /// Returns the history with at most `limit` of the spans that `is_wanted` selects, ordered by their start.
    pub(crate) fn collect(
        &self,
        limit: Option<usize>,
        is_wanted: impl Fn(&HistorySpan) -> bool,
    ) -> ServerHistory {
        let limit = limit.unwrap_or(usize::MAX).min(SPANS_PER_RESPONSE);
        let mut history = self.describe();
        history.spans.retain(&is_wanted);
        let shorten = |history: &mut ServerHistory, slack: usize| {
            if history.spans.len() > limit + slack {
                history.truncated = true;
                let order = |it: &HistorySpan| {
                    let is_open = it.ended_ms.is_none();
                    (is_open, it.kind != SpanKind::Avoided, it.began_ms)
                };
                history.spans.sort_unstable_by_key(order);
                history.spans.drain(..history.spans.len() - limit);
            }
        };
        self.scan(None, &mut |span| {
            history.spans.extend(Some(span).filter(&is_wanted));
            shorten(&mut history, limit / 4 + 1_000);
        });
        shorten(&mut history, 0);
        history.spans.sort_by_key(|span| span.began_ms);
        history.truncated |= self.has_failed.get();
        history
    }
}
