//! An incremental parser for one HTTP/1.x response.
//!
//! The input may arrive in chunks of any size, and the result does not depend on their boundaries.
//! The parser stores only the part of the body that the check's rules inspect.

use watchfire_wire::Reason;

use super::content::BodyPrefix;
use super::head::{Framing, ResponseHead, START};
use super::matcher::HeadMatcher;
use crate::limits::{
    BODY_BYTES, CHUNK_LINE_BYTES, HEAD_BYTES, INTERIM_HEADS, TRAILER_BYTES, TRAILER_LINE_BYTES,
};

/// The progress of parsing an HTTP/1 response, after a chunk of received bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The response is incomplete.
    More,
    /// The response is complete, or enough of it has been read.
    Done {
        /// The final status.
        status: u16,
        /// Whether the connection can be reused for another request.
        keep_alive: bool,
    },
    /// The response is malformed or does not meet the check's expectations.
    Failed(Reason),
}

/// The incremental parser of one HTTP/1.x response.
#[derive(Debug)]
pub(super) struct Response {
    state: State,
    /// Whether the request was HEAD, so that the response has no body regardless of its headers.
    head_only: bool,
    keep_alive: bool,
    interim: u8,
    status: u16,
    /// The number of body bytes read so far, including framing.
    body: u64,
    /// The buffered bytes of a head that arrives in several chunks.
    partial: Vec<u8>,
    kept: BodyPrefix,
    /// The number of body bytes, including framing, after which the parser stops reading.
    limit_bytes: u64,
}

/// The part of the response that the parser is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The parser is in the status line or headers. `line` is the length of the current line so
    /// far.
    Head { line: u32 },
    /// The parser is in a body of known length, with this many bytes remaining.
    Length(u64),
    /// The parser is in a body that ends when the connection closes.
    UntilClose,
    /// The parser is in the hexadecimal size of a chunk.
    Size { value: u64, digits: u8 },
    /// The parser is in the whitespace after a chunk's size.
    Padding { value: u64 },
    /// The parser is in the extensions after a chunk's size.
    Extension { value: u64, length: u32 },
    /// The parser is between the CR and the LF that end a chunk's size line.
    SizeEnd { value: u64 },
    /// The parser is in the data of a chunk, with this many bytes remaining.
    Chunk(u64),
    /// The parser is in the line ending after a chunk's data.
    ChunkEnd { cr: bool },
    /// The parser is in the trailers. The fields are the total length of the trailers, the length
    /// of the current line, whether that line has a colon, and whether the last byte was a CR.
    Trailer {
        total: u32,
        line: u32,
        colon: bool,
        cr: bool,
    },
    /// The response has ended or failed.
    Ended,
}

impl Response {
    /// Creates a parser. `head_only` is set for a HEAD request. The parser stops reading the body
    /// once it has stored `keep` bytes of content (unless `keep` is 0) or has read `limit_bytes` bytes.
    #[must_use]
    pub(super) fn new(head_only: bool, keep: u32, limit_bytes: u64) -> Self {
        Self {
            state: State::Head { line: 0 },
            head_only,
            keep_alive: false,
            interim: 0,
            status: 0,
            body: 0,
            partial: Vec::new(),
            kept: BodyPrefix::new(keep),
            limit_bytes,
        }
    }

    /// Parses the next `bytes`. After `Done` or `Failed`, further input is ignored.
    pub(super) fn feed_bytes(&mut self, bytes: &[u8], matcher: &mut impl HeadMatcher) -> Progress {
        let mut rest = bytes;
        loop {
            if matches!(self.state, State::Head { .. }) {
                match self.parse_head(&mut rest, matcher) {
                    Progress::More if rest.is_empty() => return Progress::More,
                    Progress::More => {}
                    ended => return ended,
                }
            } else {
                return match self.parse_body(&mut rest) {
                    Progress::Done { status, keep_alive } => Progress::Done {
                        status,
                        // Extra bytes after the response make the connection unusable.
                        keep_alive: keep_alive && rest.is_empty(),
                    },
                    other => other,
                };
            }
        }
    }

    /// Handles the end of the stream, which completes only a body that is delimited by the close.
    pub(super) fn on_eof(&mut self) -> Progress {
        match self.state {
            State::UntilClose => self.finish_response(),
            _ => self.fail_response(Reason::ClosedEarly),
        }
    }

    /// Parses the status line and headers from `rest`. If the result is `More` and `rest` is not
    /// empty, the headers are complete and the caller must continue parsing in the new state.
    fn parse_head(&mut self, rest: &mut &[u8], matcher: &mut impl HeadMatcher) -> Progress {
        // Use the fast path if the whole head is in one chunk, which is nearly always the case.
        if self.partial.is_empty() && rest.starts_with(START) {
            match ResponseHead::parse_strict(rest, matcher) {
                Ok(Some((head, length))) => {
                    if length > HEAD_BYTES {
                        return self.fail_response(Reason::HeadersTooLarge);
                    }
                    let next = self.evaluate_head(&head, matcher);
                    *rest = &rest[length..];
                    return self.finish_head(next, rest.is_empty());
                }
                Ok(None) => matcher.discard_headers(),
                Err(reason) => return self.fail_response(reason),
            }
        }
        // Otherwise, scan for the end of the head, so that it is parsed only once it is complete.
        let State::Head { mut line } = self.state else {
            return Progress::More;
        };
        for (index, &byte) in rest.iter().enumerate() {
            let at = self.partial.len() + index;
            if at < START.len() && byte != START[at] {
                return self.fail_response(Reason::NotHttp);
            }
            if at >= HEAD_BYTES {
                return self.fail_response(Reason::HeadersTooLarge);
            }
            match byte {
                b'\n' if line == 0 => {
                    self.partial.extend_from_slice(&rest[..=index]);
                    *rest = &rest[index + 1..];
                    return self.parse_buffered_head(matcher, rest.is_empty());
                }
                b'\n' => line = 0,
                // The head parser rejects a bare CR within a line.
                b'\r' => {}
                _ => line += 1,
            }
        }
        self.partial.extend_from_slice(rest);
        self.state = State::Head { line };
        *rest = &[];
        Progress::More
    }

    /// Parses the complete head in `partial`. `last` is set if no input follows it.
    fn parse_buffered_head(&mut self, matcher: &mut impl HeadMatcher, last: bool) -> Progress {
        let bytes = core::mem::take(&mut self.partial);
        let parsed = match ResponseHead::parse_strict(&bytes, matcher) {
            Ok(Some((head, length))) if length == bytes.len() => Ok(head),
            Ok(_) => {
                matcher.discard_headers();
                ResponseHead::parse_lenient(&bytes, matcher)
            }
            Err(reason) => Err(reason),
        };
        let next = parsed.and_then(|head| self.evaluate_head(&head, matcher));
        self.finish_head(next, last)
    }

    /// Evaluates a parsed `head`, and returns the parser's next state.
    fn evaluate_head(
        &mut self,
        head: &ResponseHead,
        matcher: &mut impl HeadMatcher,
    ) -> Result<State, Reason> {
        if head.is_interim() {
            self.interim += 1;
            if self.interim > INTERIM_HEADS {
                return Err(Reason::NotHttp);
            }
            matcher.discard_headers();
            return Ok(State::Head { line: 0 });
        }
        self.status = head.status;
        // If the head fails the check, the body does not matter.
        matcher.evaluate_status(head.status)?;
        self.kept.set_codings(matcher.content_codings());
        self.keep_alive = head.keeps_alive();
        Ok(match head.framing(self.head_only) {
            Framing::None => State::Ended,
            Framing::Length(length) => State::Length(length),
            Framing::Chunked => State::Size {
                value: 0,
                digits: 0,
            },
            Framing::UntilClose => {
                self.keep_alive = false;
                State::UntilClose
            }
        })
    }

    fn finish_head(&mut self, next: Result<State, Reason>, last: bool) -> Progress {
        match next {
            Err(reason) => self.fail_response(reason),
            Ok(State::Ended) => {
                self.keep_alive &= last;
                self.finish_response()
            }
            Ok(state) => {
                self.state = state;
                Progress::More
            }
        }
    }

    /// Parses as much of the body as `rest` contains.
    fn parse_body(&mut self, rest: &mut &[u8]) -> Progress {
        while let Some((&byte, after)) = rest.split_first() {
            if self.has_read_enough() {
                break;
            }
            if self.body >= BODY_BYTES && !matches!(self.state, State::Ended) {
                return self.fail_response(Reason::BodyTooLarge);
            }
            match self.state {
                State::Length(left) => match self.consume_content(rest, left) {
                    0 => return self.finish_response(),
                    left => self.state = State::Length(left),
                },
                State::UntilClose => {
                    self.consume_content(rest, u64::MAX);
                }
                State::Chunk(left) => match self.consume_content(rest, left) {
                    0 => self.state = State::ChunkEnd { cr: false },
                    left => self.state = State::Chunk(left),
                },
                State::Ended | State::Head { .. } => return Progress::More,
                framing => {
                    self.body += 1;
                    *rest = after;
                    match next_chunk_state(framing, byte) {
                        Some(State::Ended) => return self.finish_response(),
                        Some(state) => self.state = state,
                        None => return self.fail_response(Reason::BadBody),
                    }
                }
            }
        }
        if self.has_read_enough() && !matches!(self.state, State::Ended | State::Head { .. }) {
            self.keep_alive = false;
            return self.finish_response();
        }
        Progress::More
    }

    /// Returns `true` if the rest of the body cannot change the result.
    fn has_read_enough(&self) -> bool {
        self.body >= self.limit_bytes || self.kept.is_full()
    }

    /// Consumes up to `left` content bytes from `rest`, within the read limit. Returns how many of
    /// the `left` bytes remain.
    fn consume_content(&mut self, rest: &mut &[u8], left: u64) -> u64 {
        let most = BODY_BYTES.min(self.limit_bytes) - self.body;
        let count = left.min(rest.len() as u64).min(most);
        self.body += count;
        self.kept
            .append(&rest[..usize::try_from(count).unwrap_or(rest.len())]);
        *rest = &rest[usize::try_from(count).unwrap_or(rest.len())..];
        left - count
    }

    /// Returns the stored beginning of the body.
    pub(super) const fn body_prefix(&self) -> &BodyPrefix {
        &self.kept
    }

    fn finish_response(&mut self) -> Progress {
        self.state = State::Ended;
        Progress::Done {
            status: self.status,
            keep_alive: self.keep_alive,
        }
    }

    fn fail_response(&mut self, reason: Reason) -> Progress {
        self.state = State::Ended;
        Progress::Failed(reason)
    }

    /// Returns the final status code, or 0 if it has not been received yet.
    #[must_use]
    pub(super) const fn status(&self) -> u16 {
        self.status
    }
}

/// The maximum number of hexadecimal digits in a chunk size, which keeps it within a `u64`.
const SIZE_DIGITS: u8 = 16;

/// Returns the state after one framing `byte` of a chunked body, or `None` if the byte is invalid.
fn next_chunk_state(state: State, byte: u8) -> Option<State> {
    Some(match (state, byte) {
        (State::Size { value, digits }, _) if byte.is_ascii_hexdigit() => {
            if digits == SIZE_DIGITS {
                return None;
            }
            let digit = char::from(byte).to_digit(16)?;
            State::Size {
                value: value * 16 + u64::from(digit),
                digits: digits + 1,
            }
        }
        (State::Size { digits: 0, .. }, _) => return None,
        (State::Size { value, .. } | State::Padding { value }, b'\n') => {
            state_after_chunk_size(value)
        }
        (State::Extension { value, .. } | State::SizeEnd { value }, b'\n') => {
            state_after_chunk_size(value)
        }
        (State::SizeEnd { .. }, _) => return None,
        (
            State::Size { value, .. } | State::Padding { value } | State::Extension { value, .. },
            b'\r',
        ) => State::SizeEnd { value },
        (State::Size { value, .. } | State::Padding { value }, b' ' | b'\t') => {
            State::Padding { value }
        }
        (State::Size { value, .. } | State::Padding { value }, b';') => {
            State::Extension { value, length: 0 }
        }
        (State::Extension { value, length }, _) if length < CHUNK_LINE_BYTES => State::Extension {
            value,
            length: length + 1,
        },
        (State::ChunkEnd { cr: false }, b'\r') => State::ChunkEnd { cr: true },
        (State::ChunkEnd { .. }, b'\n') => State::Size {
            value: 0,
            digits: 0,
        },
        (State::Trailer { line: 0, .. }, b'\n') => State::Ended,
        // A trailer line needs a name and a colon.
        (State::Trailer { colon: false, .. }, b'\n') => return None,
        (State::Trailer { line: 0, .. }, b':') => return None,
        (State::Trailer { cr: true, .. }, byte) if byte != b'\n' => return None,
        (
            State::Trailer {
                total, line, colon, ..
            },
            _,
        ) if total < TRAILER_BYTES => State::Trailer {
            total: total + 1,
            line: match byte {
                b'\n' => 0,
                b'\r' => line,
                _ if line >= TRAILER_LINE_BYTES => return None,
                _ => line + 1,
            },
            // A line that begins with whitespace continues the previous line.
            colon: byte != b'\n'
                && (colon
                    || byte == b':'
                    || line == 0 && total > 0 && matches!(byte, b' ' | b'\t')),
            cr: byte == b'\r',
        },
        _ => return None,
    })
}

fn state_after_chunk_size(value: u64) -> State {
    if value == 0 {
        State::Trailer {
            total: 0,
            line: 0,
            colon: false,
            cr: false,
        }
    } else {
        State::Chunk(value)
    }
}

#[cfg(test)]
mod tests;
