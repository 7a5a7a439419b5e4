//! Validates and parses the header fields of HTTP/2.

/// The connection-specific header names that HTTP/2 forbids (RFC 9113, section 8.2.2).
pub(crate) const CONNECTION_HEADERS: [&str; 5] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

/// Returns `true` if a field has a valid lower-case name that is not connection-specific, and a
/// value without NUL, CR or LF (RFC 9113, section 8.2.1).
pub(super) fn is_valid_field(name: &[u8], value: &[u8]) -> bool {
    let small = |&byte: &u8| is_token_char(byte) && !byte.is_ascii_uppercase();
    !name.is_empty()
        && name.iter().all(small)
        && !value
            .iter()
            .any(|byte| matches!(byte, b'\0' | b'\r' | b'\n'))
        && !CONNECTION_HEADERS
            .iter()
            .any(|known| known.as_bytes() == name)
}

pub(crate) fn parse_status(value: &[u8]) -> Option<u16> {
    let digits: &[u8; 3] = value.try_into().ok()?;
    let is_status = digits.iter().all(u8::is_ascii_digit) && digits[0] != b'0';
    is_status.then(|| {
        digits
            .iter()
            .fold(0, |status, digit| status * 10 + u16::from(digit - b'0'))
    })
}

pub(crate) fn parse_content_length(value: &[u8]) -> Option<u64> {
    let all_digits = !value.is_empty() && value.iter().all(u8::is_ascii_digit);
    let text = core::str::from_utf8(value).ok().filter(|_| all_digits)?;
    text.parse().ok()
}

/// Returns `true` if `byte` is a token character, which may appear in a header name in every
/// version of HTTP (RFC 9110, section 5.6.2).
pub(crate) const fn is_token_char(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'!' | b'#'..=b'\'' | b'*' | b'+' | b'-' | b'.' | b'^'..=b'`' | b'|' | b'~')
}
