//! Builds the client's first flight: the preface, the settings and the complete request.

use super::connection::{CONNECTION_WINDOW_BYTES, FIRST_STREAM, PREFACE, settings_payload};
use super::frame::{self, END_HEADERS, END_STREAM, FrameHeader};
use super::hpack;
use crate::limits::{
    BODY_SENT_BYTES, HEADERS_SENT, HEADERS_SENT_BYTES, HOST_BYTES, HTTP2_FRAME_BYTES, PATH_BYTES,
    USER_AGENT_BYTES,
};

/// The contents of one HTTP/2 request.
pub(crate) struct Http2Request<'a> {
    pub(crate) method: &'a str,
    pub(crate) tls: bool,
    pub(crate) path: &'a str,
    pub(crate) authority: &'a str,
    pub(crate) user_agent: &'a str,
    /// The fixed headers that the check's kind sends.
    pub(crate) plain: &'a [(&'a str, &'a str)],
    /// The check's custom headers, which may contain secrets.
    pub(crate) own: &'a [(String, String)],
    pub(crate) body: &'a [u8],
}

impl Http2Request<'_> {
    /// Serializes the preface, the settings and the request. The user agent is truncated to its
    /// limit, and its invalid characters are removed.
    pub(crate) fn build(&self) -> Box<[u8]> {
        let mut out = PREFACE.to_vec();
        frame::write_frame(frame::SETTINGS, 0, 0, &settings_payload(), &mut out);
        // The connection's window must be raised separately from that of the stream.
        let more = CONNECTION_WINDOW_BYTES - 65_535;
        frame::write_frame(frame::WINDOW_UPDATE, 0, 0, &more.to_be_bytes(), &mut out);
        let block = self.encode_header_block();
        let (flags, body) = (END_HEADERS, self.body);
        let ends = if body.is_empty() { END_STREAM } else { 0 };
        frame::write_frame(frame::HEADERS, flags | ends, FIRST_STREAM, &block, &mut out);
        if !body.is_empty() {
            frame::write_frame(frame::DATA, END_STREAM, FIRST_STREAM, body, &mut out);
        }
        out.into_boxed_slice()
    }

    fn encode_header_block(&self) -> Vec<u8> {
        let mut block = Vec::new();
        let mut put = |name: &str, value: &str| hpack::encode_field(name, value, false, &mut block);
        put(":method", self.method);
        put(":scheme", if self.tls { "https" } else { "http" });
        put(":authority", self.authority);
        put(":path", self.path);
        let agent: String = self
            .user_agent
            .chars()
            .filter(|&c| c == ' ' || c.is_ascii_graphic())
            .take(USER_AGENT_BYTES)
            .collect();
        let is_own = |name: &str| {
            self.own
                .iter()
                .any(|(own, _)| own.eq_ignore_ascii_case(name))
        };
        for &(name, value) in [("user-agent", agent.as_str())].iter().chain(self.plain) {
            if !is_own(name) {
                put(name, value);
            }
        }
        if !self.body.is_empty() {
            put("content-length", &self.body.len().to_string());
        }
        for (name, value) in self.own {
            hpack::encode_field(&name.to_ascii_lowercase(), value, true, &mut block);
        }
        block
    }
}

/// Appends the request of the first flight `prepared` to `out`, for the stream `id`. If
/// `updates_table` is set, its header block starts with a dynamic table size update.
pub(super) fn append_repeated_request(
    prepared: &[u8],
    id: u32,
    updates_table: bool,
    out: &mut Vec<u8>,
) {
    let mut rest = &prepared[PREFACE.len()..];
    while let Some(head) = FrameHeader::parse(rest) {
        let payload;
        (payload, rest) = rest[frame::HEAD_BYTES..].split_at(head.length);
        if head.kind == frame::HEADERS && updates_table {
            let block = [&[hpack::EMPTY_TABLE_UPDATE], payload].concat();
            frame::write_frame(head.kind, head.flags, id, &block, out);
        } else if head.stream == FIRST_STREAM {
            frame::write_frame(head.kind, head.flags, id, payload, out);
        }
    }
}

// The request headers fit into one frame, and so does the body.
const _: () = assert!(BODY_SENT_BYTES <= HTTP2_FRAME_BYTES);
const _: () = assert!(
    PATH_BYTES + HOST_BYTES + USER_AGENT_BYTES + HEADERS_SENT_BYTES + 8 * HEADERS_SENT + 512
        <= HTTP2_FRAME_BYTES
);
const _: () = assert!(CONNECTION_WINDOW_BYTES > 65_535);
