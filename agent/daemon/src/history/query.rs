//! Answers queries about this server's spans.

use glob::Pattern;
use watchfire_api::{HistoryQuery, ServerHistory, SpanKind};
use watchfire_config::pattern::matches_name;

use super::Shared;
use super::spans::Class;

/// The name pattern of a query. A name that is not a valid pattern matches only itself.
pub(super) struct NameFilter<'a>(Option<(&'a str, Option<Pattern>)>);

impl<'a> NameFilter<'a> {
    pub(super) fn new(query: &'a HistoryQuery) -> Self {
        Self(
            query
                .name
                .as_deref()
                .map(|name| (name, Pattern::new(name).ok())),
        )
    }

    /// Returns whether `origin` matches. The empty name stands for all origins, and always does.
    pub(super) fn matches(&self, origin: &str) -> bool {
        match &self.0 {
            _ if origin.is_empty() => true,
            Some((_, Some(pattern))) => matches_name(pattern, origin),
            Some((name, None)) => *name == origin,
            None => true,
        }
    }
}

impl Shared {
    /// Returns the history that matches `query` at the Unix time `now_ms`.
    pub(super) fn query_history(&self, query: &HistoryQuery, now_ms: u64) -> ServerHistory {
        let names = NameFilter::new(query);
        let has_name = |origin: &str| names.matches(origin);
        let overlaps = |began_ms: u64, ended_ms: Option<u64>| {
            began_ms <= query.until_ms.unwrap_or(u64::MAX)
                && ended_ms.is_none_or(|ended_ms| ended_ms >= query.since_ms)
        };
        let mut history = ServerHistory::default();
        history.node.clone_from(&self.node);
        let log = self.spans();
        history.periods.clone_from(&log.periods);
        let horizons_ms = log.horizons_ms;
        for span in log.spans() {
            let follows_gap = span.follows_eviction && span.began_ms > query.since_ms;
            let is_in_period = overlaps(span.began_ms, span.ended_ms);
            if (follows_gap || is_in_period) && has_name(&span.origin) {
                history.truncated |= follows_gap;
                history.spans.extend(is_in_period.then(|| span.unpack()));
            }
        }
        drop(log);
        history.truncated |= horizons_ms.iter().any(|it| *it > query.since_ms);
        if let Some(current) = history.periods.last_mut() {
            (current.ended_ms, current.interrupted) = (now_ms.max(current.began_ms), false);
        }
        // A period whose outages were evicted must not count as one without outages.
        let horizon_ms = horizons_ms[Class::Outage as usize];
        history.periods.retain_mut(|period| {
            period.began_ms = period.began_ms.max(horizon_ms);
            period.began_ms <= period.ended_ms
        });
        let mut overrides = self.decisions().list_spans(has_name, now_ms);
        overrides.retain(|span| overlaps(span.began_ms, span.ended_ms));
        history.spans.append(&mut overrides);
        let excess = history
            .spans
            .len()
            .saturating_sub(query.limit.unwrap_or(usize::MAX));
        if excess > 0 {
            history.truncated = true;
            history
                .spans
                .sort_by_key(|it| (it.kind != SpanKind::Avoided, it.began_ms));
            history.spans.drain(..excess);
        }
        history.spans.sort_by_key(|span| span.began_ms);
        history
    }
}
