//! The POP's gossip keys, the key ring, and the parser for the key file.
//!
//! A key file is text. Each line has a key ID (1 to 4294967295), whitespace, and a 32-byte key as
//! 64 hexadecimal digits. Empty lines and lines that begin with `#` are skipped. The first key is
//! the primary key, which encrypts outgoing frames. Every key in the file can decrypt incoming
//! frames:
//!
//! ```text
//! # made by: openssl rand -hex 32
//! 2 6c1f...
//! 1 a90b...
//! ```
//!
//! Key rotation has three steps, each of which must be done on every node: add the new key below
//! the old one, move the new key to the top, and remove the old one. This module performs no file
//! I/O.

use core::fmt;
use core::num::NonZeroU32;

use chacha20poly1305::{KeyInit, XChaCha20Poly1305};

use crate::limits::{KEY_FILE_BYTES, KEYS};

/// The non-zero ID of a gossip key. In a frame header, 0 means that the frame is not encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(NonZeroU32);

impl KeyId {
    /// Creates a key ID, or returns `None` if `id` is 0.
    #[must_use]
    pub const fn new(id: u32) -> Option<Self> {
        match NonZeroU32::new(id) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// Returns the key ID as an integer.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0.get()
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A shared secret gossip key. Its bytes are never printed, and are zeroed when it is dropped.
#[derive(Clone)]
pub struct Key(XChaCha20Poly1305);

impl Key {
    /// Creates a key from its 32 secret bytes.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 32]) -> Self {
        Self(XChaCha20Poly1305::new(bytes.into()))
    }

    pub(crate) const fn cipher(&self) -> &XChaCha20Poly1305 {
        &self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

/// A set of up to [`KEYS`] gossip keys. The primary key encrypts outgoing frames, and every key can
/// decrypt incoming frames.
#[derive(Clone, Debug)]
pub struct KeyRing {
    primary: (KeyId, Key),
    others: Vec<(KeyId, Key)>,
}

impl KeyRing {
    /// Creates a key ring whose only key, and therefore primary key, is `key`.
    #[must_use]
    pub const fn new(id: KeyId, key: Key) -> Self {
        Self {
            primary: (id, key),
            others: Vec::new(),
        }
    }

    /// Parses the text of a key file, whose format is described in the [module
    /// documentation](self).
    ///
    /// # Errors
    /// Returns the first error in `text`, with its line number if it concerns a single line.
    pub fn parse(text: &str) -> Result<Self, KeyFileError> {
        if text.len() > KEY_FILE_BYTES {
            return Err(KeyFileError::TooLarge { bytes: text.len() });
        }
        let mut ring: Option<Self> = None;
        for (index, line) in text.lines().enumerate() {
            let at_line = |fault| KeyFileError::Line {
                line: index + 1,
                fault,
            };
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (id, key) = parse_line(line).map_err(at_line)?;
            match &mut ring {
                None => ring = Some(Self::new(id, key)),
                Some(ring) => ring
                    .add(id, key)
                    .map_err(LineFault::Ring)
                    .map_err(at_line)?,
            }
        }
        ring.ok_or(KeyFileError::Empty)
    }

    /// Returns the primary key, which encrypts outgoing frames, and its ID.
    #[must_use]
    pub const fn primary(&self) -> (KeyId, &Key) {
        (self.primary.0, &self.primary.1)
    }

    /// Returns the key with the given `id`, if it is in the ring.
    #[must_use]
    pub fn get(&self, id: KeyId) -> Option<&Key> {
        self.keys()
            .find(|(other, _)| *other == id)
            .map(|(_, key)| key)
    }

    /// Returns the IDs of all keys, starting with the primary key.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.keys().map(|(id, _)| *id)
    }

    /// Adds `key` for decrypting incoming frames. The primary key does not change.
    ///
    /// # Errors
    /// Fails if `id` is already in the ring or the ring is full. The ring is then unchanged.
    pub fn add(&mut self, id: KeyId, key: Key) -> Result<(), RingError> {
        if self.get(id).is_some() {
            return Err(RingError::Taken(id));
        }
        if self.keys().count() >= KEYS {
            return Err(RingError::Full);
        }
        self.others.push((id, key));
        Ok(())
    }

    fn keys(&self) -> impl Iterator<Item = &(KeyId, Key)> {
        core::iter::once(&self.primary).chain(&self.others)
    }
}

/// An error from adding a key to a [`KeyRing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    /// The ring already has a key with this ID.
    #[error("key id {0} is already in the key ring; give the new key a different id")]
    Taken(KeyId),
    /// The ring already holds the maximum of [`KEYS`] keys.
    #[error(
        "the key ring is full ({KEYS} keys); remove a key that no agent uses as its primary key"
    )]
    Full,
}

/// An error from parsing a key file. None of the file's keys is used after an error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileError {
    /// The file is larger than [`KEY_FILE_BYTES`].
    #[error(
        "the key file is too large ({bytes} bytes; the limit is {KEY_FILE_BYTES}); check that the path names a key file"
    )]
    TooLarge {
        /// The size of the file, in bytes.
        bytes: usize,
    },
    /// The file contains no key.
    #[error(
        "the key file contains no key; add a line '1 KEY', where KEY is the output of: openssl rand -hex 32"
    )]
    Empty,
    /// A line of the file is invalid.
    #[error("line {line} of the key file: {fault}")]
    Line {
        /// The number of the invalid line, starting at 1.
        line: usize,
        /// The error in that line.
        fault: LineFault,
    },
}

/// An error in one line of a key file. It never includes the line's text, which may contain a
/// secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineFault {
    /// The line does not consist of exactly two fields, an ID and a key.
    #[error("expected an id, a space and a key of 64 hexadecimal digits")]
    NotTwoWords,
    /// The first field is not a valid key ID.
    #[error("the key id must be an integer from 1 to 4294967295")]
    BadId,
    /// The key is not 64 characters long.
    #[error(
        "the key has {digits} characters instead of 64 (generate a key with: openssl rand -hex 32)"
    )]
    BadLength {
        /// The actual length of the key text, in bytes.
        digits: usize,
    },
    /// The key contains a character that is not a hexadecimal digit.
    #[error("character {at} of the key is not a hexadecimal digit")]
    BadDigit {
        /// The position of the invalid character within the key, starting at 1.
        at: usize,
    },
    /// The key cannot be added to the ring, because its ID is a duplicate or the ring is full.
    #[error("{0}")]
    Ring(RingError),
}

fn parse_line(line: &str) -> Result<(KeyId, Key), LineFault> {
    let mut words = line.split_whitespace();
    let (Some(id), Some(key), None) = (words.next(), words.next(), words.next()) else {
        return Err(LineFault::NotTwoWords);
    };
    let id = id.parse().map_err(|_| LineFault::BadId)?;
    Ok((KeyId(id), parse_key(key)?))
}

fn parse_key(hex: &str) -> Result<Key, LineFault> {
    let digits = hex.as_bytes();
    if digits.len() != 64 {
        return Err(LineFault::BadLength {
            digits: digits.len(),
        });
    }
    let mut bytes = [0; 32];
    for (at, digit) in digits.iter().enumerate() {
        let value = char::from(*digit)
            .to_digit(16)
            .ok_or(LineFault::BadDigit { at: at + 1 })?;
        // `to_digit(16)` is at most 15.
        bytes[at / 2] = bytes[at / 2] << 4 | value as u8;
    }
    Ok(Key::from_bytes(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY_HEX: &str = "0102030405060708090a0b0c0d0e0f101112131415161718191A1B1C1D1E1F20";

    fn key_id(id: u32) -> KeyId {
        KeyId::new(id).expect("not 0")
    }

    fn parse_line_error(text: &str) -> (usize, LineFault) {
        match KeyRing::parse(text) {
            Err(KeyFileError::Line { line, fault }) => (line, fault),
            other => panic!("expected a line error, got {other:?}"),
        }
    }

    #[test]
    fn the_first_key_of_the_file_is_the_primary_key() {
        let text = format!("# ours\n\n  7 {KEY_HEX}\n3\t{KEY_HEX}\r\n");
        let ring = KeyRing::parse(&text).expect("a good file");
        assert_eq!(ring.primary().0, key_id(7));
        assert_eq!(ring.ids().collect::<Vec<_>>(), [key_id(7), key_id(3)]);
    }

    #[test]
    fn a_bad_file_is_refused_with_its_line_and_without_its_secret() {
        assert_eq!(
            KeyRing::parse("# nothing\n").unwrap_err(),
            KeyFileError::Empty
        );
        assert_eq!(parse_line_error("1\n"), (1, LineFault::NotTwoWords));
        assert_eq!(
            parse_line_error(&format!("\n0 {KEY_HEX}")),
            (2, LineFault::BadId)
        );
        assert_eq!(
            parse_line_error(&format!("x {KEY_HEX}")),
            (1, LineFault::BadId)
        );
        assert_eq!(
            parse_line_error("1 abc"),
            (1, LineFault::BadLength { digits: 3 })
        );
        let bad = KEY_HEX.replacen('3', "g", 1);
        assert_eq!(
            parse_line_error(&format!("1 {bad}")),
            (1, LineFault::BadDigit { at: 6 })
        );
        let twice = format!("1 {KEY_HEX}\n1 {KEY_HEX}");
        assert_eq!(
            parse_line_error(&twice),
            (2, LineFault::Ring(RingError::Taken(key_id(1))))
        );
        let error = KeyRing::parse(&format!("1 {bad}")).unwrap_err();
        assert!(!error.to_string().contains(&bad[8..]));
        assert!(!format!("{:?}", KeyRing::parse(&format!("1 {KEY_HEX}"))).contains("0102"));
        std::assert_matches!(
            KeyRing::parse(&"#".repeat(KEY_FILE_BYTES + 1)),
            Err(KeyFileError::TooLarge { .. })
        );
    }

    #[test]
    fn added_keys_follow_the_primary_up_to_the_limit() {
        let mut ring = KeyRing::parse(&format!("1 {KEY_HEX}")).expect("a good file");
        ring.add(key_id(2), Key::from_bytes(&[2; 32]))
            .expect("the ring is not full");
        assert_eq!(ring.primary().0, key_id(1));
        assert!(ring.ids().eq([key_id(1), key_id(2)]));
        for number in 10.. {
            if let Err(error) = ring.add(key_id(number), Key::from_bytes(&[0; 32])) {
                assert_eq!(error, RingError::Full);
                break;
            }
        }
        assert_eq!(ring.ids().count(), KEYS);
    }
}
