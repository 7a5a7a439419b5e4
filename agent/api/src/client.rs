//! A blocking client for the admin API on the agent's Unix socket.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Method, StatusCode, header};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use crate::host::HostDiagnosis;
use crate::limits::{ANSWER_BYTES, QUERY_ANSWER, TIMEOUT};
use crate::outages::{OutageReport, OutagesQuery};
use crate::request::AdminCall;

/// The reason that a request to the agent failed.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The connection to the socket failed.
    #[error(
        "no agent answers on the admin socket {0}: {1}\n  help: check that the agent is running, \
         or select another socket with `--socket` or `--config`"
    )]
    ConnectFailed(PathBuf, io::Error),
    /// The user lacks the permission for the request.
    #[error(
        "permission denied for this request on the admin socket {0}\n  help: run the command as \
         root or as the agent's user, for example with `sudo -u watchfire`; members of admin.group \
         have read-only access"
    )]
    NotAllowed(PathBuf),
    /// The agent did not respond within this many seconds.
    #[error(
        "the agent on the admin socket {0} did not answer within {1} s\n  help: check the agent's \
         log, and check whether its process is suspended or its host is overloaded"
    )]
    Timeout(PathBuf, u64),
    /// The agent rejected the request with this message.
    #[error("{0}")]
    Refused(String),
}

/// Sends `call` to the agent on `socket` and deserializes the response.
///
/// # Errors
///
/// Fails if the connection fails, the request times out, or the agent rejects the request.
pub fn call_agent<T: DeserializeOwned>(socket: &Path, call: &AdminCall) -> Result<T, AdminError> {
    let timeout = match call {
        AdminCall::Query(_) => QUERY_ANSWER,
        _ => TIMEOUT,
    };
    call_route(socket, to_http_request(call), timeout)
}

/// Sends a GET request for `path` to the agent on `socket`, and returns the JSON response. The fields of
/// `query` that are not null become the query parameters.
///
/// # Errors
///
/// Fails like [`call_agent`].
pub fn fetch_route(socket: &Path, path: &str, query: &Value) -> Result<Value, AdminError> {
    let mut query = query.as_object().cloned().unwrap_or_default();
    query.retain(|_, value| !value.is_null());
    call_route(socket, with_query(Method::GET, path, &query), TIMEOUT)
}

/// Makes the agent on `socket` test its own process, and returns the results.
///
/// # Errors
///
/// Fails like [`call_agent`].
pub fn fetch_host_diagnosis(socket: &Path) -> Result<HostDiagnosis, AdminError> {
    call_route(socket, without_params(Method::GET, "/v1/host"), TIMEOUT)
}

/// Returns the outages that `query` selects, from the agent on `socket`.
///
/// # Errors
///
/// Fails like [`call_agent`].
pub fn fetch_outages(socket: &Path, query: &OutagesQuery) -> Result<OutageReport, AdminError> {
    let request = with_query(Method::GET, "/v1/outages", query);
    call_route(socket, request, TIMEOUT)
}

/// The method, the target and the body of a request.
type HttpRequest = (Method, String, String);

fn call_route<T: DeserializeOwned>(
    socket: &Path,
    request: HttpRequest,
    timeout: Duration,
) -> Result<T, AdminError> {
    let connection_error = |error: io::Error| match error.kind() {
        io::ErrorKind::PermissionDenied => AdminError::NotAllowed(socket.to_owned()),
        _ => AdminError::ConnectFailed(socket.to_owned(), error),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let answered = runtime.map_err(connection_error)?.block_on(async {
        tokio::time::timeout(timeout, send_http_request(socket, request)).await
    });
    let timed_out = |_| AdminError::Timeout(socket.to_owned(), timeout.as_secs());
    let (status, body) = answered.map_err(timed_out)?.map_err(connection_error)?;
    if status == StatusCode::OK {
        let invalid = |error| format!("the agent's response is invalid: {error}");
        return serde_json::from_slice(&body).map_err(|error| AdminError::Refused(invalid(error)));
    }
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    match (status, body["error"].as_str()) {
        (StatusCode::FORBIDDEN, _) => Err(AdminError::NotAllowed(socket.to_owned())),
        (_, Some(error)) => Err(AdminError::Refused(error.to_owned())),
        (status, None) => Err(AdminError::Refused(format!(
            "the agent responded with HTTP status {status}"
        ))),
    }
}

async fn send_http_request(socket: &Path, request: HttpRequest) -> io::Result<(StatusCode, Bytes)> {
    let (method, target, body) = request;
    let request = axum::http::Request::builder()
        .method(method)
        .uri(target)
        .header(header::HOST, "localhost")
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(body))
        .map_err(io::Error::other)?;
    let stream = UnixStream::connect(socket).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(io::Error::other)?;
    tokio::spawn(connection);
    let answer = sender.send_request(request).await.map_err(|error| {
        io::Error::other(format!(
            "the connection was closed ({error}); the agent may have reached its connection limit, \
             so retry in ten seconds"
        ))
    })?;
    let status = answer.status();
    let body = to_bytes(Body::new(answer.into_body()), ANSWER_BYTES)
        .await
        .map_err(io::Error::other)?;
    Ok((status, body))
}

fn without_params(method: Method, path: &str) -> HttpRequest {
    (method, path.to_owned(), String::new())
}

fn post_json(path: &str, body: &impl Serialize) -> HttpRequest {
    let body = json!(body).to_string();
    (Method::POST, path.to_owned(), body)
}

/// Returns a request without a body, which has the fields of `query` as its query parameters.
fn with_query(method: Method, path: &str, query: &impl Serialize) -> HttpRequest {
    let mut written = form_urlencoded::Serializer::new(String::new());
    for (key, value) in json!(query).as_object().into_iter().flatten() {
        match value {
            Value::String(text) => written.append_pair(key, text),
            other => written.append_pair(key, &other.to_string()),
        };
    }
    without_params(method, &format!("{path}?{}", written.finish()))
}

/// Returns the HTTP method, target and body for `call`.
fn to_http_request(call: &AdminCall) -> HttpRequest {
    let get = |path: &str| without_params(Method::GET, path);
    match call {
        AdminCall::Status => get("/v1/status"),
        AdminCall::StatusWithOverview => get("/v1/status?overview=true"),
        AdminCall::Origins => get("/v1/origins"),
        AdminCall::Added => get("/v1/added"),
        AdminCall::Add(origin) => post_json("/v1/added", origin),
        AdminCall::Remove(params) => with_query(Method::DELETE, "/v1/added", params),
        AdminCall::Diff => get("/v1/diff"),
        AdminCall::Screen(params) => with_query(Method::GET, "/v1/screen", params),
        AdminCall::Why(params) => with_query(Method::GET, "/v1/why", params),
        AdminCall::Overrides(params) => with_query(Method::GET, "/v1/overrides", params),
        AdminCall::Evictions => get("/v1/evictions"),
        AdminCall::Query(params) => with_query(Method::POST, "/v1/query", params),
        AdminCall::Reload(params) => with_query(Method::POST, "/v1/reload", params),
        AdminCall::Override(request) => post_json("/v1/overrides", request),
        AdminCall::Drain => without_params(Method::POST, "/v1/drain"),
        AdminCall::Undrain => without_params(Method::POST, "/v1/undrain"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EventsQuery, WhyQuery};

    #[test]
    fn query_parameters_are_percent_encoded() {
        let params = WhyQuery {
            origin: "a b&at_ms=1/ä?#".to_owned(),
            at_ms: None,
        };
        let (method, target, body) = to_http_request(&AdminCall::Why(params));
        assert_eq!(target, "/v1/why?origin=a+b%26at_ms%3D1%2F%C3%A4%3F%23");
        assert_eq!((method, body.as_str()), (Method::GET, ""));
        let (_, target, _) = with_query(Method::GET, "/v1/events", &EventsQuery::default());
        assert_eq!(target, "/v1/events?after=0&since_ms=0");
    }
}
