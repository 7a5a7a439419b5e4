//! The fixed parameters of every HTTP/2 connection: the preface, the settings and the stream id.

use crate::limits::{HEAD_BYTES, HTTP2_WINDOW_BYTES};

/// The client connection preface.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The size of the HPACK dynamic table. It is zero, so that an idle connection needs little memory.
pub(super) const TABLE_BYTES: u32 = 0;

/// The id of the first stream on a connection.
pub(super) const FIRST_STREAM: u32 = 1;

/// Returns the payload of the client's SETTINGS frame. It disables the dynamic table and push, and
/// sets the initial window and the maximum header list size.
pub(super) fn settings_payload() -> Vec<u8> {
    let pairs: [(u16, u32); 4] = [
        (1, TABLE_BYTES),
        (2, 0),
        (4, HTTP2_WINDOW_BYTES),
        (6, HEAD_BYTES as u32),
    ];
    pairs
        .iter()
        .flat_map(|(key, value)| [&key.to_be_bytes()[..], &value.to_be_bytes()].concat())
        .collect()
}
