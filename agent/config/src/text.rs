//! Decodes the files and responses that users provide, and shortens the messages that quote them.

use std::borrow::Cow;

/// Decodes `bytes` as UTF-8, or as the encoding that their byte order mark specifies.
///
/// An invalid sequence becomes U+FFFD, and the second value is then `true`.
#[must_use]
pub fn decode_text(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (text, is_malformed)
}

/// Maximum length of a message, in characters.
const MESSAGE_CHARS: usize = 600;

/// Leaves out the middle of a long message, which can quote input of any length.
#[must_use]
pub fn shorten(message: String) -> String {
    let head = message.char_indices().nth(MESSAGE_CHARS / 2);
    let tail = message.char_indices().nth_back(MESSAGE_CHARS / 2);
    match head.zip(tail) {
        Some(((head, _), (tail, _))) if head < tail => {
            format!("{}[...]{}", &message[..head], &message[tail..])
        }
        _ => message,
    }
}
