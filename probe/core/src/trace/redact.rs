//! Formats the head of a message for display: redacts secrets, escapes control characters and
//! limits the length.

use crate::limits::TRACED_TEXT_BYTES;

/// The value of a header is redacted if its name contains one of these strings.
const SECRET: [&str; 9] = [
    "auth",
    "cookie",
    "token",
    "secret",
    "key",
    "passw",
    "session",
    "credential",
    "signature",
];

/// The placeholder for a redacted value.
const HIDDEN: &str = "(hidden)";

/// Returns the lines of `bytes` up to the first empty one, escaped, truncated and with secrets
/// redacted.
pub(crate) fn redact_head(bytes: &[u8]) -> String {
    let mut text = String::new();
    let mut is_redacted = false;
    for line in bytes.split(|byte| *byte == b'\n') {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.is_empty() {
            break;
        }
        // A folded line continues the previous header.
        let folded = line.starts_with(b" ") || line.starts_with(b"\t");
        let colon = line
            .iter()
            .position(|byte| *byte == b':')
            .filter(|_| !folded);
        if !folded {
            is_redacted = colon.is_some_and(|colon| is_secret(&line[..colon]));
        }
        let visible = match colon {
            _ if folded && is_redacted => &[][..],
            Some(colon) if is_redacted => &line[..=colon],
            Some(colon) if line[..colon].eq_ignore_ascii_case(b"location") => {
                let query = line.iter().position(|byte| *byte == b'?');
                &line[..query.unwrap_or(line.len())]
            }
            _ => line,
        };
        text.extend(visible.escape_ascii().map(char::from));
        if is_redacted {
            text.push(' ');
        }
        if visible.len() < line.len() {
            text.push_str(HIDDEN);
        }
        text.push('\n');
        if text.len() >= TRACED_TEXT_BYTES {
            text.truncate(TRACED_TEXT_BYTES);
            text.push_str("...\n");
            break;
        }
    }
    text
}

fn is_secret(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    let holds = |word: &str| name.windows(word.len()).any(|part| part == word.as_bytes());
    SECRET.iter().any(|word| holds(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_and_the_body_is_omitted() {
        let head = b"HTTP/1.1 503 Busy\r\nServer: x\x1b[2J\r\nSet-Cookie: id=s3cret\r\n \
                     more=s3cret\r\nLOCATION: /login?next=s3cret\r\nX-Api-Key: s3cret\r\n\
                     proxy-authorization:s3cret\r\nRetry-After: 5\r\n\r\nbody s3cret";
        assert_eq!(
            redact_head(head),
            "HTTP/1.1 503 Busy\nServer: x\\x1b[2J\nSet-Cookie: (hidden)\n (hidden)\n\
             LOCATION: /login(hidden)\nX-Api-Key: (hidden)\nproxy-authorization: (hidden)\n\
             Retry-After: 5\n"
        );
        // No truncation of the input reveals a secret.
        for end in 0..head.len() {
            assert!(!redact_head(&head[..end]).contains("s3"), "{end}");
        }
    }

    #[test]
    fn any_input_gives_printable_and_bounded_text() {
        let bytes: Vec<u8> = (0..=255)
            .cycle()
            .take(100_000)
            .filter(|b| *b != b'\n')
            .collect();
        let text = redact_head(&bytes);
        assert!(text.len() <= TRACED_TEXT_BYTES + 4);
        assert!(text.chars().all(|c| c == '\n' || (' '..='~').contains(&c)));
        assert_eq!(redact_head(b""), "");
    }
}
