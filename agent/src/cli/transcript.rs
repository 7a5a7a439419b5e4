//! Formats the data that a probe sent and received: escaped, truncated and with secrets redacted.

use serde_json::{Value, json};
use watchfire_daemon::explanation::format_certificate_expiry;
use watchfire_probe_core::tape::{Transcript, TruncatedBytes};
use watchfire_probe_core::{Kind, ProxyHeader};

use super::text::count_with_noun;

/// The request headers whose values are safe to print. All other request headers are redacted,
/// because a check's custom headers may contain credentials.
const SAFE_REQUEST_HEADERS: [&str; 10] = [
    "accept",
    "accept-encoding",
    "accept-language",
    "cache-control",
    "connection",
    "content-length",
    "content-type",
    "host",
    "te",
    "user-agent",
];

/// The substrings of response header names that cause the header's value to be redacted.
const SECRET_HEADER_PARTS: [&str; 8] = [
    "auth",
    "cookie",
    "credential",
    "key",
    "passw",
    "secret",
    "session",
    "token",
];

/// The commands of protocols other than HTTP whose arguments may contain a password.
const LOGIN_COMMANDS: [&str; 5] = ["AUTH", "HELLO", "LOGIN", "PASS", "USER"];

/// The maximum number of lines that are printed for each direction of a probe's traffic.
const MAX_LINES: usize = 40;

/// The maximum number of bytes that are printed from one line.
const MAX_LINE_BYTES: usize = 400;

/// Whether the probe sent or received the captured bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Sent,
    Received,
}

/// Returns the probe's TLS details and redacted traffic in `tape` as JSON, for `--json`.
pub(super) fn transcript_to_json(tape: &Transcript, kind: &Kind) -> Value {
    let tls = tape.tls.as_ref().map(|handshake| {
        let chain = handshake.chain.iter().map(|it| {
            json!({
                "subject": it.subject,
                "issuer": it.issuer,
                "not_after_s": it.not_after_s,
                "names": it.names,
            })
        });
        json!({
            "library": handshake.library,
            "version": handshake.version,
            "cipher": handshake.cipher,
            "alpn": handshake.alpn,
            "chain": chain.collect::<Vec<_>>(),
        })
    });
    let cut = |cut: &TruncatedBytes, direction| json!({ "head": format_captured_bytes(cut, kind, direction), "bytes": cut.bytes });
    json!({
        "connections": tape.connections,
        "tls": tls,
        "sent": cut(&tape.sent, Direction::Sent),
        "received": cut(&tape.received, Direction::Received),
    })
}

/// Prints the probe's TLS details and redacted traffic in `tape` as text.
pub(super) fn print_transcript(tape: &Transcript, kind: &Kind) {
    if tape.connections > 1 {
        let again = "the probe reconnected; only the last connection is shown";
        outln!("  connections {} ({again})", tape.connections);
    }
    if let Some(handshake) = &tape.tls {
        let known = [&handshake.version, &handshake.cipher, &handshake.alpn];
        let known: Vec<&str> = known.into_iter().flatten().map(String::as_str).collect();
        let library = &handshake.library;
        outln!("  tls         {} (library: {library})", known.join(", "));
        for (depth, it) in handshake.chain.iter().enumerate() {
            let expiry = match it.not_after_s {
                Some(end_s) => format_certificate_expiry(end_s.saturating_mul(1_000)),
                None => "expiry time unknown".to_owned(),
            };
            let [subject, issuer, names] =
                [&it.subject, &it.issuer, &it.names.join(", ")].map(escape_for_terminal);
            outln!("  certificate {depth}: {subject}\n    issuer    {issuer}\n    {expiry}");
            if !it.names.is_empty() {
                outln!("    names     {names}");
            }
        }
    }
    for (message, cut, direction) in [
        ("sent", &tape.sent, Direction::Sent),
        ("received", &tape.received, Direction::Received),
    ] {
        if cut.bytes > 0 {
            outln!("  {message} {}:", count_with_noun(cut.bytes, "byte"));
            for line in format_captured_bytes(cut, kind, direction) {
                outln!("    | {line}");
            }
        }
    }
}

/// Formats the captured bytes in `cut` as redacted lines that are safe to print to a terminal.
///
/// A PROXY protocol header is split off first, because its empty lines would be mistaken for the
/// end of the HTTP headers.
fn format_captured_bytes(cut: &TruncatedBytes, kind: &Kind, direction: Direction) -> Vec<String> {
    let (header, rest) = match direction {
        Direction::Sent => ProxyHeader::split(&cut.head),
        Direction::Received => (None, &cut.head[..]),
    };
    let beyond = cut.bytes.saturating_sub(cut.head.len() as u64);
    let head = kind.to_readable(rest).into_owned();
    let own = TruncatedBytes {
        bytes: head.len() as u64 + beyond,
        head,
    };
    let header = header.map(|header| format!("[PROXY header {}]", header.as_str()));
    let own = format_payload_lines(&own, kind.has_http_headers(), direction);
    header.into_iter().chain(own).collect()
}

/// Splits the protocol data in `cut` into at most [`MAX_LINES`] redacted lines, followed by
/// `[more]` if data was omitted.
fn format_payload_lines(cut: &TruncatedBytes, http: bool, direction: Direction) -> Vec<String> {
    let mut in_head = http;
    let all = cut.head.split(|&byte| byte == b'\n');
    let mut shown: Vec<String> = all
        .map(|line| line.strip_suffix(b"\r").unwrap_or(line))
        .map(|line| {
            in_head &= !line.is_empty();
            redact_line(line, in_head, http, direction)
        })
        .take(MAX_LINES + 1)
        .collect();
    if shown.last().is_some_and(String::is_empty) {
        shown.pop();
    }
    if shown.len() > MAX_LINES || cut.bytes > cut.head.len() as u64 {
        shown.truncate(MAX_LINES);
        shown.push("[more]".to_owned());
    }
    shown
}

fn redact_line(line: &[u8], in_head: bool, http: bool, direction: Direction) -> String {
    if in_head {
        let Some(colon) = line.iter().position(|&byte| byte == b':') else {
            // A folded continuation line may belong to a secret header.
            let folded = line.first().is_some_and(|byte| b" \t".contains(byte));
            return if folded {
                "  [redacted]".to_owned()
            } else {
                escape_for_terminal(line)
            };
        };
        let name = String::from_utf8_lossy(&line[..colon])
            .trim()
            .to_ascii_lowercase();
        let secret = match direction {
            Direction::Sent => !SAFE_REQUEST_HEADERS.contains(&name.as_str()),
            Direction::Received => SECRET_HEADER_PARTS.iter().any(|part| name.contains(part)),
        };
        // A request line or status line can also contain a colon, but has a space before it.
        let is_header = !name.contains(' ');
        if secret && is_header {
            return format!("{}: [redacted]", escape_for_terminal(&line[..colon]));
        }
        return escape_for_terminal(line);
    }
    let text = String::from_utf8_lossy(line).to_ascii_uppercase();
    let words: Vec<&str> = text.split_ascii_whitespace().take(3).collect();
    // The command can be the second word, because IMAP puts a tag before it.
    let login = words
        .iter()
        .take(2)
        .position(|word| LOGIN_COMMANDS.contains(word));
    if direction == Direction::Sent && !http && login.is_some_and(|at| words.len() > at + 1) {
        return "[redacted: it may hold a password]".to_owned();
    }
    escape_for_terminal(line)
}

/// Returns whether `c` can change the display of other text on a terminal.
pub(super) fn is_unsafe_for_terminal(c: char) -> bool {
    c.is_control() || c == '\u{2028}' || c == '\u{202e}'
}

/// Converts `input` to text that is safe to print to a terminal. Escapes control characters and
/// invalid UTF-8.
pub(super) fn escape_controls(input: &(impl AsRef<[u8]> + ?Sized)) -> String {
    let mut text = String::new();
    for chunk in input.as_ref().utf8_chunks() {
        for c in chunk.valid().chars() {
            match is_unsafe_for_terminal(c) {
                true => text.extend(c.escape_default()),
                false => text.push(c),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Escapes like [`escape_controls`], and truncates the input to [`MAX_LINE_BYTES`]. The result must not
/// be part of a command, because it can lack a closing quote.
pub(super) fn escape_for_terminal(input: &(impl AsRef<[u8]> + ?Sized)) -> String {
    let bytes: &[u8] = input.as_ref();
    match bytes.len() > MAX_LINE_BYTES {
        true => escape_controls(&bytes[..MAX_LINE_BYTES]) + "[more]",
        false => escape_controls(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn untruncated_capture(bytes: &[u8]) -> TruncatedBytes {
        TruncatedBytes {
            head: bytes.to_vec(),
            bytes: bytes.len() as u64,
        }
    }

    /// A PROXY v2 header contains an empty line, which must not be taken for the end of the HTTP
    /// headers.
    #[test]
    fn proxy_header_does_not_disable_redaction() {
        let at = "192.0.2.10:80".parse().unwrap();
        let (kind, _) =
            super::super::target::parse_check_kind("http", Vec::new(), &at, None).unwrap();
        let headers: [(&[u8], &str); 2] = [
            (b"PROXY UNKNOWN\r\n", "[PROXY header v1]"),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", "[PROXY header v2]"),
        ];
        for (header, label) in headers {
            let request = b"GET / HTTP/1.1\r\nHost: shop\r\nX-Key: c2VjcmV0\r\n\r\n";
            let sent = untruncated_capture(&[header, request].concat());
            let shown = format_captured_bytes(&sent, &kind, Direction::Sent);
            assert_eq!(
                shown[..4],
                [label, "GET / HTTP/1.1", "Host: shop", "X-Key: [redacted]"]
            );
        }
    }

    #[test]
    fn secrets_are_redacted() {
        let sent = b"GET /a:b HTTP/1.1\r\nHost: shop\r\nAuthorization: Basic c2VjcmV0\r\n\
                     X-Gate: c2VjcmV0\r\nCookie: c2VjcmV0\r\nConnection: close\r\n\r\n";
        let shown =
            format_payload_lines(&untruncated_capture(sent), true, Direction::Sent).join("\n");
        assert!(!shown.contains("c2VjcmV0"), "{shown}");
        for plain in ["GET /a:b HTTP/1.1", "Host: shop", "X-Gate: [redacted]"] {
            assert!(shown.contains(plain), "{shown}");
        }
        let received =
            b"HTTP/1.1 200 OK\r\nSet-Cookie: c2VjcmV0\r\n c2VjcmV0\r\nX-Auth-Token: c2VjcmV0\r\n\
                     Server: nginx\r\n\r\nbody: here";
        let shown = format_payload_lines(&untruncated_capture(received), true, Direction::Received)
            .join("\n");
        assert!(!shown.contains("c2VjcmV0"), "{shown}");
        for plain in ["Server: nginx", "body: here"] {
            assert!(shown.contains(plain), "{shown}");
        }
        for login in ["AUTH c2VjcmV0", "a1 LOGIN me c2VjcmV0", "PASS c2VjcmV0 x"] {
            let shown = format_payload_lines(
                &untruncated_capture(format!("{login}\r\n").as_bytes()),
                false,
                Direction::Sent,
            );
            assert!(!shown.join("").contains("c2VjcmV0"), "{shown:?}");
        }
    }

    #[test]
    fn output_is_escaped_and_truncated() {
        let received = b"HTTP/1.1 200 \x1b[2J\x07OK\r\nA: \xff\x9b\r\n\r\n\0";
        for line in format_payload_lines(&untruncated_capture(received), true, Direction::Received)
        {
            assert!(!line.chars().any(char::is_control), "{line:?}");
        }
        let long = [b'x'; 5_000];
        let shown = format_payload_lines(&untruncated_capture(&long), false, Direction::Received);
        assert!(shown[0].len() < MAX_LINE_BYTES + 10 && shown[0].ends_with("[more]"));
        let many = "a\n".repeat(900);
        assert!(
            format_payload_lines(
                &untruncated_capture(many.as_bytes()),
                false,
                Direction::Received
            )
            .len()
                <= MAX_LINES + 1
        );
    }
}
