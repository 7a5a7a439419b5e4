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

/// Maximum length of a quoted value in a message, in characters.
const VALUE_CHARS: usize = 120;

/// Leaves out the middle of each long quoted value, and of a long message.
#[must_use]
pub fn shorten(message: String) -> String {
    if message.len() <= VALUE_CHARS {
        return message;
    }
    // Reducing the message first bounds the work.
    let message = omit_middle(&message, MESSAGE_CHARS);
    let parts = message.split('"').enumerate();
    let parts = parts.map(|(index, part)| match index % 2 {
        1 => omit_middle(part, VALUE_CHARS),
        _ => part.into(),
    });
    Vec::from_iter(parts).join("\"")
}

fn omit_middle(text: &str, limit: usize) -> Cow<'_, str> {
    let head = text.char_indices().nth(limit / 2);
    match head.zip(text.char_indices().nth_back(limit / 2)) {
        Some(((head, _), (tail, _))) if head < tail => {
            format!("{}[...]{}", &text[..head], &text[tail..]).into()
        }
        _ => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_value_is_reduced_to_a_line() {
        let message = |value: &str| format!("the kind \"{value}\" of \"shop\" is unknown");
        let expected = message(&format!("{}[...]{}", "é".repeat(60), "é".repeat(61)));
        for length in [200, 1_000_000] {
            assert_eq!(shorten(message(&"é".repeat(length))), expected);
        }
        let whole = message(&"é".repeat(120));
        assert_eq!(shorten(whole.clone()), whole);
    }
}
