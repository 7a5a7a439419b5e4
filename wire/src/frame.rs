//! The frame that encrypts and authenticates every gossip message.
//!
//! ```text
//!  0  2  3  4        8                        32           n-16        n
//! +--+--+--+--------+------------------------+-----...----+-----------+
//! |WF| v| 0| key id | nonce (used once)      | sealed body| tag       |
//! +--+--+--+--------+------------------------+-----...----+-----------+
//! ```
//!
//! *Sealing* encrypts the body in place with XChaCha20-Poly1305, using the whole header as
//! associated data. The nonce consists of 128 bits that each agent instance chooses at random, and
//! a frame counter. Nodes can therefore share a key without persisting a counter across restarts,
//! and a receiver can detect a replayed frame.
//!
//! Key ID 0 means that the frame is not encrypted. The tag is then a 128-bit XXH3 checksum, which
//! detects corruption but does not authenticate the sender.
//!
//! The header is 32 bytes long, so the body is aligned whenever the frame is; see [`FrameBuf`].
//! This module allocates only when a buffer has to grow.

use chacha20poly1305::AeadInOut;
use rkyv::util::AlignedVec;
use xxhash_rust::xxh3::xxh3_128;

use crate::keys::{Key, KeyId};
use crate::limits::BUFFER_ALIGN;

/// The size of the header that precedes a frame's body, in bytes.
pub const HEADER_BYTES: usize = 32;
/// The size of the authentication tag or checksum that follows a frame's body, in bytes.
pub const TAG_BYTES: usize = 16;
/// The total size of a frame's header and tag, in bytes.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + TAG_BYTES;

const MAGIC: [u8; 2] = *b"WF";
/// The size of a frame's nonce, in bytes.
pub const NONCE_BYTES: usize = 24;

const _: () = assert!(HEADER_BYTES == 8 + NONCE_BYTES);
const _: () = assert!(HEADER_BYTES.is_multiple_of(BUFFER_ALIGN));

/// A byte buffer that is aligned to [`BUFFER_ALIGN`], so that a frame in it can be decoded in
/// place.
///
/// The buffer can be reused for many frames, and keeps its capacity between them.
#[derive(Clone, Debug, Default)]
pub struct FrameBuf(pub(crate) AlignedVec<BUFFER_ALIGN>);

impl FrameBuf {
    /// Creates an empty buffer without allocating.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a buffer of `len` zero bytes, into which a frame can be read.
    #[must_use]
    pub fn zeroed(len: usize) -> Self {
        let mut bytes = AlignedVec::with_capacity(len);
        bytes.resize(len, 0);
        Self(bytes)
    }

    /// Creates a buffer that contains a copy of `bytes`.
    #[must_use]
    pub fn from_slice(bytes: &[u8]) -> Self {
        let mut copy = Self::new();
        copy.copy_from(bytes);
        copy
    }

    /// Replaces the buffer's contents with a copy of `bytes`.
    pub fn copy_from(&mut self, bytes: &[u8]) {
        self.0.clear();
        self.0.extend_from_slice(bytes);
    }

    /// Returns the buffer's contents.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }

    /// Returns the buffer's contents mutably, for reading a frame into it or decrypting a frame in
    /// place.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.0
    }

    /// Clears the buffer, and fills it with a zeroed placeholder for the frame header.
    pub(crate) fn reset_with_header_space(&mut self) {
        self.0.clear();
        self.0.resize(HEADER_BYTES, 0);
    }
}

/// A plaintext body in a [`FrameBuf`], preceded by space for the header. [`seal`](Self::seal) turns
/// it into a frame.
#[derive(Debug)]
#[must_use = "it is no frame before it is sealed"]
pub struct Unsealed<'a>(pub(crate) &'a mut FrameBuf);

/// The method that protects a frame: authenticated encryption or only a checksum.
#[derive(Clone, Copy, Debug)]
pub enum Seal<'a> {
    /// Encrypt and authenticate the frame with this key.
    Keyed(KeyId, &'a Key),
    /// Protect the frame only with a checksum, which anybody can forge.
    Checksum,
}

/// The fields of a frame's header. They are not authenticated until [`decrypt`] succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The code of the body's [`PacketType`](crate::message::PacketType).
    pub protocol: u8,
    /// The ID of the key that decrypts the frame, or `None` if the frame has only a checksum.
    pub key: Option<KeyId>,
}

/// An error from parsing or authenticating a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The data is too short to contain a header and a tag.
    #[error("the frame is too short to contain a header and an authentication tag")]
    Short,
    /// The data does not start with a Watchfire frame header.
    #[error("the data is not a Watchfire frame")]
    BadMagic,
    /// The frame was modified, truncated, or sealed with a different key that has the same ID.
    #[error("the frame failed authentication")]
    Forged,
}

/// Parses the header of `frame` without authenticating it.
///
/// # Errors
/// Fails if `frame` is too short or does not start with a Watchfire frame header.
pub fn parse_header(frame: &[u8]) -> Result<Header, FrameError> {
    if frame.len() < OVERHEAD_BYTES {
        return Err(FrameError::Short);
    }
    if frame[..2] != MAGIC || frame[3] != 0 {
        return Err(FrameError::BadMagic);
    }
    let key = [frame[4], frame[5], frame[6], frame[7]];
    Ok(Header {
        protocol: frame[2],
        key: KeyId::new(u32::from_le_bytes(key)),
    })
}

/// Returns the nonce of `frame` without authenticating it, or `None` if the header is invalid.
#[must_use]
pub fn nonce(frame: &[u8]) -> Option<[u8; NONCE_BYTES]> {
    parse_header(frame).ok()?;
    frame.get(8..HEADER_BYTES)?.try_into().ok()
}

impl<'a> Unsealed<'a> {
    /// Copies `body` into `buffer`, after space for the header. To serialize a packet as the body,
    /// use [`encode`](crate::message::Message::encode) instead.
    pub fn new(body: &[u8], buffer: &'a mut FrameBuf) -> Self {
        buffer.reset_with_header_space();
        buffer.0.extend_from_slice(body);
        Self(buffer)
    }

    /// Returns the plaintext body.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.0.as_slice()[HEADER_BYTES..]
    }

    /// Writes the header, protects the body in place as `by` specifies, and appends the tag.
    /// Returns the complete frame, which stays in the buffer.
    ///
    /// `nonce` must never be used twice with the same key.
    ///
    /// # Panics
    /// Panics if the body exceeds the cipher's limit of 256 GiB, which no gossip message
    /// approaches.
    pub fn seal(self, protocol: u8, by: Seal<'_>, nonce: &[u8; NONCE_BYTES]) -> &'a [u8] {
        let bytes = &mut self.0.0;
        let (header, body) = bytes.split_at_mut(HEADER_BYTES);
        let key_id = match by {
            Seal::Keyed(id, _) => id.get(),
            Seal::Checksum => 0,
        };
        header[..2].copy_from_slice(&MAGIC);
        header[2] = protocol;
        header[3] = 0;
        header[4..8].copy_from_slice(&key_id.to_le_bytes());
        header[8..].copy_from_slice(nonce);
        let tag: [u8; TAG_BYTES] = match by {
            Seal::Keyed(_, key) => key
                .cipher()
                .encrypt_inout_detached(nonce.into(), header, body.into())
                .expect("a body is far below the cipher's 256 GiB")
                .into(),
            Seal::Checksum => xxh3_128(bytes).to_le_bytes(),
        };
        bytes.extend_from_slice(&tag);
        bytes
    }
}

/// Verifies `frame` as `by` specifies, decrypts it in place if it is encrypted, and returns its
/// body. After an error, the contents of `frame` are unspecified.
///
/// # Errors
/// Fails if the header is invalid, or if the authentication tag or checksum does not match.
pub fn decrypt<'a>(frame: &'a mut [u8], by: Seal<'_>) -> Result<&'a mut [u8], FrameError> {
    parse_header(frame)?;
    let (rest, tag) = frame
        .split_last_chunk_mut::<TAG_BYTES>()
        .expect("`parse_header` has verified the length");
    match by {
        Seal::Keyed(_, key) => {
            let (header, body) = rest.split_at_mut(HEADER_BYTES);
            let nonce: [u8; NONCE_BYTES] = header[8..]
                .try_into()
                .expect("the header ends with the nonce");
            key.cipher()
                .decrypt_inout_detached((&nonce).into(), header, body.into(), (&*tag).into())
                .map_err(|_| FrameError::Forged)?;
            Ok(body)
        }
        Seal::Checksum => {
            if xxh3_128(rest).to_le_bytes() != *tag {
                return Err(FrameError::Forged);
            }
            Ok(&mut rest[HEADER_BYTES..])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY_ID: KeyId = KeyId::new(5).expect("not 0");

    fn sealed_frame(body: &[u8], by: Seal<'_>) -> FrameBuf {
        let mut frame = FrameBuf::new();
        Unsealed::new(body, &mut frame).seal(1, by, &[9; NONCE_BYTES]);
        frame
    }

    #[test]
    fn a_frame_opens_by_its_key_and_by_no_other() {
        let (one, two) = (Key::from_bytes(&[1; 32]), Key::from_bytes(&[2; 32]));
        let frame = sealed_frame(b"something", Seal::Keyed(KEY_ID, &one));
        assert_eq!(frame.as_slice().len(), 9 + OVERHEAD_BYTES);
        let header = parse_header(frame.as_slice()).expect("a frame");
        assert_eq!((header.protocol, header.key), (1, Some(KEY_ID)));
        assert!(!frame.as_slice().windows(9).any(|w| w == b"something"));
        for (key, good) in [(&one, true), (&two, false)] {
            let mut copy = FrameBuf::from_slice(frame.as_slice());
            let body = decrypt(copy.as_mut_slice(), Seal::Keyed(KEY_ID, key));
            assert_eq!(body.is_ok(), good);
        }
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let key = Key::from_bytes(&[1; 32]);
        for by in [Seal::Keyed(KEY_ID, &key), Seal::Checksum] {
            let frame = sealed_frame(b"abcdefgh", by);
            let len = frame.as_slice().len();
            for bit in 0..len * 8 {
                let mut copy = FrameBuf::from_slice(frame.as_slice());
                copy.as_mut_slice()[bit / 8] ^= 1 << (bit % 8);
                assert!(decrypt(copy.as_mut_slice(), by).is_err(), "bit {bit}");
            }
            for cut in 0..len {
                let mut copy = FrameBuf::from_slice(&frame.as_slice()[..cut]);
                assert!(decrypt(copy.as_mut_slice(), by).is_err(), "cut at {cut}");
            }
        }
    }

    #[test]
    fn a_body_is_as_aligned_as_its_frame() {
        let mut frame = sealed_frame(b"x", Seal::Checksum);
        let body = decrypt(frame.as_mut_slice(), Seal::Checksum).expect("our own");
        assert_eq!(body.as_ptr().align_offset(BUFFER_ALIGN), 0);
    }
}
