//! Parses the parameters of a request, and reports invalid ones.

use axum::Json;
use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;

use super::authorize::ApiError;
use crate::limits::NAME_PATTERN_BYTES;

pub(super) type JsonResult<T> = Result<Json<T>, ApiError>;

pub(super) type QueryResult<T> = Result<Query<T>, QueryRejection>;

pub(super) fn bad_request(error: impl ToString) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, error.to_string())
}

/// Returns the parsed query parameters, or a 400 response that describes the parse error.
pub(super) fn extract_query<T>(query: QueryResult<T>) -> Result<T, ApiError> {
    match query {
        Ok(Query(query)) => Ok(query),
        Err(rejection) => Err(bad_request(rejection.body_text())),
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
