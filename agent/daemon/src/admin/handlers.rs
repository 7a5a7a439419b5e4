//! The handlers of the admin API. Their doc comments become the route descriptions in
//! `/openapi.json`.
//!
//! Each route sets `operation_id`, so that `/openapi.json` does not depend on function names.

use axum::extract::rejection::JsonRejection;
use axum::extract::{ConnectInfo, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use tokio::sync::oneshot;
use watchfire_api::{
    AddedOrigin, ConfirmationResponse, Diff, HistoryQuery, MemberProbeResult, NewOrigin,
    OriginQuery, OverrideRequest, OverrideResponse, OverrideStatus, OverridesQuery, Reload, Screen,
    ScreenQuery, Status, WhyDetails, WhyQuery,
};
use watchfire_table::{EntryName, Flags};

use super::authorize::ApiError;
use super::connection_limits::Client;
use super::extract::{JsonResult, Params, bad_request};
use super::handles::Handles;
use super::screen::summarize_table;
use crate::clock::now_ns;
use crate::credentials::admin_token::AccessLevel;
use crate::explanation::explain_details;
use crate::gossip::command::Command;
use crate::gossip::why::{apply_recorded_spans, rewind_explanation};
use crate::sources::request::{ControlRequest, ReloadScope};

/// Returns `reply`, or a 503 error if it is `None` because the agent is shutting down.
fn require_running<T>(reply: Option<T>) -> Result<T, ApiError> {
    let message = "the agent is shutting down";
    reply.ok_or_else(|| ApiError(StatusCode::SERVICE_UNAVAILABLE, message.into()))
}

async fn query_gossip<T>(
    handles: &Handles,
    command: impl FnOnce(oneshot::Sender<T>) -> Command,
) -> Result<T, ApiError> {
    require_running(handles.gossip.send_and_await_reply(command).await)
}

/// Responds with the message of a successful request, or with status 400.
fn confirm(result: Result<String, String>) -> JsonResult<ConfirmationResponse> {
    let message = result.map_err(bad_request)?;
    Ok(Json(ConfirmationResponse { message }))
}

/// The query parameters of `GET /v1/status`.
#[derive(Default, serde::Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(super) struct StatusQuery {
    /// If true, `local.overview` has the summary that `watchfire status` prints.
    overview: bool,
}

/// Returns the agent's status, including the POP's members, verdict counts and counters.
#[utoipa::path(
    get, path = "/v1/status", params(StatusQuery), operation_id = "status",
    responses((status = 200, body = Status, description = "The status of this agent and its view of the POP."))
)]
pub(super) async fn get_status(
    State(handles): State<Handles>,
    Params(query): Params<StatusQuery>,
) -> JsonResult<Status> {
    let mut snapshot = require_running(handles.collect_status_with_coverage().await)?;
    if query.overview {
        snapshot.status.local.overview = Some(summarize_table(&snapshot, &handles.inspector.table));
    }
    Ok(Json(snapshot.status))
}

/// Returns the data that `watchfire top` and the status page display.
///
/// If the request identifies a previous response, the agent returns only the changes since that
/// response. The number of concurrent long-polling requests is limited, and the agent answers
/// further requests immediately.
#[utoipa::path(
    get, path = "/v1/screen", params(ScreenQuery), operation_id = "screen",
    responses((status = 200, body = Screen, description = "The changes since the previous response, or the full state."))
)]
pub(super) async fn get_screen(
    State(handles): State<Handles>,
    Params(query): Params<ScreenQuery>,
) -> JsonResult<Screen> {
    let (gossip, inspector) = (&handles.gossip, &handles.inspector);
    let status = handles.collect_status_with_coverage();
    let screen = handles
        .screens
        .poll_screen(&query, gossip, inspector, status);
    require_running(screen.await).map(Json)
}

/// Lists the names of all origins that are configured on this agent.
///
/// The list includes the followed servers whose checks stay with their proxy, because overrides apply to them.
#[utoipa::path(
    get, path = "/v1/origins", operation_id = "origins",
    responses((status = 200, body = Vec<String>, description = "The names of the configured origins."))
)]
pub(super) async fn list_origins(State(handles): State<Handles>) -> JsonResult<Vec<String>> {
    query_gossip(&handles, Command::Names).await.map(Json)
}

/// Lists the origins that were added to this agent through the admin API.
///
/// The response contains only names and addresses, because other keys may hold secrets. To see how
/// an origin is checked, use `GET /v1/why`.
#[utoipa::path(
    get, path = "/v1/added", operation_id = "added",
    responses((status = 200, body = Vec<AddedOrigin>, description = "The name and address of each added origin."))
)]
pub(super) async fn list_added_origins(
    State(handles): State<Handles>,
) -> JsonResult<Vec<AddedOrigin>> {
    handles.added.list().await.map(Json).map_err(bad_request)
}

/// Adds an origin to this agent, or replaces an origin that was added earlier.
///
/// The agent persists the origin across restarts. The origin is not added to the other members.
#[utoipa::path(
    post, path = "/v1/added", request_body = NewOrigin, operation_id = "add",
    responses((status = 200, body = ConfirmationResponse, description = "The origin was added or replaced."))
)]
pub(super) async fn add_origin(
    State(handles): State<Handles>,
    body: Result<Json<NewOrigin>, JsonRejection>,
) -> JsonResult<ConfirmationResponse> {
    let Json(origin) = body.map_err(|rejection| bad_request(rejection.body_text()))?;
    confirm(handles.added.add(origin).await)
}

/// Removes an origin that was added to this agent through the admin API.
#[utoipa::path(
    delete, path = "/v1/added", params(OriginQuery), operation_id = "remove",
    responses((status = 200, body = ConfirmationResponse, description = "The origin was removed."))
)]
pub(super) async fn remove_origin(
    State(handles): State<Handles>,
    Params(query): Params<OriginQuery>,
) -> JsonResult<ConfirmationResponse> {
    confirm(handles.added.remove(&query.origin).await)
}

/// Explains an origin's current verdict, or its verdict at a past time.
///
/// The values of a check's query are hidden from a client that has only read access.
#[utoipa::path(
    get, path = "/v1/why", params(WhyQuery), operation_id = "why",
    responses((status = 200, body = WhyDetails, description = "The origin's verdict, its owner and its recent history."), (status = 404, description = "No origin with this name is configured on this agent."))
)]
pub(super) async fn explain_verdict(
    State(handles): State<Handles>,
    Extension(access): Extension<AccessLevel>,
    Params(WhyQuery { origin, at_ms }): Params<WhyQuery>,
) -> JsonResult<WhyDetails> {
    let Some(mut explanation) = require_running(handles.explain_origin(&origin).await)? else {
        let request = |reply| Command::Suggest(origin.clone(), reply);
        let similar = handles.gossip.send_and_await_reply(request).await;
        let help = match similar.filter(|it| !it.is_empty()) {
            Some(names) => format!("try one of these: {}", names.join(", ")),
            None => "`watchfire table dump` lists the configured origins, and `watchfire origin \
                     list` also shows overrides of origins that are not configured here"
                .to_owned(),
        };
        let message = format!("no origin is named \"{origin}\" in this agent's configuration");
        let message = format!("{message}\n  help: {help}");
        return Err(ApiError(StatusCode::NOT_FOUND, message));
    };
    handles.gossip.wait_for_history().await;
    let (inspector, recorder) = (&handles.inspector, &handles.inspector.recorder);
    inspector.add_history(&mut explanation, at_ms.unwrap_or(u64::MAX), access);
    let (mut why, entry_of) = (explanation.why, explanation.entry_of.as_deref());
    let configured = entry_of.unwrap_or(&origin);
    let present_owner = at_ms.map(|_| why.deciding_check.owner.clone());
    let mut query = HistoryQuery {
        name: Some(glob::Pattern::escape(&origin)),
        until_ms: at_ms,
        ..HistoryQuery::default()
    };
    if let Some(at_ms) = at_ms {
        // An address entry inherits the overrides of its origin, whose name is the start of its own.
        let query = HistoryQuery {
            name: Some(glob::Pattern::escape(configured) + "*"),
            since_ms: at_ms,
            ..query.clone()
        };
        let overrides = recorder.read(query, |snapshot| snapshot.overrides).await;
        rewind_explanation(&mut why, entry_of, at_ms, &overrides);
    }
    let generated = handles.config.borrow().generated.clone();
    why.told_by = generated.source_label_for(configured);
    if why.local.has_avoidance == Some(false) {
        why.local.avoidance_obstacle = generated.find_avoidance_obstacle(configured);
    }
    let mut details = WhyDetails {
        why,
        present_owner: present_owner.filter(|it| !it.is_empty()),
        ..WhyDetails::default()
    };
    let mut history = handles.query_history_with_details(&query).await;
    if history.truncated
        && let Some(at_ms) = at_ms
    {
        // Only spans that are missing at the explained time matter.
        query.since_ms = at_ms;
        history.truncated = recorder.query_history(&query).await.truncated;
    }
    apply_recorded_spans(&mut details, history, at_ms);
    if at_ms.is_none() {
        let is_entry = |name: &str| EntryName::parse(name).is_some_and(|it| it.origin == origin);
        let integrations = inspector.sync_monitor.integrations().into_iter();
        details.disputes = integrations.flat_map(|it| it.disputes).collect();
        details
            .disputes
            .retain(|it| it.origin == origin || is_entry(&it.origin));
        let entry = inspector.table.get(origin.as_bytes(), now_ns()).entry();
        let held = entry.filter(|it| it.flags.contains(Flags::FROZEN));
        details.why.held_verdict = held.map(|it| it.verdict.as_str().to_owned());
        details.explanation = Some(explain_details(&details));
    }
    Ok(Json(details))
}

/// Lists the active overrides and the active freeze, if there is one.
#[utoipa::path(
    get, path = "/v1/overrides", params(OverridesQuery), operation_id = "overrides",
    responses((status = 200, body = Vec<OverrideStatus>, description = "The overrides, each with its author and expiry time."))
)]
pub(super) async fn list_overrides(
    State(handles): State<Handles>,
    Params(query): Params<OverridesQuery>,
) -> JsonResult<Vec<OverrideStatus>> {
    let request = |reply| Command::Overrides(query.ended, reply);
    query_gossip(&handles, request).await.map(Json)
}

/// Lists the members that operators have evicted from the POP.
#[utoipa::path(
    get, path = "/v1/evictions", operation_id = "evictions",
    responses((status = 200, body = Vec<OverrideStatus>, description = "The evictions, each with its author and expiry time."))
)]
pub(super) async fn list_evictions(
    State(handles): State<Handles>,
) -> JsonResult<Vec<OverrideStatus>> {
    query_gossip(&handles, Command::Evictions).await.map(Json)
}

/// Probes an origin once from every member and returns each member's result.
///
/// The results do not change any verdict. The route requires write access because every member
/// sends a probe to the origin.
#[utoipa::path(
    post, path = "/v1/query", params(OriginQuery), operation_id = "query",
    responses((status = 200, body = Vec<MemberProbeResult>, description = "One probe result for each member and check."))
)]
pub(super) async fn probe_from_all_members(
    State(handles): State<Handles>,
    Params(query): Params<OriginQuery>,
) -> JsonResult<Vec<MemberProbeResult>> {
    let results = query_gossip(&handles, |reply| Command::Query(query.origin, reply)).await?;
    results.map(Json).map_err(bad_request)
}

/// Overrides origins, freezes the POP's verdicts, or removes members from the POP.
///
/// The agent persists the operation and replicates it to all other members.
#[utoipa::path(
    post, path = "/v1/overrides", request_body = OverrideRequest, operation_id = "decide",
    responses((status = 200, body = OverrideResponse, description = "The operation was applied."))
)]
pub(super) async fn apply_override(
    State(handles): State<Handles>,
    ConnectInfo(Client { caller: peer, .. }): ConnectInfo<Client>,
    body: Result<Json<OverrideRequest>, JsonRejection>,
) -> JsonResult<OverrideResponse> {
    let Json(request) = body.map_err(|rejection| bad_request(rejection.body_text()))?;
    let done = handles.apply_override(request, &peer.display_name()).await;
    done.map(Json).map_err(bad_request)
}

/// Returns the changes that a configuration reload would make, without applying them.
#[utoipa::path(
    get, path = "/v1/diff", operation_id = "diff",
    responses((status = 200, body = Diff, description = "The origins that a reload would add, change and remove."))
)]
pub(super) async fn get_reload_diff(State(handles): State<Handles>) -> JsonResult<Diff> {
    let diff = handles.requests.send_and_await_reply(ControlRequest::Diff);
    require_running(diff.await)?.map(Json).map_err(bad_request)
}

/// Reloads the agent's configuration and its origins files.
#[utoipa::path(
    post, path = "/v1/reload", params(Reload), operation_id = "reload",
    responses((status = 200, body = ConfirmationResponse, description = "A summary of the changes that the reload made."))
)]
pub(super) async fn reload_config(
    State(handles): State<Handles>,
    Params(Reload { allow_removals }): Params<Reload>,
) -> JsonResult<ConfirmationResponse> {
    let request = |reply| ControlRequest::Read(ReloadScope::All { allow_removals }, reply);
    let reply = handles.requests.send_and_await_reply(request).await;
    confirm(require_running(reply)?)
}

/// Makes this agent hand its checks over to other members and accept no new checks.
///
/// The agent responds immediately, without waiting for the handover to finish.
#[utoipa::path(
    post, path = "/v1/drain", operation_id = "drain",
    responses((status = 200, body = ConfirmationResponse, description = "The agent has started to drain."))
)]
pub(super) async fn start_drain(
    State(handles): State<Handles>,
) -> JsonResult<ConfirmationResponse> {
    send_gossip_command(&handles, Command::Drain(true), "draining").await
}

/// Makes a draining agent accept checks again.
#[utoipa::path(
    post, path = "/v1/undrain", operation_id = "undrain",
    responses((status = 200, body = ConfirmationResponse, description = "The agent accepts checks again."))
)]
pub(super) async fn stop_drain(State(handles): State<Handles>) -> JsonResult<ConfirmationResponse> {
    send_gossip_command(&handles, Command::Drain(false), "no longer draining").await
}

/// Sends `command` to the gossip thread, and responds with the message `done` without waiting for
/// the command to take effect.
async fn send_gossip_command(
    handles: &Handles,
    command: Command,
    done: &str,
) -> JsonResult<ConfirmationResponse> {
    require_running(handles.gossip.send(command).await.then_some(()))?;
    confirm(Ok(done.into()))
}
