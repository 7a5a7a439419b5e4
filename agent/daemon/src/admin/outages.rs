//! Serves `/v1/outages`: collects the histories of the members, and builds the report.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use tokio::time::Instant;
use watchfire_api::{HistoryQuery, OutageReport, OutagesQuery};
use watchfire_config::pattern::matches_name;

use super::authorize::ApiError;
use super::extract::{bad_request, extract_query, parse_pattern};
use super::handles::Handles;
use crate::clock;
use crate::limits::{OUTAGES_PER_RESPONSE, OUTAGES_ROUND_INTERVAL};
use crate::member_history::{MemberHistories, Share};
use crate::outages::{Pools, build_report, select_gap_filler};

const DEFAULT_LIMIT: usize = 1_000;

/// Lists the outages of the POP, and summarizes the downtime of origins and pools.
///
/// Unless `local` is true, the agent requests the history of every other member.
#[utoipa::path(
    get, path = "/v1/outages", params(OutagesQuery), operation_id = "outages",
    responses((status = 200, body = OutageReport, description = "The outages, their summary, and the members that did not answer."))
)]
pub(super) async fn list_outages(
    State(handles): State<Handles>,
    query: Result<Query<OutagesQuery>, QueryRejection>,
) -> Result<Json<OutageReport>, ApiError> {
    let params = extract_query(query)?;
    let pattern = parse_pattern(params.name.as_deref())?;
    if params.until_ms.is_some_and(|it| it < params.since_ms) {
        return Err(bad_request(
            "the period is empty, because since_ms is after until_ms",
        ));
    }
    let limit = params
        .limit
        .unwrap_or(DEFAULT_LIMIT)
        .min(OUTAGES_PER_RESPONSE);
    let query = HistoryQuery {
        since_ms: params.since_ms,
        until_ms: params.until_ms,
        name: params.name,
        ..HistoryQuery::default()
    };

    let service = &handles.outages;
    let (_round, members) = match params.local {
        true => (None, MemberHistories::default()),
        false => (
            Some(service.rounds.acquire().await),
            collect(&handles, &query).await,
        ),
    };
    handles.wait_for_history().await;
    let slot = Arc::clone(&service.builder).acquire_owned().await;
    let inspector = Arc::clone(&handles.inspector);
    let build = move || {
        let (_slot, now_ms) = (slot, clock::wall_ms());
        let mut histories = members.answered;
        histories.push(inspector.recorder.query_history(&query));
        let entries = inspector.table.entries();
        let names = Vec::from_iter(entries.iter().filter_map(|it| str::from_utf8(&it.0).ok()));
        let pools = Pools::new(&names, |name| {
            pattern.as_ref().is_none_or(|it| matches_name(it, name))
        });
        let mut report = build_report(&histories, &pools, &query, limit, now_ms);
        report.unanswered = members.unanswered;
        report
    };
    let report = tokio::task::spawn_blocking(build).await;
    report.map(Json).map_err(|error| {
        let message = format!("failed to build the report: {error}");
        ApiError(StatusCode::INTERNAL_SERVER_ERROR, message)
    })
}

/// Requests what each member has decided, and from one member what this agent has missed.
async fn collect(handles: &Handles, query: &HistoryQuery) -> MemberHistories {
    let mut next_round = handles.outages.next_round.lock().await;
    tokio::time::sleep_until(*next_round).await;
    *next_round = Instant::now() + OUTAGES_ROUND_INTERVAL;
    drop(next_round);

    let client = &handles.members;
    let mut members = client
        .fetch_member_history(None, query, Share::Decided)
        .await;
    let periods_only = HistoryQuery {
        until_ms: Some(0),
        ..HistoryQuery::default()
    };
    let own = handles.inspector.recorder.query_history(&periods_only);
    let now_ms = own.periods.last().map_or(0, |period| period.ended_ms);
    if let Some((name, gaps)) = select_gap_filler(&own, &members.answered, query, now_ms) {
        let filler = client.fetch_member_history(Some(name), query, Share::During(gaps));
        let filler = filler.await;
        members.answered.extend(filler.answered);
        members.unanswered.extend(filler.unanswered);
    }
    members
}
