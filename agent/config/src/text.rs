//! Decodes the files and responses that users provide.

use std::borrow::Cow;

/// Decodes `bytes` as UTF-8, or as the encoding that their byte order mark specifies.
///
/// An invalid sequence becomes U+FFFD, and the second value is then `true`.
#[must_use]
pub fn decode_text(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (text, is_malformed)
}
