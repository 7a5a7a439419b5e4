//! The fixed parameters of every HTTP/2 connection: the preface, the settings and the stream id.

use crate::limits::{HEAD_BYTES, HTTP2_WINDOW_BYTES};

/// The client connection preface.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The size of the HPACK dynamic table that the client accepts, which is the protocol's default.
/// The client announces zero, so that an idle connection needs little memory, but some servers
/// ignore that setting.
pub(super) const TABLE_BYTES: usize = 4_096;

/// The connection's receive window. The client extends it once half of it is used, because servers
/// treat frequent small updates as abuse. The other half is the whole window of a stream.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 2 * HTTP2_WINDOW_BYTES;

/// The id of the first stream on a connection.
pub(super) const FIRST_STREAM: u32 = 1;

/// Returns the payload of the client's SETTINGS frame. It disables the dynamic table and push, and
/// sets the initial window and the maximum header list size.
pub(super) fn settings_payload() -> Vec<u8> {
    let pairs: [(u16, u32); 4] = [
        (1, 0),
        (2, 0),
        (4, HTTP2_WINDOW_BYTES),
        (6, HEAD_BYTES as u32),
    ];
    pairs
        .iter()
        .flat_map(|(key, value)| [&key.to_be_bytes()[..], &value.to_be_bytes()].concat())
        .collect()
}
