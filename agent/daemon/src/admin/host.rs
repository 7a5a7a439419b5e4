//! Reports the conditions of the agent's process and of its host.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use tokio::sync::Mutex;
use watchfire_api::HostDiagnosis;

use super::authorize::ApiError;
use super::extract::JsonResult;
use super::handles::Handles;
use crate::diagnosis::diagnose_running_agent;

/// Tests the limits, the sandbox and the network namespace of the agent's process, for `watchfire doctor`.
#[utoipa::path(
    get, path = "/v1/host", operation_id = "host",
    responses((status = 200, body = HostDiagnosis, description = "The result of each test."))
)]
pub(super) async fn diagnose_host(State(handles): State<Handles>) -> JsonResult<HostDiagnosis> {
    // The tests read files, so a hung file system must not occupy more than one thread.
    static RUNNING: Mutex<()> = Mutex::const_new(());
    let guard = RUNNING.lock().await;
    let inspector = handles.inspector;
    let diagnosis = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        let config = &inspector.initial_config;
        diagnose_running_agent(config, &inspector.statistics, inspector.check_host)
    });
    diagnosis.await.map(Json).map_err(|error| {
        let message = format!("failed to test the agent's process: {error}");
        ApiError(StatusCode::INTERNAL_SERVER_ERROR, message)
    })
}
