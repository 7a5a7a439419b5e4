//! The part of a response body that body rules match, in any version of HTTP.

use watchfire_wire::Reason;

use super::coding::{Codings, DecodeEnd};
use crate::limits::{BODY_ENCODED_BYTES, BODY_SEEN_BYTES};

/// The number of compressed body bytes after which the probe first tries to decode them, to find
/// out whether it must read more. The threshold doubles after each attempt, so all attempts
/// together cost at most twice as much as the last one.
const FIRST_ATTEMPT_BYTES: u32 = 8 * 1_024;

/// Collects the beginning of an HTTP response body, for matching against the check's body rules.
#[derive(Debug)]
pub(crate) struct BodyPrefix {
    /// The body as it was received, without framing.
    bytes: Vec<u8>,
    /// The number of bytes to collect, or 0 if the check has no body rule.
    limit: u32,
    codings: Codings,
}

impl BodyPrefix {
    /// Creates a collector for `limit` bytes of an uncompressed body.
    pub(crate) fn new(limit: u32) -> Self {
        Self {
            bytes: Vec::new(),
            limit,
            codings: Codings::default(),
        }
    }

    /// Sets the `Content-Encoding` codings of the body. Call this before appending any body bytes.
    pub(crate) const fn set_codings(&mut self, codings: Codings) {
        if self.limit > 0 && codings.is_compressed() {
            self.codings = codings;
            self.limit = FIRST_ATTEMPT_BYTES;
        }
    }

    /// Appends `bytes` to the collected body, and discards any part that the body rules do not
    /// need.
    pub(crate) fn append(&mut self, mut bytes: &[u8]) {
        while self.bytes.len() < self.limit as usize && !bytes.is_empty() {
            let room = self.limit as usize - self.bytes.len();
            let (taken, rest) = bytes.split_at(room.min(bytes.len()));
            self.bytes.extend_from_slice(taken);
            bytes = rest;
            if self.is_full() && self.needs_more_input() {
                self.limit = (self.limit * 2).min(BODY_ENCODED_BYTES);
            }
        }
    }

    fn needs_more_input(&self) -> bool {
        if !self.codings.is_compressed() || self.limit >= BODY_ENCODED_BYTES {
            return false;
        }
        let (content, end) = self.codings.decode(&self.bytes);
        end != DecodeEnd::Invalid && content.len() < BODY_SEEN_BYTES as usize
    }

    /// Returns whether enough of the body has been collected to evaluate the body rules.
    pub(crate) const fn is_full(&self) -> bool {
        self.limit > 0 && self.bytes.len() >= self.limit as usize
    }

    /// Decodes the collected bytes, and tests the content with the predicate `holds`.
    ///
    /// # Errors
    ///
    /// Fails if the content does not match or cannot be decoded.
    pub(crate) fn verify(&self, holds: impl FnOnce(&[u8]) -> bool) -> Result<(), Reason> {
        // A response to HEAD names the coding of a body that it does not have.
        if !self.codings.is_compressed() || self.bytes.is_empty() {
            return holds(&self.bytes).then_some(()).ok_or(Reason::BadContent);
        }
        let (content, end) = self.codings.decode(&self.bytes);
        let mismatch = match end {
            DecodeEnd::Done => Reason::BadContent,
            DecodeEnd::Truncated if self.is_full() => Reason::BodyTooLarge,
            DecodeEnd::Truncated | DecodeEnd::Invalid => return Err(Reason::BadBody),
        };
        holds(&content).then_some(()).ok_or(mismatch)
    }
}

#[cfg(test)]
mod tests;
