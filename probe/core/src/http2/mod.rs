//! A minimal HTTP/2 client (RFC 9113) with one request at a time, for `h2` and `grpc` checks.
//!
//! The client sends its whole request at once, and afterwards only acknowledgements. It disables
//! push and the HPACK dynamic table, and accepts only the minimum frame size. It buffers at most
//! one frame, one header block, the pending acknowledgements, and the table of a server that uses
//! one nevertheless.

mod client;
mod connection;
mod fields;
mod frame;
mod hpack;
mod huffman;
mod readable;
mod request;
mod static_table;
mod stream;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use client::Http2Client;
pub(crate) use fields::{CONNECTION_HEADERS, is_token_char, parse_content_length, parse_status};
pub(crate) use readable::to_readable;
pub(crate) use request::Http2Request;
pub(crate) use stream::ResponseHandler;

/// The ALPN identifier of HTTP/2.
pub(crate) const ALPN: &str = "h2";

/// The key that sets [`CheckDraft::reuses_http2`](crate::CheckDraft::reuses_http2). The caller
/// of [`Kind::read`](crate::Kind::read) consumes it.
pub(crate) const CONNECTION_KEYS: &[&str] = &["connection"];
