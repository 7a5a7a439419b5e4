//! Serves this server's history: its transitions, its flapping origins and its spans.

use std::collections::HashMap;

use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use watchfire_api::{
    EventsAnswer, EventsQuery, Flapping, FlappingAnswer, HistoryQuery, ServerHistory, SpanKind,
};

use super::extract::{JsonResult, Params, parse_pattern};
use super::handles::Handles;
use crate::history::Query as JournalQuery;
use crate::limits::{DETAIL_WAIT, EVENTS_PER_RESPONSE};
use crate::member_history::Share;

impl Handles {
    /// Returns this server's history for `query`. First requests the missing details of its Downs from
    /// their owners, and waits up to [`DETAIL_WAIT`] for them.
    pub(super) async fn query_history_with_details(&self, query: &HistoryQuery) -> ServerHistory {
        let recorder = &self.inspector.recorder;
        let request = |(owner, missing): (String, _)| {
            let query = query.clone();
            let (members, recorder) = (self.members.clone(), recorder.clone());
            tokio::spawn(async move {
                let fetch = members.fetch_member_history(Some(&owner), &query, Share::Decided);
                let fetched = fetch.await;
                let spans = fetched.answered.first().map(|it| it.spans.as_slice());
                recorder.store_details(missing, spans.unwrap_or_default());
            })
        };
        let mut history = recorder.query_history(query).await;
        let planned = recorder.plan_detail_requests(&history.spans);
        let tasks = Vec::from_iter(planned.into_iter().map(request));
        if !tasks.is_empty() {
            drop(history);
            let deadline = tokio::time::Instant::now() + DETAIL_WAIT;
            for task in tasks {
                // A late response is still stored, and serves the next request.
                let _ = tokio::time::timeout_at(deadline, task).await;
            }
            history = recorder.query_history(query).await;
        }
        for span in &mut history.spans {
            span.detail.take_if(|detail| detail.is_empty());
        }
        history
    }
}

/// Lists recent transitions, including the transitions that other members decided.
#[utoipa::path(
    get, path = "/v1/events", operation_id = "events",
    params(EventsQuery, ("until_ms" = Option<u64>, Query, description = "Returns only transitions until this time, in Unix milliseconds.")),
    responses((status = 200, body = EventsAnswer, description = "The matching transitions and the sequence number for the next request. Like an exported event, each transition also has `pop` and `tenant`. A Down has `detail` if its status code or error is known."))
)]
pub(super) async fn list_events(
    State(handles): State<Handles>,
    Params(params): Params<EventsQuery>,
) -> JsonResult<Value> {
    let journal_query = JournalQuery {
        after: params.after,
        since_ms: params.since_ms,
        until_ms: params.until_ms,
        name: parse_pattern(params.name.as_deref())?,
        limit: params.limit.unwrap_or(usize::MAX).min(EVENTS_PER_RESPONSE),
    };
    handles.gossip.wait_for_history().await;
    let recorder = &handles.inspector.recorder;
    let (records, last) = recorder.lock_journal().find_records(&journal_query);
    let downs = records
        .iter()
        .filter(|it| it.to == "down" && it.detail.is_none())
        .map(|it| it.since_ms);
    let mut details = HashMap::new();
    if let Some(since_ms) = downs.clone().min() {
        let query = HistoryQuery {
            since_ms,
            until_ms: downs.max(),
            name: params.name,
            ..HistoryQuery::default()
        };
        let spans = handles.query_history_with_details(&query).await.spans;
        let downs = spans.into_iter().filter(|span| span.kind == SpanKind::Down);
        details.extend(downs.filter_map(|it| Some(((it.origin, it.began_ms), it.detail?))));
    }
    let events = records.iter().map(|record| {
        let mut event = json!(recorder.labels().label(record));
        if record.to == "down"
            && let Some(detail) = details.remove(&(record.origin.clone(), record.since_ms))
        {
            event["detail"] = detail.into();
        }
        event
    });
    let events = Vec::from_iter(events);
    Ok(Json(json!({ "events": events, "last": last })))
}

/// Lists the origins whose verdict changed more than once since a given time.
#[utoipa::path(
    get, path = "/v1/flapping", params(Flapping), operation_id = "flapping",
    responses((status = 200, body = FlappingAnswer, description = "The flapping origins, each with its number of transitions."))
)]
pub(super) async fn list_flapping_origins(
    State(handles): State<Handles>,
    Params(Flapping { since_ms, until_ms }): Params<Flapping>,
) -> JsonResult<FlappingAnswer> {
    handles.gossip.wait_for_history().await;
    let journal = handles.inspector.recorder.lock_journal();
    let period = since_ms..=until_ms.unwrap_or(u64::MAX);
    let origins = journal.flapping_origins(&period, EVENTS_PER_RESPONSE);
    Ok(Json(FlappingAnswer { origins }))
}

/// Returns this server's history of Downs, avoidances, overrides, freezes and the brake.
#[utoipa::path(
    get, path = "/v1/history", params(HistoryQuery), operation_id = "history",
    responses((status = 200, body = ServerHistory, description = "The matching spans, and the periods in which the agent was running."))
)]
pub(super) async fn list_spans(
    State(handles): State<Handles>,
    Params(query): Params<HistoryQuery>,
) -> JsonResult<ServerHistory> {
    parse_pattern(query.name.as_deref())?;
    handles.gossip.wait_for_history().await;
    Ok(Json(handles.query_history_with_details(&query).await))
}
