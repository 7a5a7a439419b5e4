//! Authorizes requests to the admin API by Unix user or bearer token, and limits their body size.

use std::sync::Arc;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use nix::unistd::geteuid;

use super::browser;
use super::connection_limits::{Caller, Client};
use crate::credentials::admin_token::{AccessLevel, AdminToken};
use crate::limits::{ADMIN_BODY_BYTES, REFUSED_BODY_BYTES};

/// An error response with an HTTP status and a message, which is sent as `{"error": message}`.
#[derive(Debug)]
pub(super) struct ApiError(pub(super) StatusCode, pub(super) String);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0, Json(serde_json::json!({ "error": self.1 }))).into_response()
    }
}

/// The prefix of an `Authorization` header value that carries a bearer token.
const BEARER: &[u8] = b"Bearer ";

/// Forwards `request` to the next handler if `peer` is authorized and the body is within the size
/// limit, with the peer's [`AccessLevel`] as an extension. Otherwise responds with an error.
pub(super) async fn authorize_request(
    State(token): State<Option<Arc<AdminToken>>>,
    ConnectInfo(Client { caller: peer, .. }): ConnectInfo<Client>,
    request: Request,
    next: Next,
) -> Response {
    let allowed = check_permission(token.as_deref(), peer, &request);
    if allowed.is_err() {
        tracing::debug!(
            ?peer,
            method = %request.method(),
            "refused an unauthorized admin API request"
        );
    }
    // Read the body even if the request is rejected, because a response that is sent before the
    // whole request has been read may never reach the client. Unauthorized clients get a smaller
    // limit.
    let body_limit = match allowed {
        Ok(_) => ADMIN_BODY_BYTES,
        Err(_) => REFUSED_BODY_BYTES,
    };
    let (mut head, body) = request.into_parts();
    let body = to_bytes(body, body_limit).await;
    match (allowed, body) {
        (Err(refusal), _) => refusal.into_response(),
        (Ok(access), Ok(body)) => {
            head.extensions.insert(access);
            next.run(Request::from_parts(head, Body::from(body))).await
        }
        (Ok(_), Err(_)) => {
            let message = format!(
                "failed to read the request body, which is limited to {ADMIN_BODY_BYTES} bytes"
            );
            ApiError(StatusCode::PAYLOAD_TOO_LARGE, message).into_response()
        }
    }
}

/// Returns the access level of `peer`, or the error response if it may not perform `request`.
///
/// Unix socket clients are authorized by their user ID, and TCP clients by `token`.
fn check_permission(
    token: Option<&AdminToken>,
    peer: Caller,
    request: &Request,
) -> Result<AccessLevel, ApiError> {
    let forbid = |message: &str| Err(ApiError(StatusCode::FORBIDDEN, message.into()));
    if let Some(reason) = browser::cross_site_rejection(request.headers()) {
        return forbid(reason);
    }
    let is_read_only = matches!(*request.method(), Method::GET | Method::HEAD);
    match (peer, token) {
        (Caller::User(uid), _) if uid == 0 || uid == geteuid().as_raw() => Ok(AccessLevel::Change),
        // The socket's file permissions allowed this user to connect, which grants read access.
        (Caller::User(_), _) if is_read_only => Ok(AccessLevel::Read),
        (Caller::User(_), _) => {
            forbid("permission denied: only root and the agent's user may make changes")
        }
        (Caller::Address(_), Some(token)) => {
            let presented = request.headers().get(header::AUTHORIZATION);
            // The authentication scheme is case-insensitive (RFC 9110, section 11.1).
            let presented = presented.and_then(|it| it.as_bytes().split_at_checked(BEARER.len()));
            let presented = presented.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(BEARER));
            match presented.and_then(|(_, presented)| token.verify_credential(presented)) {
                Some(AccessLevel::Change) => Ok(AccessLevel::Change),
                Some(AccessLevel::Read) if is_read_only => Ok(AccessLevel::Read),
                Some(AccessLevel::Read) => forbid(
                    "this key is read-only; to make changes, send the token from admin.token_file",
                ),
                None => Err(ApiError(
                    StatusCode::UNAUTHORIZED,
                    "the token is missing or invalid; send the token from admin.token_file in the \
                     header `Authorization: Bearer TOKEN`"
                        .into(),
                )),
            }
        }
        (Caller::Address(_), None) => {
            forbid("requests over TCP are refused because no admin token is configured")
        }
    }
}
