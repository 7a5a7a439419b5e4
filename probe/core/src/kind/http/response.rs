//! Reads one HTTP/1.x response: its status, and where it ends.
//!
//! Bytes come in as they arrive, in pieces of any size; the result does not
//! depend on where they were cut. The body is measured; of its content only as
//! much is kept as a check looks at.

use watchfire_wire::Reason;

use super::content::BodyPrefix;
use super::head::{Framing, HeadProgress, ResponseHead, START};
use super::judge::Wanted;
use crate::limits::{
    BODY_BYTES, CHUNK_LINE_BYTES, HEAD_BYTES, INTERIM_HEADS, TRAILER_BYTES, TRAILER_LINE_BYTES,
};

/// What is known after some bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The response goes on.
    More,
    /// The response ended.
    Done {
        /// The final status.
        status: u16,
        /// Whether the connection may carry another request.
        keep_alive: bool,
    },
    /// It is not a response, or not one that ends well.
    Failed(Reason),
}

/// A response being read.
#[derive(Debug)]
pub(super) struct Response {
    state: State,
    /// The request was HEAD: there is no body whatever the head says.
    head_only: bool,
    keep_alive: bool,
    interim: u8,
    status: u16,
    /// Bytes of the body so far, framing included.
    body: u64,
    /// The current head's bytes, if it did not come in one piece.
    partial: Vec<u8>,
    kept: BodyPrefix,
    /// A body of so many bytes, framing included, is read no further.
    enough: u64,
}

/// Where in the response the next byte belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// In a head, with so many bytes in its current line.
    Head { line: u32 },
    /// In a body of known length, with so many bytes to come.
    Length(u64),
    /// In a body that the connection's end will end.
    UntilClose,
    /// In a chunk's size.
    Size { value: u64, digits: u8 },
    /// In the space after a chunk's size.
    Padding { value: u64 },
    /// In what follows a chunk's size on its line.
    Extension { value: u64, length: u32 },
    /// Between the two bytes of that line's end.
    SizeEnd { value: u64 },
    /// In a chunk, with so many bytes to come.
    Chunk(u64),
    /// In the line end after a chunk.
    ChunkEnd { cr: bool },
    /// In the trailer: bytes so far, bytes in the current line, whether a colon was
    /// among them, and whether the last byte began a line's end.
    Trailer {
        total: u32,
        line: u32,
        colon: bool,
        cr: bool,
    },
    /// Over.
    Ended,
}

impl Response {
    /// A response to a request whose method was HEAD, or another. So many
    /// bytes of its content are kept, and then, or after so many bytes of its
    /// body, the rest is not read.
    #[must_use]
    pub(super) fn new(head_only: bool, keep: u32, enough: u64) -> Self {
        Self {
            state: State::Head { line: 0 },
            head_only,
            keep_alive: false,
            interim: 0,
            status: 0,
            body: 0,
            partial: Vec::new(),
            kept: BodyPrefix::new(keep),
            enough,
        }
    }

    /// Takes the next bytes. After `Done` or `Failed` nothing more is read.
    pub(super) fn feed(&mut self, bytes: &[u8], wanted: &mut impl Wanted) -> Progress {
        let mut rest = bytes;
        loop {
            if matches!(self.state, State::Head { .. }) {
                match self.head(&mut rest, wanted) {
                    Progress::More if rest.is_empty() => return Progress::More,
                    Progress::More => {}
                    ended => return ended,
                }
            } else {
                return match self.body(&mut rest) {
                    Progress::Done { status, keep_alive } => Progress::Done {
                        status,
                        // Bytes after the end belong to no request of ours.
                        keep_alive: keep_alive && rest.is_empty(),
                    },
                    other => other,
                };
            }
        }
    }

    /// The origin closed its side.
    pub(super) fn eof(&mut self) -> Progress {
        let state = core::mem::replace(&mut self.state, State::Ended);
        if state == State::UntilClose {
            return Progress::Done {
                status: self.status,
                keep_alive: false,
            };
        }
        Progress::Failed(Reason::ClosedEarly)
    }

    /// Reads (the rest of) one head. `More` with bytes left means that it
    /// ended and that the next state reads on.
    fn head(&mut self, rest: &mut &[u8], wanted: &mut impl Wanted) -> Progress {
        // Nearly always the whole head is here in one piece.
        if self.partial.is_empty() && rest.starts_with(START) {
            match ResponseHead::quick(rest, wanted) {
                Ok(HeadProgress::Whole(head, length)) => {
                    if length > HEAD_BYTES {
                        return self.fail(Reason::HeadersTooLarge);
                    }
                    let next = self.begin(&head, wanted);
                    *rest = &rest[length..];
                    return self.after_head(next, rest.is_empty());
                }
                Ok(HeadProgress::Unclear) => wanted.again(),
                Err(reason) => return self.fail(reason),
            }
        }
        // Otherwise its end is looked for byte by byte, and only then is it
        // parsed: once, however many pieces it came in.
        let State::Head { mut line } = self.state else {
            return Progress::More;
        };
        for (index, &byte) in rest.iter().enumerate() {
            let at = self.partial.len() + index;
            if at < START.len() && byte != START[at] {
                return self.fail(Reason::NotHttp);
            }
            if at >= HEAD_BYTES {
                return self.fail(Reason::HeadersTooLarge);
            }
            match byte {
                b'\n' if line == 0 => {
                    self.partial.extend_from_slice(&rest[..=index]);
                    *rest = &rest[index + 1..];
                    return self.whole_head(wanted, rest.is_empty());
                }
                b'\n' => line = 0,
                // A bare CR within a line is the parser's to refuse.
                b'\r' => {}
                _ => line += 1,
            }
        }
        self.partial.extend_from_slice(rest);
        self.state = State::Head { line };
        *rest = &[];
        Progress::More
    }

    /// Parses the head that `partial` holds to its last byte.
    fn whole_head(&mut self, wanted: &mut impl Wanted, last: bool) -> Progress {
        let bytes = core::mem::take(&mut self.partial);
        let parsed = match ResponseHead::quick(&bytes, wanted) {
            Ok(HeadProgress::Whole(head, length)) if length == bytes.len() => Ok(head),
            Ok(_) => {
                wanted.again();
                ResponseHead::patient(&bytes, wanted)
            }
            Err(reason) => Err(reason),
        };
        let next = parsed.and_then(|head| self.begin(&head, wanted));
        self.after_head(next, last)
    }

    /// Judges a parsed head: what state follows it.
    fn begin(&mut self, head: &ResponseHead, wanted: &mut impl Wanted) -> Result<State, Reason> {
        if head.is_interim() {
            self.interim += 1;
            if self.interim > INTERIM_HEADS {
                return Err(Reason::NotHttp);
            }
            wanted.again();
            return Ok(State::Head { line: 0 });
        }
        self.status = head.status;
        // What an unwanted response looks like further on does not matter.
        wanted.judge(head.status)?;
        self.kept.set_codings(wanted.codings());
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

    fn after_head(&mut self, next: Result<State, Reason>, last: bool) -> Progress {
        match next {
            Err(reason) => self.fail(reason),
            Ok(State::Ended) => {
                self.state = State::Ended;
                Progress::Done {
                    status: self.status,
                    keep_alive: self.keep_alive && last,
                }
            }
            Ok(state) => {
                self.state = state;
                Progress::More
            }
        }
    }

    /// Reads the body as far as it came.
    fn body(&mut self, rest: &mut &[u8]) -> Progress {
        while let Some((&byte, after)) = rest.split_first() {
            if self.has_enough() {
                break;
            }
            if self.body >= BODY_BYTES && !matches!(self.state, State::Ended) {
                return self.fail(Reason::BodyTooLarge);
            }
            match self.state {
                State::Length(left) => match self.skip(rest, left) {
                    0 => return self.done(),
                    left => self.state = State::Length(left),
                },
                State::UntilClose => {
                    self.skip(rest, u64::MAX);
                }
                State::Chunk(left) => match self.skip(rest, left) {
                    0 => self.state = State::ChunkEnd { cr: false },
                    left => self.state = State::Chunk(left),
                },
                State::Ended | State::Head { .. } => return Progress::More,
                framing => {
                    self.body += 1;
                    *rest = after;
                    match chunk_byte(framing, byte) {
                        Some(State::Ended) => return self.done(),
                        Some(state) => self.state = state,
                        None => return self.fail(Reason::BadBody),
                    }
                }
            }
        }
        if self.has_enough() && !matches!(self.state, State::Ended | State::Head { .. }) {
            self.keep_alive = false;
            return self.done();
        }
        Progress::More
    }

    /// What is to come would change nothing.
    fn has_enough(&self) -> bool {
        self.body >= self.enough || self.kept.is_full()
    }

    /// Passes over at most `left` bytes of `rest`, never more than the limit
    /// allows; returns what is left of `left`.
    fn skip(&mut self, rest: &mut &[u8], left: u64) -> u64 {
        let most = BODY_BYTES.min(self.enough) - self.body;
        let count = left.min(rest.len() as u64).min(most);
        self.body += count;
        self.kept
            .append(&rest[..usize::try_from(count).unwrap_or(rest.len())]);
        *rest = &rest[usize::try_from(count).unwrap_or(rest.len())..];
        left - count
    }

    /// The part of the body's content that was kept.
    pub(super) const fn kept(&self) -> &BodyPrefix {
        &self.kept
    }

    fn done(&mut self) -> Progress {
        self.state = State::Ended;
        Progress::Done {
            status: self.status,
            keep_alive: self.keep_alive,
        }
    }

    fn fail(&mut self, reason: Reason) -> Progress {
        self.state = State::Ended;
        Progress::Failed(reason)
    }

    /// The final status, once its head came; 0 before.
    #[must_use]
    pub(super) const fn status(&self) -> u16 {
        self.status
    }
}

/// Hex digits of a chunk's size, which cannot overflow with so many.
const SIZE_DIGITS: u8 = 16;

/// The state after one byte of a chunked body's framing; nothing if the byte
/// is not allowed there.
fn chunk_byte(state: State, byte: u8) -> Option<State> {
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
        (State::Size { value, .. } | State::Padding { value }, b'\n') => after_size(value),
        (State::Extension { value, .. } | State::SizeEnd { value }, b'\n') => after_size(value),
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
        // A line that is no header.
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
            // A line that begins with space continues the one before it.
            colon: byte != b'\n'
                && (colon
                    || byte == b':'
                    || line == 0 && total > 0 && matches!(byte, b' ' | b'\t')),
            cr: byte == b'\r',
        },
        _ => return None,
    })
}

fn after_size(value: u64) -> State {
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
