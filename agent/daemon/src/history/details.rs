//! Completes the Downs that other members decided with the status codes or errors that they recorded.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use watchfire_api::{HistoryQuery, HistorySpan, SpanKind};

use super::Recorder;
use super::query::NameFilter;
use super::spans::{Notes, Span};
use crate::clock;
use crate::limits::{DETAIL_RETRY_MS, SPAN_DETAIL_CHARS};

/// Selects the Downs in `query` that have no detail.
fn select_incomplete(query: &HistoryQuery) -> impl Fn(&Span) -> bool {
    let names = NameFilter::new(query);
    move |span| {
        span.notes.kind == SpanKind::Down
            && span.notes.detail.is_none()
            && span.began_ms <= query.until_ms.unwrap_or(u64::MAX)
            && span
                .ended_ms
                .is_none_or(|ended_ms| ended_ms >= query.since_ms)
            && names.matches(&span.origin)
    }
}

impl Recorder {
    /// Returns the other members that decided Downs in `query` whose detail is missing. The same
    /// Down causes no further request for [`DETAIL_RETRY_MS`].
    pub(crate) fn plan_detail_requests(&self, query: &HistoryQuery) -> BTreeSet<String> {
        let (now_ms, is_incomplete) = (clock::wall_ms(), select_incomplete(query));
        let mut owners = BTreeSet::new();
        for span in self.shared.spans().spans_mut() {
            if span.next_request_ms <= now_ms
                && span.notes.decided_by != self.shared.node
                && is_incomplete(span)
            {
                span.next_request_ms = now_ms + DETAIL_RETRY_MS;
                owners.insert(span.notes.decided_by.clone());
            }
        }
        owners
    }

    /// Stores the details from `response`, which `owner` has sent for `query`.
    pub(crate) fn store_details(
        &self,
        owner: &str,
        query: &HistoryQuery,
        response: &[HistorySpan],
    ) {
        let downs = response.iter().filter(|it| it.kind == SpanKind::Down);
        let theirs: HashMap<_, _> = downs.map(|it| ((&*it.origin, it.began_ms), it)).collect();
        let is_incomplete = select_incomplete(query);
        let mut log = self.shared.spans();
        let ours = log
            .spans()
            .iter()
            .filter(|it| it.notes.decided_by == owner && is_incomplete(it));
        for mut span in Vec::from_iter(ours.cloned()) {
            let Some(&found) = theirs.get(&(&*span.origin, span.began_ms)) else {
                continue;
            };
            span.next_request_ms = u64::MAX;
            if let Some(detail) = &found.detail {
                let printable = detail.chars().filter(|it| !it.is_control());
                let detail = Some(printable.take(SPAN_DETAIL_CHARS).collect());
                span.notes = Arc::new(Notes {
                    detail,
                    ..Notes::clone(&span.notes)
                });
                log.mark_changed(span.id);
            }
            log.store(span);
        }
    }
}
