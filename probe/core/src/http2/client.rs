//! The HTTP/2 client of one connection, which carries one request at a time.

use watchfire_wire::Reason;

use super::connection::FIRST_STREAM;
use super::frame::{self, Frames};
use super::request::append_repeated_request;
use super::stream::{ResponseHandler, Stream, StreamDriver};
use crate::limits::{BODY_SENT_KEPT_BYTES, HTTP2_IDLE_ACK_BYTES};
use crate::outcome::Next;

/// The progress of parsing an HTTP/2 response, after a chunk of received bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamProgress {
    /// The response is incomplete.
    More,
    /// The response is complete, or enough of it has been read.
    Done,
    /// The response is malformed or does not meet the check's expectations.
    Failed(Reason),
}

/// The client side of one HTTP/2 connection.
#[derive(Debug)]
pub(crate) struct Http2Client {
    frames: Frames,
    stream: Stream,
    sending: Sending,
    /// The frames that are sent on an idle connection. The buffer is allocated only once.
    queued: Vec<u8>,
}

/// The data that the client sends next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sending {
    /// Nothing is sent, because the connection is not established yet.
    Nothing,
    /// The prepared request is being sent.
    Request,
    /// A later request, or the acknowledgements of an idle connection, are being sent.
    Queued,
    /// The request has been sent, and only acknowledgements follow.
    Acks,
}

impl Http2Client {
    /// Creates a client whose requests have `body_sent` bytes of body. `head_only` is set for HEAD
    /// requests, and `reuses` if the connection should carry further requests.
    pub(crate) const fn new(head_only: bool, body_sent: usize, reuses: bool) -> Self {
        Self {
            frames: Frames {
                partial: Vec::new(),
            },
            stream: Stream::new(
                head_only,
                body_sent,
                reuses && body_sent <= BODY_SENT_KEPT_BYTES,
            ),
            sending: Sending::Nothing,
            queued: Vec::new(),
        }
    }

    /// Makes the first request the outgoing data, once the connection is established.
    pub(crate) fn on_connected(&mut self) {
        if self.sending == Sending::Nothing {
            self.sending = Sending::Request;
        }
    }

    /// Records that the outgoing bytes have been sent.
    pub(crate) fn on_sent(&mut self) {
        if self.sending == Sending::Acks {
            self.stream.acks.clear();
        }
        self.queued.clear();
        self.sending = Sending::Acks;
    }

    /// Returns the bytes to send now. `prepared` is the connection's first request.
    pub(crate) fn outgoing_bytes<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
        match self.sending {
            Sending::Nothing => &[],
            Sending::Request => prepared,
            Sending::Queued => &self.queued,
            Sending::Acks => &self.stream.acks,
        }
    }

    /// Parses the next `bytes` and passes the response to `handler`. Any result other than `More`
    /// is final.
    pub(crate) fn feed_bytes(
        &mut self,
        bytes: &[u8],
        handler: &mut impl ResponseHandler,
    ) -> StreamProgress {
        let mut driver = StreamDriver {
            stream: &mut self.stream,
            handler,
        };
        match self.frames.feed_bytes(bytes, &mut driver) {
            // An error after the complete response affects only the connection.
            end if self.stream.is_closed() => {
                self.stream.is_kept &= end == Ok(false);
                StreamProgress::Done
            }
            Ok(false) => StreamProgress::More,
            Ok(true) => StreamProgress::Done,
            Err(reason) => StreamProgress::Failed(reason),
        }
    }

    /// Returns the probe's next step after `progress`. `evaluate` verifies a finished response.
    pub(crate) fn next_step(
        &self,
        progress: StreamProgress,
        evaluate: impl FnOnce() -> Result<(), Reason>,
    ) -> Next {
        let has_acks = self.sending == Sending::Acks && !self.stream.acks.is_empty();
        match progress {
            StreamProgress::More if has_acks => Next::Send,
            StreamProgress::More => Next::More,
            StreamProgress::Done => evaluate().map_or_else(Next::Fail, |()| Next::Pass {
                keep: self.is_reusable(),
            }),
            // The origin may be retiring the connection, or earlier requests may have caused the
            // error, so a new connection decides.
            StreamProgress::Failed(reason)
                if self.stream.id > FIRST_STREAM
                    && (!self.stream.answered || is_protocol_error(reason)) =>
            {
                Next::Stale(reason)
            }
            StreamProgress::Failed(reason) => Next::Fail(reason),
        }
    }

    /// Parses `bytes` that follow a complete response. Returns `true` if the connection can still
    /// carry another request.
    pub(crate) fn feed_while_idle(&mut self, bytes: &[u8]) -> bool {
        self.feed_bytes(bytes, &mut NoResponse);
        self.is_reusable()
    }

    fn is_reusable(&self) -> bool {
        self.stream.can_open_next() && self.stream.acks.len() <= HTTP2_IDLE_ACK_BYTES
    }

    /// Makes the pending acknowledgements the outgoing data. Returns `false` if there are none.
    pub(crate) fn prepare_idle_acks(&mut self, prepared: &[u8]) -> bool {
        let has_acks = !self.stream.acks.is_empty();
        if has_acks {
            self.queue_acks(prepared);
        }
        has_acks
    }

    /// Repeats the request `prepared` on a new stream, and makes it the outgoing data.
    pub(crate) fn open_next_stream(&mut self, prepared: &[u8]) {
        self.queue_acks(prepared);
        if let Some(received) = self.stream.open_next() {
            let increment = received.to_be_bytes();
            frame::write_frame(frame::WINDOW_UPDATE, 0, 0, &increment, &mut self.queued);
        }
        let updates_table = core::mem::take(&mut self.stream.owes_table_update);
        append_repeated_request(prepared, self.stream.id, updates_table, &mut self.queued);
    }

    fn queue_acks(&mut self, prepared: &[u8]) {
        if self.queued.capacity() == 0 {
            // A later request is shorter than the first, which includes the preface.
            (self.queued).reserve_exact(prepared.len() + HTTP2_IDLE_ACK_BYTES);
        }
        self.queued.append(&mut self.stream.acks);
        self.sending = Sending::Queued;
    }

    /// Returns `true` once a response head has begun, even an interim one. The SETTINGS exchange
    /// does not count.
    pub(crate) const fn has_answered(&self) -> bool {
        self.stream.answered
    }

    /// Returns the final status code, or 0 if it has not been received yet.
    pub(crate) const fn status(&self) -> u16 {
        self.stream.status
    }
}

/// Returns whether `reason` is an error of the HTTP/2 layer, as opposed to an unwanted response.
const fn is_protocol_error(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Http2Protocol
            | Reason::Http2FrameSize
            | Reason::Http2FlowControl
            | Reason::Http2Compression
            | Reason::Http2Flood
            | Reason::Http2Goaway
            | Reason::Http2Reset
    )
}

/// The handler of a closed stream, which receives no part of a response.
struct NoResponse;

impl ResponseHandler for NoResponse {
    fn on_header(&mut self, _name: &[u8], _value: &[u8]) {}

    fn discard_headers(&mut self) {}

    fn on_status(&mut self, _status: u16) -> Result<(), Reason> {
        Err(Reason::Http2Protocol)
    }

    fn on_body(&mut self, _content: &[u8]) -> bool {
        true
    }
}
