//! Encodes HTTP/2 frames, and reassembles them from chunks of any size (RFC 9113, section 4).

use watchfire_wire::Reason;

use super::stream::{ResponseHandler, StreamDriver};
use crate::limits::HTTP2_FRAME_BYTES;

/// The size of a frame header, in bytes.
pub(super) const HEAD_BYTES: usize = 9;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const PRIORITY: u8 = 2;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PUSH_PROMISE: u8 = 5;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

pub(super) const ACK: u8 = 1;
pub(super) const END_STREAM: u8 = 1;
pub(super) const END_HEADERS: u8 = 4;
pub(super) const PADDED: u8 = 8;
pub(super) const WITH_PRIORITY: u8 = 0x20;

/// The header of an HTTP/2 frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub(super) length: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

impl FrameHeader {
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let &[a, b, c, kind, flags, d, e, f, g] = bytes.first_chunk::<HEAD_BYTES>()?;
        Some(Self {
            length: u32::from_be_bytes([0, a, b, c]) as usize,
            kind,
            flags,
            stream: u32::from_be_bytes([d & 0x7f, e, f, g]),
        })
    }

    pub(super) const fn has_flag(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns `payload` without its padding, if the frame is padded.
    ///
    /// # Errors
    ///
    /// Fails if the pad length is missing or exceeds the payload.
    pub(super) fn strip_padding<'a>(&self, payload: &'a [u8]) -> Result<&'a [u8], Reason> {
        if !self.has_flag(PADDED) {
            return Ok(payload);
        }
        let (&padding, rest) = payload.split_first().ok_or(Reason::Http2FrameSize)?;
        let length = rest.len().checked_sub(usize::from(padding));
        Ok(&rest[..length.ok_or(Reason::Http2Protocol)?])
    }
}

/// Encodes a frame and appends it to `out`.
pub(super) fn write_frame(kind: u8, flags: u8, stream: u32, payload: &[u8], out: &mut Vec<u8>) {
    let [_, length @ ..] = (payload.len() as u32).to_be_bytes();
    out.extend(length);
    out.extend([kind, flags]);
    out.extend(stream.to_be_bytes());
    out.extend_from_slice(payload);
}

/// Reassembles frames from a byte stream.
#[derive(Debug, Default)]
pub(super) struct Frames {
    /// The buffered beginning of an incomplete frame, which never exceeds the maximum frame size.
    pub(super) partial: Vec<u8>,
}

impl Frames {
    /// Passes the frames in `bytes` to `driver`. Stops and returns `true` if no more of the response
    /// is needed. Each frame header is validated before its payload is buffered.
    pub(super) fn feed_bytes(
        &mut self,
        mut bytes: &[u8],
        driver: &mut StreamDriver<'_, impl ResponseHandler>,
    ) -> Result<bool, Reason> {
        let mut is_done = false;
        while !is_done && !bytes.is_empty() {
            is_done = if self.partial.is_empty() {
                self.read_frame(&mut bytes, driver)?
            } else {
                self.continue_frame(&mut bytes, driver)?
            };
        }
        Ok(is_done)
    }

    /// Reads the frame at the start of `rest`. The frame is buffered only if `rest` does not
    /// contain all of it.
    fn read_frame(
        &mut self,
        rest: &mut &[u8],
        driver: &mut StreamDriver<'_, impl ResponseHandler>,
    ) -> Result<bool, Reason> {
        if let Some(head) = FrameHeader::parse(rest) {
            driver.stream.validate_frame_header(&head)?;
            if let Some((frame, after)) = rest.split_at_checked(HEAD_BYTES + head.length) {
                *rest = after;
                return driver.handle_frame(&head, &frame[HEAD_BYTES..]);
            }
        }
        self.partial.extend_from_slice(core::mem::take(rest));
        Ok(false)
    }

    /// Appends bytes from `rest` to the buffered frame, and handles the frame once it is complete.
    fn continue_frame(
        &mut self,
        rest: &mut &[u8],
        driver: &mut StreamDriver<'_, impl ResponseHandler>,
    ) -> Result<bool, Reason> {
        let is_validated = self.partial.len() >= HEAD_BYTES;
        self.fill_partial(HEAD_BYTES, rest);
        let Some(head) = FrameHeader::parse(&self.partial) else {
            return Ok(false);
        };
        if !is_validated {
            driver.stream.validate_frame_header(&head)?;
        }
        let whole = HEAD_BYTES + head.length;
        self.fill_partial(whole, rest);
        if self.partial.len() < whole {
            return Ok(false);
        }
        let result = driver.handle_frame(&head, &self.partial[HEAD_BYTES..]);
        self.partial.clear();
        result
    }

    fn fill_partial(&mut self, length: usize, rest: &mut &[u8]) {
        let count = length.saturating_sub(self.partial.len()).min(rest.len());
        self.partial.extend_from_slice(&rest[..count]);
        *rest = &rest[count..];
    }
}

const _: () = assert!(
    HTTP2_FRAME_BYTES == 16_384,
    "HTTP/2 allows no smaller frame size"
);
