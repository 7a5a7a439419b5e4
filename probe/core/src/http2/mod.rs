//! A minimal HTTP/2 client (RFC 9113) with one request per connection, for `h2` and `grpc` checks.
//!
//! The client sends its whole request at once, and afterwards only acknowledgements. It disables
//! push and the HPACK dynamic table, and accepts only the minimum frame size. It buffers at most
//! one frame, one header block and the pending acknowledgements.

mod client;
mod connection;
mod frame;
mod hpack;
mod huffman;
mod readable;
mod request;
mod static_table;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use client::{Http2Client, ResponseHandler, StreamProgress};
pub(crate) use readable::to_readable;
pub(crate) use request::{FORBIDDEN, Http2Request};

/// The ALPN identifier of HTTP/2.
pub(crate) const ALPN: &str = "h2";
