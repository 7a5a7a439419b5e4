//! The syntax of HTTP header names and values.

use crate::http2::is_token_char;

/// The headers that a check cannot set directly, because they are generated from other keys.
pub(super) const FORBIDDEN: &[&str] =
    &["host", "connection", "content-length", "transfer-encoding"];

/// Returns `true` if `name` is a valid header name.
pub(super) fn is_valid_header_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(is_token_char)
}

/// Returns `true` if `value` is allowed as the value of a request header.
pub(super) fn is_valid_header_value(value: &str) -> bool {
    value
        .bytes()
        .all(|byte| byte == b' ' || byte == b'\t' || byte.is_ascii_graphic())
}
