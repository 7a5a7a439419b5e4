//! Applies the origin's frames to the state of an HTTP/2 connection and of its current stream.
//!
//! Only complete frames are handled, so chunk boundaries do not affect the result. A violation of
//! RFC 9113 fails the probe with the corresponding reason. Frames that are valid but make no
//! progress, such as SETTINGS, PING and empty DATA, are limited in number.

use watchfire_wire::Reason;

use super::connection::{CONNECTION_WINDOW_BYTES, FIRST_STREAM, TABLE_BYTES};
use super::fields::{is_valid_field, parse_content_length, parse_status};
use super::frame::{self, FrameHeader};
use super::hpack::{Decoder, FIELD_OVERHEAD};
use crate::limits::{
    HEAD_BYTES, HEADERS, HTTP2_FRAME_BYTES, HTTP2_FRAMES, HTTP2_WINDOW_BYTES, INTERIM_HEADS,
};

/// The callbacks through which a check kind receives the parts of a response, in order.
pub(crate) trait ResponseHandler {
    /// Handles one response header.
    fn on_header(&mut self, name: &[u8], value: &[u8]);

    /// Discards the headers received so far, because they belong to an interim (1xx) response.
    fn discard_headers(&mut self);

    /// Handles the final `status`, after all of its headers.
    ///
    /// # Errors
    ///
    /// Fails if the status or the headers do not meet the check's expectations.
    fn on_status(&mut self, status: u16) -> Result<(), Reason>;

    /// Handles a part of the body. Returns `true` if no more of the body is needed.
    fn on_body(&mut self, content: &[u8]) -> bool;

    /// Handles one trailer field.
    fn on_trailer(&mut self, _name: &[u8], _value: &[u8]) {}
}

/// The part of the response that the stream's next frame belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Head,
    Body,
    /// The response is complete.
    Closed,
}

/// The state of the request's stream and of its connection.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) id: u32,
    /// The size of each request's body, in bytes.
    body_sent: i64,
    /// Whether the connection may carry another request, unless flow control prevents it.
    pub(super) is_kept: bool,
    decoder: Decoder,
    stage: Stage,
    /// Whether the request was HEAD, so that the response has no body regardless of its headers.
    head_only: bool,
    /// Whether the origin's initial SETTINGS frame has been received.
    has_settings: bool,
    /// Whether a HEADERS frame has been received.
    pub(super) answered: bool,
    /// The fragments of a header block that continues in a CONTINUATION frame.
    block: Vec<u8>,
    /// The END_STREAM flag of the incomplete header block, or `None` if there is no such block.
    unfinished: Option<bool>,
    interim: u8,
    pub(super) status: u16,
    /// The value of the `content-length` header, if any.
    length: Option<u64>,
    /// The number of content bytes received so far.
    body: u64,
    /// The number of DATA bytes that count against the receive window, including padding.
    flow: u32,
    /// The part of the connection's receive window that earlier streams have used, in bytes.
    earlier_flow: u32,
    /// Whether the origin has set its header table size since the last request. The next request
    /// must then confirm a size (RFC 9113, section 4.3.1).
    pub(super) owes_table_update: bool,
    /// The send windows of the connection and of the stream, in that order.
    windows: [i64; 2],
    /// The origin's `SETTINGS_INITIAL_WINDOW_SIZE`.
    initial_window: i64,
    /// The number of frames without content, which is limited to detect floods.
    contentless_frames: u32,
    /// The encoded acknowledgements that have not been sent yet.
    pub(super) acks: Vec<u8>,
}

/// The initial size of a flow control window (RFC 9113, section 6.9.2).
const FIRST_WINDOW: i64 = 65_535;

/// The maximum size of a flow control window.
const LARGEST_WINDOW: i64 = (1 << 31) - 1;

/// Applies incoming frames to the stream state, and forwards the response to a handler.
pub(super) struct StreamDriver<'a, H> {
    pub(super) stream: &'a mut Stream,
    pub(super) handler: &'a mut H,
}

impl Stream {
    /// Creates the first stream of a connection. See [`Http2Client::new`](super::Http2Client::new).
    pub(super) const fn new(head_only: bool, body_sent: usize, is_kept: bool) -> Self {
        let body_sent = body_sent as i64;
        Self {
            id: FIRST_STREAM,
            body_sent,
            is_kept,
            decoder: Decoder::new(TABLE_BYTES),
            stage: Stage::Head,
            head_only,
            has_settings: false,
            answered: false,
            block: Vec::new(),
            unfinished: None,
            interim: 0,
            status: 0,
            length: None,
            body: 0,
            flow: 0,
            earlier_flow: 0,
            owes_table_update: false,
            windows: [FIRST_WINDOW - body_sent; 2],
            initial_window: FIRST_WINDOW,
            contentless_frames: 0,
            acks: Vec::new(),
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.stage == Stage::Closed
    }

    /// Returns whether the response is complete, and the next request fits into the send windows.
    pub(super) fn can_open_next(&self) -> bool {
        self.is_kept
            && self.is_closed()
            && self.windows[0].min(self.initial_window) >= self.body_sent
    }

    /// Replaces the closed stream with the next one. Returns the number of bytes by which the
    /// connection's receive window must be extended, if an update is due.
    pub(super) fn open_next(&mut self) -> Option<u32> {
        self.id += 2;
        self.windows = [self.windows[0], self.initial_window].map(|it| it - self.body_sent);
        (self.stage, self.answered, self.length) = (Stage::Head, false, None);
        (self.interim, self.status, self.body) = (0, 0, 0);
        self.contentless_frames = 0;
        self.earlier_flow += core::mem::take(&mut self.flow);
        let is_due = self.earlier_flow >= CONNECTION_WINDOW_BYTES - HTTP2_WINDOW_BYTES;
        is_due.then(|| core::mem::take(&mut self.earlier_flow))
    }

    /// Verifies that a frame with the header `head` is allowed now and is within the size and flood
    /// limits.
    pub(super) fn validate_frame_header(&mut self, head: &FrameHeader) -> Result<(), Reason> {
        if !self.has_settings {
            match head.kind {
                frame::SETTINGS if head.stream == 0 && !head.has_flag(frame::ACK) => {}
                // A server may reject the connection before it sends its settings.
                frame::GOAWAY if head.stream == 0 => {}
                frame::DATA..=frame::CONTINUATION if head.length <= HTTP2_FRAME_BYTES => {
                    return Err(Reason::Http2Protocol);
                }
                _ => return Err(Reason::NotHttp2),
            }
        }
        if head.length > HTTP2_FRAME_BYTES {
            return Err(Reason::Http2FrameSize);
        }
        let is_continuation = head.kind == frame::CONTINUATION && head.stream == self.id;
        if self.unfinished.is_some() != is_continuation {
            return Err(Reason::Http2Protocol);
        }
        if head.kind != frame::DATA || head.length == 0 {
            self.contentless_frames += 1;
            if self.contentless_frames > HTTP2_FRAMES {
                return Err(Reason::Http2Flood);
            }
        }
        Ok(())
    }

    fn on_settings(&mut self, head: &FrameHeader, payload: &[u8]) -> Result<(), Reason> {
        const HEADER_TABLE_SIZE: u16 = 1;
        const ENABLE_PUSH: u16 = 2;
        const INITIAL_WINDOW_SIZE: u16 = 4;
        const MAX_FRAME_SIZE: u16 = 5;
        if head.stream != 0 {
            return Err(Reason::Http2Protocol);
        }
        if head.has_flag(frame::ACK) {
            return require_frame_size(payload.is_empty());
        }
        let (settings, rest) = payload.as_chunks::<6>();
        require_frame_size(rest.is_empty())?;
        for &[a, b, c, d, e, f] in settings {
            let value = u32::from_be_bytes([c, d, e, f]);
            match u16::from_be_bytes([a, b]) {
                HEADER_TABLE_SIZE => self.owes_table_update = true,
                // A server must not enable push.
                ENABLE_PUSH => require_protocol_rule(value == 0)?,
                INITIAL_WINDOW_SIZE => {
                    let value = i64::from(value);
                    let window = self.windows[1] + value - self.initial_window;
                    if value > LARGEST_WINDOW || window > LARGEST_WINDOW {
                        return Err(Reason::Http2FlowControl);
                    }
                    self.windows[1] = window;
                    self.initial_window = value;
                }
                MAX_FRAME_SIZE => require_protocol_rule((1 << 14..1 << 24).contains(&value))?,
                _ => {}
            }
        }
        self.has_settings = true;
        frame::write_frame(frame::SETTINGS, frame::ACK, 0, &[], &mut self.acks);
        Ok(())
    }

    fn on_ping(&mut self, head: &FrameHeader, payload: &[u8]) -> Result<(), Reason> {
        require_protocol_rule(head.stream == 0)?;
        require_frame_size(payload.len() == 8)?;
        if !head.has_flag(frame::ACK) {
            frame::write_frame(frame::PING, frame::ACK, 0, payload, &mut self.acks);
        }
        Ok(())
    }

    /// Handles a GOAWAY frame. It fails the probe unless it reports no error and lets this request
    /// complete.
    fn on_goaway(&mut self, head: &FrameHeader, payload: &[u8]) -> Result<(), Reason> {
        require_protocol_rule(head.stream == 0)?;
        let (numbers, _) = payload.as_chunks::<4>();
        let [last, error, ..] = numbers else {
            return Err(Reason::Http2FrameSize);
        };
        let last = u32::from_be_bytes(*last) & 0x7fff_ffff;
        self.is_kept = false;
        if last < self.id || *error != [0; 4] {
            return Err(Reason::Http2Goaway);
        }
        Ok(())
    }

    fn on_window_update(&mut self, head: &FrameHeader, payload: &[u8]) -> Result<(), Reason> {
        let bytes = payload.try_into().map_err(|_| Reason::Http2FrameSize)?;
        let more = i64::from(u32::from_be_bytes(bytes) & 0x7fff_ffff);
        require_protocol_rule(more > 0 && head.stream <= self.id)?;
        if (1..self.id).contains(&head.stream) {
            return Ok(());
        }
        let window = &mut self.windows[usize::from(head.stream == self.id)];
        *window += more;
        if *window > LARGEST_WINDOW {
            return Err(Reason::Http2FlowControl);
        }
        Ok(())
    }

    /// Returns `true` if the request method and the status code allow a response body.
    const fn has_content(&self) -> bool {
        !self.head_only && !matches!(self.status, 204 | 304)
    }

    /// Handles the end of the stream. Returns `true` unless the connection needs the further frames.
    fn on_end_stream(&mut self) -> Result<bool, Reason> {
        if self.has_content() && self.length.is_some_and(|length| length != self.body) {
            return Err(Reason::BadBody);
        }
        self.stage = Stage::Closed;
        Ok(!self.is_kept)
    }
}

impl<H: ResponseHandler> StreamDriver<'_, H> {
    /// Handles one complete frame. Returns `true` if no more of the response is needed.
    pub(super) fn handle_frame(
        &mut self,
        head: &FrameHeader,
        payload: &[u8],
    ) -> Result<bool, Reason> {
        let stream = &mut *self.stream;
        match head.kind {
            frame::DATA => return self.on_data(head, payload),
            frame::HEADERS => return self.on_headers(head, payload),
            frame::CONTINUATION => {
                let ends = stream.unfinished.ok_or(Reason::Http2Protocol)?;
                return self.on_header_fragment(head, payload, ends);
            }
            frame::SETTINGS => stream.on_settings(head, payload)?,
            frame::PING => stream.on_ping(head, payload)?,
            frame::GOAWAY => stream.on_goaway(head, payload)?,
            frame::WINDOW_UPDATE => stream.on_window_update(head, payload)?,
            frame::PRIORITY => {
                require_protocol_rule(head.stream != 0)?;
                require_frame_size(payload.len() == 5)?;
            }
            frame::RST_STREAM => {
                require_frame_size(payload.len() == 4)?;
                require_protocol_rule((1..=stream.id).contains(&head.stream))?;
                // A server may reset a stream after its complete response.
                if head.stream == stream.id && !stream.is_closed() {
                    return Err(Reason::Http2Reset);
                }
            }
            frame::PUSH_PROMISE => return Err(Reason::Http2Protocol),
            // Unknown frame types must be ignored.
            _ => {}
        }
        Ok(false)
    }

    fn on_data(&mut self, head: &FrameHeader, payload: &[u8]) -> Result<bool, Reason> {
        let stream = &mut *self.stream;
        require_protocol_rule(head.stream == stream.id && stream.stage == Stage::Body)?;
        stream.flow += head.length as u32;
        if stream.flow > HTTP2_WINDOW_BYTES {
            return Err(Reason::Http2FlowControl);
        }
        let content = head.strip_padding(payload)?;
        stream.body += content.len() as u64;
        let too_long = stream.length.is_some_and(|length| stream.body > length);
        if !content.is_empty() && (too_long || !stream.has_content()) {
            return Err(Reason::BadBody);
        }
        let enough = self.handler.on_body(content);
        if head.has_flag(frame::END_STREAM) {
            return self.stream.on_end_stream();
        }
        Ok(enough)
    }

    fn on_headers(&mut self, head: &FrameHeader, payload: &[u8]) -> Result<bool, Reason> {
        require_protocol_rule(head.stream == self.stream.id && !self.stream.is_closed())?;
        self.stream.answered = true;
        let mut block = head.strip_padding(payload)?;
        if head.has_flag(frame::WITH_PRIORITY) {
            block = block.get(5..).ok_or(Reason::Http2FrameSize)?;
        }
        self.on_header_fragment(head, block, head.has_flag(frame::END_STREAM))
    }

    /// Handles one fragment of a header block, and decodes the block once it is complete. `ends` is
    /// the END_STREAM flag.
    fn on_header_fragment(
        &mut self,
        head: &FrameHeader,
        piece: &[u8],
        ends: bool,
    ) -> Result<bool, Reason> {
        let stream = &mut *self.stream;
        if stream.block.len() + piece.len() > HEAD_BYTES {
            return Err(Reason::HeadersTooLarge);
        }
        if !head.has_flag(frame::END_HEADERS) {
            stream.block.extend_from_slice(piece);
            stream.unfinished = Some(ends);
            return Ok(false);
        }
        stream.unfinished = None;
        if stream.block.is_empty() {
            return self.on_header_block(piece, ends);
        }
        stream.block.extend_from_slice(piece);
        let block = core::mem::take(&mut stream.block);
        self.on_header_block(&block, ends)
    }

    /// Decodes and validates a complete header block, which holds response headers or trailers.
    fn on_header_block(&mut self, block: &[u8], ends: bool) -> Result<bool, Reason> {
        let stream = &mut *self.stream;
        let in_head = stream.stage == Stage::Head;
        let (mut size, mut count) = (0, 0);
        let mut status = None;
        let mut length = None;
        let handler = &mut *self.handler;
        stream.decoder.decode(block, |name, value| {
            size += name.len() + value.len() + FIELD_OVERHEAD;
            count += 1;
            if size > HEAD_BYTES || count > HEADERS {
                return Err(Reason::HeadersTooLarge);
            }
            if name.first() == Some(&b':') {
                // The only pseudo-header allowed is a single `:status` before all other fields.
                require_protocol_rule(in_head && count == 1 && name == b":status")?;
                status = Some(parse_status(value).ok_or(Reason::Http2Protocol)?);
                return Ok(());
            }
            require_protocol_rule(is_valid_field(name, value))?;
            if in_head {
                if name == b"content-length" {
                    let number = parse_content_length(value).ok_or(Reason::BadBody)?;
                    if length.is_some_and(|length| length != number) {
                        return Err(Reason::BadBody);
                    }
                    length = Some(number);
                }
                handler.on_header(name, value);
            } else {
                handler.on_trailer(name, value);
            }
            Ok(())
        })?;
        if !in_head {
            require_protocol_rule(ends)?;
            return stream.on_end_stream();
        }
        let status = status.ok_or(Reason::Http2Protocol)?;
        if status < 200 {
            // HTTP/2 has no status 101, and an interim response must not end the stream.
            require_protocol_rule(status != 101 && !ends)?;
            stream.interim += 1;
            if stream.interim > INTERIM_HEADS {
                return Err(Reason::Http2Flood);
            }
            handler.discard_headers();
            return Ok(false);
        }
        stream.status = status;
        stream.length = length;
        handler.on_status(status)?;
        stream.stage = Stage::Body;
        if ends {
            stream.on_end_stream()
        } else {
            Ok(false)
        }
    }
}

/// Fails with a protocol error unless `holds` is true.
const fn require_protocol_rule(holds: bool) -> Result<(), Reason> {
    if holds {
        Ok(())
    } else {
        Err(Reason::Http2Protocol)
    }
}

/// Fails with a frame size error unless `holds` is true.
const fn require_frame_size(holds: bool) -> Result<(), Reason> {
    if holds {
        Ok(())
    } else {
        Err(Reason::Http2FrameSize)
    }
}
