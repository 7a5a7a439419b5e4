//! Passes a response to its exchange, and captures it on the way.

use super::boundary::NONE;
use crate::kind::{AnyExchange, Kind, Next};
use crate::limits::TRACED_RESPONSE_BYTES;
use crate::tape::{self, Recorder};

/// Feeds plaintext from the origin to the exchange, and captures it for the recorder and the
/// history.
pub(super) struct ResponseTap<'a> {
    pub(super) recorder: Option<&'a Recorder>,
    /// The time since the probe started, in microseconds.
    pub(super) elapsed_us: u32,
    pub(super) first_byte_us: &'a mut u32,
    /// The buffer for the first bytes of the response, or `None` if the history is disabled.
    pub(super) response_head: Option<&'a mut Vec<u8>>,
    /// Whether this probe can change the check's verdict.
    pub(super) may_transition: bool,
}

impl ResponseTap<'_> {
    /// Passes `bytes` to `exchange`, records the time of the first byte, and returns the exchange's
    /// result.
    pub(super) fn feed_exchange(
        &mut self,
        exchange: &mut AnyExchange,
        kind: &Kind,
        bytes: &[u8],
    ) -> Next {
        if let Some(recorder) = self.recorder {
            tape::record_received(recorder, bytes);
        }
        let next = exchange.receive(kind, bytes);
        if *self.first_byte_us == NONE && exchange.has_answered() {
            *self.first_byte_us = self.elapsed_us;
        }
        if let Some(response_head) = &mut self.response_head
            && (self.may_transition || exchange.is_down_at_once())
        {
            let room = TRACED_RESPONSE_BYTES.saturating_sub(response_head.len());
            response_head.extend_from_slice(&bytes[..bytes.len().min(room)]);
        }
        next
    }

    /// Passes further `bytes` of the same read to `exchange`, whose result so far is `before`.
    /// Returns the combined result.
    pub(super) fn continue_exchange(
        &mut self,
        before: Next,
        exchange: &mut AnyExchange,
        kind: &Kind,
        bytes: &[u8],
    ) -> Next {
        if matches!(before, Next::Pass { .. }) {
            let keep = exchange.receive_while_idle(bytes);
            return Next::Pass { keep };
        }
        match (before, self.feed_exchange(exchange, kind, bytes)) {
            (Next::Send, Next::More) => Next::Send,
            (_, after) => after,
        }
    }
}
