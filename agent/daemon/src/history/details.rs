//! Completes the Downs that other members decided with the status codes or errors that they recorded.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use watchfire_api::{HistorySpan, SpanKind};

use super::Recorder;
use super::spans::{Notes, Span};
use crate::clock;
use crate::limits::{DETAIL_RETRY_MS, SPAN_DETAIL_CHARS};
use crate::threads::lock;

impl Recorder {
    /// Returns the Downs among `spans` whose detail is missing or can still change, by the other member that decided them. The same
    /// newest Down causes no further request to its member for [`DETAIL_RETRY_MS`].
    pub(crate) fn plan_detail_requests(
        &self,
        spans: &[HistorySpan],
    ) -> BTreeMap<String, Vec<HistorySpan>> {
        let mut planned = BTreeMap::<_, Vec<_>>::new();
        for span in spans {
            if span.kind == SpanKind::Down
                && (span.detail.is_none() || span.ended_ms.is_none())
                && span.decided_by != self.shared.node
            {
                let of_member = planned.entry(span.decided_by.clone()).or_default();
                of_member.push(span.clone());
            }
        }
        let now_ms = clock::now().as_millis();
        let mut requested = lock(&self.shared.detail_requests);
        requested.retain(|_, at_ms| now_ms < *at_ms + DETAIL_RETRY_MS);
        planned.retain(|_, spans: &mut Vec<HistorySpan>| {
            let newest = spans.last().map(|it| (it.origin.clone(), it.began_ms));
            let newest = newest.unwrap_or_default();
            !requested.contains_key(&newest) && requested.insert(newest, now_ms).is_none()
        });
        planned
    }

    /// Stores the details of the `missing` Downs, from the `response` of the member that decided them.
    pub(crate) fn store_details(&self, missing: Vec<HistorySpan>, response: &[HistorySpan]) {
        let downs = response.iter().filter(|it| it.kind == SpanKind::Down);
        let theirs: HashMap<_, _> = downs.map(|it| ((&*it.origin, it.began_ms), it)).collect();
        for span in missing {
            let Some(found) = theirs.get(&(&*span.origin, span.began_ms)) else {
                continue;
            };
            let detail = found.detail.as_deref().unwrap_or_default();
            let printable = detail.chars().filter(|it| !it.is_control());
            let detail = printable.take(SPAN_DETAIL_CHARS).collect();
            let notes = Notes {
                kind: span.kind,
                reason: span.reason,
                decided_by: span.decided_by,
                ..Notes::default()
            };
            let read = Span {
                notes: Arc::new(notes),
                ended_ms: span.ended_ms,
                first_failure_ms: span.first_failure_ms,
            };
            let key = (span.origin.into(), span.kind, span.began_ms);
            self.shared.spans().set_detail(key, read, detail);
        }
    }
}
