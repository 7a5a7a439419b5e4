//! Parses the parameters of a request, and reports invalid ones.

use axum::Json;
use axum::extract::{FromRequestParts, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use serde::de::DeserializeOwned;

use super::authorize::ApiError;
use crate::limits::NAME_PATTERN_BYTES;

pub(super) type JsonResult<T> = Result<Json<T>, ApiError>;

pub(super) fn bad_request(error: impl ToString) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, error.to_string())
}

/// The parsed query parameters. Invalid ones cause a 400 response that describes the parse error.
pub(super) struct Params<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Params<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let query = Query::<T>::try_from_uri(&parts.uri);
        Ok(Self(query.map_err(|it| bad_request(it.body_text()))?.0))
    }
}

pub(super) fn parse_pattern(name: Option<&str>) -> Result<Option<glob::Pattern>, ApiError> {
    if name.is_some_and(|name| name.len() > NAME_PATTERN_BYTES) {
        return Err(bad_request(format!(
            "the origin name filter is longer than {NAME_PATTERN_BYTES} bytes; use a shorter pattern"
        )));
    }
    name.map(glob::Pattern::new).transpose().map_err(|error| {
        bad_request(format!(
            "the origin name filter is not a valid glob pattern: {error}"
        ))
    })
}
