//! Serves `/v1/outages`: collects the histories of the members, and builds the report.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use tokio::time::Instant;
use watchfire_api::{HistoryQuery, OutageReport, OutagesQuery};
use watchfire_config::pattern::matches_name;

use super::authorize::ApiError;
use super::browser::is_browser;
use super::extract::{JsonResult, Params, bad_request, parse_pattern};
use super::handles::Handles;
use crate::clock;
use crate::limits::{OUTAGES_PER_RESPONSE, OUTAGES_ROUND_INTERVAL};
use crate::member_history::{MemberHistories, Share};
use crate::outages::{Pools, Sources, build_report, select_gap_filler};

const DEFAULT_LIMIT: usize = 1_000;

/// A report for the status pages, with its start and the earliest start of the next one.
pub(super) struct SharedReport {
    params: OutagesQuery,
    began: Instant,
    next: Instant,
    report: OutageReport,
}

/// Lists the outages of the POP, and summarizes the downtime of origins and pools.
///
/// Unless `local` is true, the agent requests the history of every other member.
#[utoipa::path(
    get, path = "/v1/outages", params(OutagesQuery), operation_id = "outages",
    responses((status = 200, body = OutageReport, description = "The outages, their summary, and the members that did not answer."))
)]
pub(super) async fn list_outages(
    State(handles): State<Handles>,
    headers: HeaderMap,
    Params(params): Params<OutagesQuery>,
) -> JsonResult<OutageReport> {
    let arrived = Instant::now();
    if params.name.is_some() || !is_browser(&headers) {
        return compile_report(&handles, params).await.map(Json);
    }
    // All pages that wait share one report, so a command waits for at most one of theirs.
    let mut last = handles.outages.for_pages.lock().await;
    if let Some(last) = &*last {
        if last.params == params && last.began >= arrived {
            return Ok(Json(last.report.clone()));
        }
        tokio::time::sleep_until(last.next).await;
    }
    let began = Instant::now();
    let report = compile_report(&handles, params.clone()).await?;
    *last = Some(SharedReport {
        params,
        began,
        next: Instant::now() + began.elapsed().min(Duration::from_secs(2)),
        report: report.clone(),
    });
    Ok(Json(report))
}

async fn compile_report(handles: &Handles, params: OutagesQuery) -> Result<OutageReport, ApiError> {
    let pattern = parse_pattern(params.name.as_deref())?;
    if params.until_ms.is_some_and(|it| it < params.since_ms) {
        return Err(bad_request(
            "the period is empty, because since_ms is after until_ms",
        ));
    }
    let limit = OUTAGES_PER_RESPONSE.min(params.limit.unwrap_or(DEFAULT_LIMIT));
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
            collect(handles, &query).await,
        ),
    };
    handles.gossip.wait_for_history().await;
    let slot = Arc::clone(&service.builder).acquire_owned().await;
    let inspector = Arc::clone(&handles.inspector);
    let (offset, recorder) = (params.offset.unwrap_or(0), &handles.inspector.recorder);
    let report = recorder.read(query.clone(), move |snapshot| {
        let (_slot, now_ms) = (slot, clock::wall_ms());
        let mut histories = members.answered;
        histories.push(snapshot.describe());
        let entries = inspector.table.entries();
        let names = Vec::from_iter(entries.iter().filter_map(|it| str::from_utf8(&it.0).ok()));
        let pools = Pools::new(&names, |name| {
            pattern.as_ref().is_none_or(|it| matches_name(it, name))
        });
        drop(entries);
        let sources = Sources::new(&histories, |origin, visit| snapshot.scan(origin, visit));
        let mut report = build_report(&sources, &pools, &query, (offset, limit), now_ms);
        let own = snapshot.describe();
        if own.truncated
            && let Err(index) = report.truncated.binary_search(&own.node)
        {
            report.truncated.insert(index, own.node);
        }
        report.unanswered = members.unanswered;
        report
    });
    Ok(report.await)
}

/// Requests what each member has decided, and from one member what this agent has missed.
async fn collect(handles: &Handles, query: &HistoryQuery) -> MemberHistories {
    let mut next_round = handles.outages.next_round.lock().await;
    tokio::time::sleep_until(*next_round).await;
    *next_round = Instant::now() + OUTAGES_ROUND_INTERVAL;
    drop(next_round);

    let client = &handles.members;
    let decided = client.fetch_member_history(None, query, Share::Decided);
    let mut members = decided.await;
    let own = handles.inspector.recorder.list_periods();
    let now_ms = own.periods.last().map_or(0, |period| period.ended_ms);
    if let Some((name, gaps)) = select_gap_filler(&own, &members.answered, query, now_ms) {
        let filler = client.fetch_member_history(Some(name), query, Share::During(gaps));
        let filler = filler.await;
        members.answered.extend(filler.answered);
        members.unanswered.extend(filler.unanswered);
    }
    members
}
