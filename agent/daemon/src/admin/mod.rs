//! The admin API, which serves JSON over HTTP on the Unix socket and optionally on TCP. The
//! subcommands and the status page are its clients.
//!
//! Any user who can connect to the socket has read access. Write access requires root or the
//! agent's own user on the socket, and the admin token on TCP.

mod authorize;
mod browser;
pub(crate) mod connection_limits;
mod extract;
mod handlers;
pub(crate) mod handles;
mod history;
mod host;
pub(crate) mod inspector;
pub(crate) mod outages;
mod overrides;
mod page;
pub(crate) mod screen;
pub(crate) mod socket;

use std::sync::Arc;

use axum::http::StatusCode;
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::routing::{get, post};
use axum::{Json, Router};
use tokio::task::AbortHandle;
use utoipa::OpenApi;

use self::authorize::{ApiError, authorize_request};
use self::connection_limits::{Acceptor, Client, LimitedListener};
use self::handlers as h;
use self::handles::Handles;
use crate::credentials::admin_token::AdminToken;
use crate::limits::{ADMIN_CONNECTIONS, ADMIN_PER_USER};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Watchfire's admin API",
        description = "The admin API reports the state of one agent and its POP, and accepts \
                       operator commands. Requests and responses use JSON over HTTP. An error \
                       response is an object whose `error` field contains the error message.",
        license(name = "MIT OR Apache-2.0")
    ),
    paths(
        h::get_status,
        host::diagnose_host,
        h::get_screen,
        h::list_origins,
        h::list_added_origins,
        h::add_origin,
        h::remove_origin,
        h::explain_verdict,
        history::list_events,
        history::list_spans,
        history::list_flapping_origins,
        outages::list_outages,
        h::list_overrides,
        h::list_evictions,
        h::probe_from_all_members,
        h::get_reload_diff,
        h::apply_override,
        h::reload_config,
        h::start_drain,
        h::stop_drain
    )
)]
struct ApiDocument;

/// Spawns a task that serves the admin API on `listener`, and returns a handle that stops the task.
/// TCP clients must present `token`.
pub(crate) fn serve_admin_api<D: Acceptor>(
    listener: D,
    handles: Handles,
    token: Option<AdminToken>,
) -> AbortHandle {
    let limited = LimitedListener::new(listener, (ADMIN_CONNECTIONS, ADMIN_PER_USER));
    let app = api_router(handles, token).into_make_service_with_connect_info::<Client>();
    let serving = tokio::spawn(async move {
        // The server runs until the task is aborted.
        let _ = axum::serve(limited, app).await;
    });
    serving.abort_handle()
}

fn api_router(handles: Handles, token: Option<AdminToken>) -> Router {
    Router::new()
        .route("/v1/status", get(h::get_status))
        .route("/v1/host", get(host::diagnose_host))
        .route("/v1/screen", get(h::get_screen))
        .route("/v1/origins", get(h::list_origins))
        .route(
            "/v1/added",
            get(h::list_added_origins)
                .post(h::add_origin)
                .delete(h::remove_origin),
        )
        .route("/v1/why", get(h::explain_verdict))
        .route("/v1/events", get(history::list_events))
        .route("/v1/history", get(history::list_spans))
        .route("/v1/flapping", get(history::list_flapping_origins))
        .route("/v1/outages", get(outages::list_outages))
        .route(
            "/v1/overrides",
            get(h::list_overrides).post(h::apply_override),
        )
        .route("/v1/evictions", get(h::list_evictions))
        .route("/v1/query", post(h::probe_from_all_members))
        .route("/v1/diff", get(h::get_reload_diff))
        .route("/v1/reload", post(h::reload_config))
        .route("/v1/drain", post(h::start_drain))
        .route("/v1/undrain", post(h::stop_drain))
        .route(
            "/openapi.json",
            get(|| async { Json(ApiDocument::openapi()) }),
        )
        .fallback(|| async {
            let message =
                "the admin API has no route with this path; /openapi.json lists the routes";
            ApiError(StatusCode::NOT_FOUND, message.into())
        })
        .method_not_allowed_fallback(|| async {
            let message =
                "this route does not support the HTTP method; /openapi.json lists the methods";
            ApiError(StatusCode::METHOD_NOT_ALLOWED, message.into())
        })
        .layer(from_fn_with_state(token.map(Arc::new), authorize_request))
        .with_state(handles)
        .merge(page::static_file_router())
        .layer(map_response(page::add_security_headers))
        .layer(from_fn(browser::limit_browsers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openapi_document_lists_exactly_the_served_routes() {
        let document = serde_json::to_value(ApiDocument::openapi()).unwrap();
        let paths = document["paths"].as_object().unwrap();
        let described: Vec<_> = paths.keys().map(String::as_str).collect();
        let text = include_str!("mod.rs");
        let routed: Vec<_> = text
            .split(".route(")
            .filter_map(|call| call.trim_start().strip_prefix("\"/v1")?.split('"').next())
            .map(|rest| format!("/v1{rest}"))
            .collect();
        assert_eq!(described.len(), routed.len(), "{described:?} {routed:?}");
        assert!(
            routed.iter().all(|path| described.contains(&path.as_str())),
            "{described:?}"
        );
        // Every schema reference resolves.
        let text = document.to_string();
        for (at, _) in text.match_indices("#/components/schemas/") {
            let name = text[at + 21..].split('"').next().unwrap();
            assert!(!document["components"]["schemas"][name].is_null(), "{name}");
        }
    }
}
