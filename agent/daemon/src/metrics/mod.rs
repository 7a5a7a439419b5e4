//! Serves `/metrics` in the format that the scraper requests: OpenMetrics, Prometheus text or
//! Prometheus protobuf.
//!
//! This module keeps no state. Each scrape queries the gossip thread once and reads the table and
//! the statistics of the probe threads.

mod native;
mod page;
mod series;
mod text;
mod writer;

use std::io;
use std::net::TcpListener;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::prometheus_protobuf::encode_to_vec;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use tokio::time::timeout;

use self::page::{FallbackPage, Page, read_heartbeat_age};
use crate::admin::connection_limits::LimitedListener;
use crate::admin::handles::Handles;
use crate::gossip::command::Command;
use crate::limits::{METRICS_CONNECTIONS, METRICS_PER_ADDRESS, METRICS_STATUS};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const PROTOBUF: &str = "application/vnd.google.protobuf; \
                        proto=io.prometheus.client.MetricFamily; encoding=delimited";

/// Spawns a task that serves `/metrics`, `/ready` and `/reachable` on `listener`.
pub(crate) fn serve_metrics(listener: TcpListener, handles: Handles) -> io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let app = Router::new()
        .route("/metrics", get(handle_scrape))
        .route("/ready", get(handle_ready))
        .route("/reachable", get(handle_reachable))
        .with_state(handles);
    let limits = (METRICS_CONNECTIONS, METRICS_PER_ADDRESS);
    tokio::spawn(async move {
        // The server runs until the runtime shuts down.
        let _ = axum::serve(LimitedListener::new(listener, limits), app).await;
    });
    Ok(())
}

async fn handle_ready(State(handles): State<Handles>) -> (StatusCode, &'static str) {
    let reply = handles.gossip.send_and_await_reply(Command::IsReady);
    let problem = match timeout(METRICS_STATUS, reply).await {
        Ok(Some(true)) => return (StatusCode::OK, "ready\n"),
        Ok(Some(false)) => "the agent has no verdicts yet\n",
        Ok(None) | Err(_) => "the agent is not running\n",
    };
    (StatusCode::SERVICE_UNAVAILABLE, problem)
}

/// Responds with 503 only on evidence, so that a fault of the agent cannot withdraw the server.
async fn handle_reachable(State(handles): State<Handles>) -> (StatusCode, &'static str) {
    let reply = handles.gossip.send_and_await_reply(Command::IsCutOff);
    match timeout(METRICS_STATUS, reply).await {
        Ok(Some(true)) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "this server reaches no origin, but other members do\n",
        ),
        _ => (StatusCode::OK, "reachable\n"),
    }
}

async fn handle_scrape(State(handles): State<Handles>, headers: HeaderMap) -> impl IntoResponse {
    let mut registry = Registry::with_prefix("watchfire");
    let page: Box<dyn Collector> = match timeout(METRICS_STATUS, handles.collect_status()).await {
        Ok(Some(status)) => Box::new(Page::new(*status, handles.inspector.clone())),
        Ok(None) => {
            return (
                StatusCode::SERVICE_UNAVAILABLE,
                [(header::CONTENT_TYPE, PROMETHEUS)],
                b"the agent is shutting down\n".to_vec(),
            );
        }
        // The heartbeat's age shows how long the gossip thread has been unresponsive.
        Err(_) => Box::new(FallbackPage(read_heartbeat_age(&handles.inspector))),
    };
    registry.register_collector(page);
    let accept = headers.get(header::ACCEPT).map(|value| value.as_bytes());
    let (content_type, body) = encode_registry(&registry, accept.unwrap_or_default());
    (StatusCode::OK, [(header::CONTENT_TYPE, content_type)], body)
}

/// Encodes `registry` in the format that the `Accept` header prefers. Returns the content type and
/// the body.
fn encode_registry(registry: &Registry, accept: &[u8]) -> (&'static str, Vec<u8>) {
    if accept.starts_with(b"application/vnd.google.protobuf") {
        let body = encode_to_vec(registry).expect("writing to a vector does not fail");
        return (PROTOBUF, body);
    }
    let mut page = String::new();
    encode(&mut page, registry).expect("writing to a string does not fail");
    if text::wants_open_metrics(accept) {
        (OPEN_METRICS, page.into_bytes())
    } else {
        (PROMETHEUS, text::to_prometheus_text(&page).into_bytes())
    }
}
