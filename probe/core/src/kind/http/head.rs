//! Parses the head of an HTTP/1 response: its status line and headers.
//!
//! The parser accepts a head if both HAProxy and curl accept it. It therefore allows some input
//! that the grammar forbids (folded headers, repeated spaces, control characters in a value), and
//! rejects some that only one of the two accepts. `tools/verdicts/verdicts.py` prints both sets.

use core::mem::MaybeUninit;

use watchfire_wire::Reason;

use super::matcher::HeadMatcher;
use crate::http2::{self, is_token_char};
use crate::limits::{HEADER_NAME_BYTES, HEADERS};

/// The prefix of every HTTP/1 response.
pub(super) const START: &[u8] = b"HTTP/";

/// The method by which the end of a response body is determined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// The body is absent or empty.
    None,
    /// The body has this `Content-Length`.
    Length(u64),
    /// The body uses chunked transfer encoding.
    Chunked,
    /// The body ends when the origin closes the connection.
    UntilClose,
}

/// The status, framing and keep-alive information of a response head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ResponseHead {
    pub(super) status: u16,
    /// Whether the HTTP version defaults to keep-alive.
    persistent: bool,
    length: Option<u64>,
    /// Whether a `Transfer-Encoding` header is present. Even an empty one overrides
    /// `Content-Length`.
    has_transfer_encoding: bool,
    is_chunked: bool,
    close: bool,
    keep: bool,
}

impl ResponseHead {
    /// Parses a complete, well-formed head at the start of `bytes`, and passes its headers to
    /// `matcher`. This fast path handles nearly all responses.
    ///
    /// Returns the head and its length in bytes, or `None` if the head is incomplete or nonstandard.
    ///
    /// # Errors
    ///
    /// Fails if the status or the body framing is invalid, or a header name is too long.
    pub(super) fn parse_strict(
        bytes: &[u8],
        matcher: &mut impl HeadMatcher,
    ) -> Result<Option<(Self, usize)>, Reason> {
        let mut headers = [const { MaybeUninit::uninit() }; HEADERS];
        let mut parsed = httparse::Response::new(&mut []);
        let result = httparse::ParserConfig::default().parse_response_with_uninit_headers(
            &mut parsed,
            bytes,
            &mut headers,
        );
        let Ok(httparse::Status::Complete(length)) = result else {
            return Ok(None);
        };
        let mut head = Self {
            status: parsed.code.unwrap_or(0),
            persistent: parsed.version == Some(1),
            ..Self::default()
        };
        if head.status < LOWEST {
            return Err(Reason::NotHttp);
        }
        for header in parsed.headers.iter() {
            head.record_header(header.name.as_bytes(), header.value)?;
            matcher.on_header(header.name.as_bytes(), header.value);
        }
        Ok(Some((head, length)))
    }

    /// Parses the complete head in `bytes` as leniently as HAProxy and curl do, and passes its
    /// headers to `matcher`.
    ///
    /// # Errors
    ///
    /// Fails if the head is not HTTP, has invalid body framing, or exceeds a limit.
    pub(super) fn parse_lenient(
        bytes: &[u8],
        matcher: &mut impl HeadMatcher,
    ) -> Result<Self, Reason> {
        let mut lines = bytes
            .split(|&byte| byte == b'\n')
            .map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        let mut head =
            parse_status_line(lines.next().unwrap_or_default()).ok_or(Reason::NotHttp)?;
        // Hold back the current header, because a folded line may continue it.
        let mut header: Option<(&[u8], Vec<u8>)> = None;
        let mut count = 0;
        for line in lines {
            if line.iter().any(|byte| matches!(byte, b'\0' | b'\r')) {
                return Err(Reason::NotHttp);
            }
            if let [b' ' | b'\t', folded @ ..] = line {
                let (name, value) = header.as_mut().ok_or(Reason::NotHttp)?;
                if name.eq_ignore_ascii_case(b"content-length") && !folded.trim_ascii().is_empty() {
                    // HAProxy joins the lines, curl does not.
                    return Err(Reason::BadBody);
                }
                value.push(b' ');
                value.extend_from_slice(folded);
                continue;
            }
            if let Some((name, value)) = header.take() {
                head.record_header(name, &value)?;
                matcher.on_header(name, &value);
            }
            if line.is_empty() {
                return Ok(head);
            }
            let colon = line.iter().position(|&byte| byte == b':');
            let (name, value) = line.split_at(colon.ok_or(Reason::NotHttp)?);
            if name.is_empty() || !name.iter().all(|&byte| is_token_char(byte)) {
                return Err(Reason::NotHttp);
            }
            count += 1;
            if count > HEADERS {
                return Err(Reason::HeadersTooLarge);
            }
            header = Some((name, value[1..].to_vec()));
        }
        Err(Reason::NotHttp)
    }

    /// Validates one header, and records its effect on the body framing and on keep-alive.
    fn record_header(&mut self, name: &[u8], value: &[u8]) -> Result<(), Reason> {
        // Compare the length first, because it rules out nearly all headers.
        match name.len() {
            HEADER_NAME_BYTES.. => return Err(Reason::HeadersTooLarge),
            14 if name.eq_ignore_ascii_case(b"content-length") => {
                let length = parse_content_length(value).ok_or(Reason::BadBody)?;
                if self.length.is_some_and(|known| known != length) {
                    return Err(Reason::BadBody);
                }
                self.length = Some(length);
            }
            17 if name.eq_ignore_ascii_case(b"transfer-encoding") => {
                if value.trim_ascii_start().starts_with(b",") {
                    return Err(Reason::BadBody);
                }
                self.has_transfer_encoding = true;
                for token in split_tokens(value) {
                    // HAProxy forwards only `chunked`, and only if it appears once.
                    if self.is_chunked || !token.eq_ignore_ascii_case(b"chunked") {
                        return Err(Reason::BadBody);
                    }
                    self.is_chunked = true;
                }
            }
            10 if name.eq_ignore_ascii_case(b"connection") => {
                for token in split_tokens(value) {
                    self.close |= token.eq_ignore_ascii_case(b"close");
                    self.keep |= token.eq_ignore_ascii_case(b"keep-alive");
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns `true` for an interim (1xx) response, which is followed by another head.
    pub(super) const fn is_interim(&self) -> bool {
        matches!(self.status, 100 | 102..=199)
    }

    /// Returns the framing of the body (RFC 9112, section 6.3). `head_only` is set for a HEAD
    /// request.
    pub(super) const fn framing(&self, head_only: bool) -> Framing {
        if head_only || matches!(self.status, 101 | 204 | 304) {
            return Framing::None;
        }
        match self.length {
            _ if self.is_chunked => Framing::Chunked,
            Some(length) if !self.has_transfer_encoding => match length {
                0 => Framing::None,
                length => Framing::Length(length),
            },
            _ => Framing::UntilClose,
        }
    }

    /// Returns `true` if the connection can be reused after this response.
    pub(super) const fn keeps_alive(&self) -> bool {
        !self.close && (self.keep || self.persistent) && !(self.is_chunked && self.length.is_some())
    }
}

/// The lowest valid status code.
const LOWEST: u16 = 100;

/// Parses a status line such as `HTTP/1.1 200 OK`, allowing repeated spaces.
fn parse_status_line(line: &[u8]) -> Option<ResponseHead> {
    if line.iter().any(|byte| matches!(byte, b'\0' | b'\r')) {
        return None;
    }
    let rest = line.strip_prefix(START)?;
    let persistent = match rest.get(..3)? {
        // Some servers respond with the version 2.0 but speak HTTP/1.1.
        b"1.1" | b"2.0" => true,
        b"1.0" => false,
        _ => return None,
    };
    let rest = rest[3..].strip_prefix(b" ")?.trim_ascii_start();
    let (digits, after) = rest.split_at_checked(3)?;
    let status = http2::parse_status(digits)?;
    matches!(after.first(), None | Some(b' ' | b'\t')).then_some(ResponseHead {
        status,
        persistent,
        ..ResponseHead::default()
    })
}

/// Parses a `Content-Length` value. A list of equal values counts as one value.
fn parse_content_length(value: &[u8]) -> Option<u64> {
    let mut length = None;
    for token in value.split(|&byte| byte == b',') {
        let number = http2::parse_content_length(token.trim_ascii())?;
        if length.is_some_and(|length| length != number) {
            return None;
        }
        length = Some(number);
    }
    length
}

fn split_tokens(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value
        .split(|&byte| byte == b',')
        .map(<[u8]>::trim_ascii)
        .filter(|token| !token.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A matcher that accepts every header and every status.
    struct AcceptAll;

    impl HeadMatcher for AcceptAll {
        fn on_header(&mut self, _name: &[u8], _value: &[u8]) {}

        fn discard_headers(&mut self) {}

        fn evaluate_status(&mut self, _status: u16) -> Result<(), Reason> {
            Ok(())
        }
    }

    #[test]
    fn heads_that_haproxy_and_curl_accept_are_accepted() {
        for text in [
            "HTTP/1.1  200 OK\r\n\r\n",
            "HTTP/1.1   200   OK\r\n\r\n",
            "HTTP/1.1 200\tOK\r\n\r\n",
            "HTTP/1.1 200 O\u{1}K\r\n\r\n",
            "HTTP/2.0 200 OK\r\n\r\n",
            "HTTP/1.1 200 OK\r\nX: a\r\n b\r\n\r\n",
            "HTTP/1.1 200 OK\r\nX: a\r\n\tb\r\n\r\n",
            "HTTP/1.1 200 OK\r\nX: a\r\n \r\n\r\n",
            "HTTP/1.1 200 OK\r\nX: a\u{1}\u{7f}b\r\n\r\n",
            "HTTP/1.1 200 OK\nX: a\n\n",
        ] {
            let head = ResponseHead::parse_lenient(text.as_bytes(), &mut AcceptAll);
            assert_eq!(head.map(|head| head.status), Ok(200), "{text:?}");
        }
    }

    #[test]
    fn heads_that_haproxy_or_curl_rejects_are_rejected() {
        for text in [
            "HTTP/1.1\t200 OK\r\n\r\n",
            "HTTP/1.2 200 OK\r\n\r\n",
            "HTTP/1.10 200 OK\r\n\r\n",
            "HTTP/2 200 OK\r\n\r\n",
            "HTTP/3.0 200 OK\r\n\r\n",
            "HTTP/1.1 99 OK\r\n\r\n",
            "HTTP/1.1 099 OK\r\n\r\n",
            "HTTP/1.1 2000 OK\r\n\r\n",
            "HTTP/1.1 200OK\r\n\r\n",
            "HTTP/1.1 20x OK\r\n\r\n",
            "HTTP/1.1 200 OK\r\n X: folded\r\n\r\n",
            "HTTP/1.1 200 OK\r\nX\r\n\r\n",
            "HTTP/1.1 200 OK\r\nX : a\r\n\r\n",
            "HTTP/1.1 200 OK\r\nX Y: a\r\n\r\n",
            "HTTP/1.1 200 OK\r\n: a\r\n\r\n",
            "HTTP/1.1 200 OK\r\nX-é: a\r\n\r\n",
            "HTTP/1.1 200 OK\r\nX: a\rb\r\n\r\n",
            "HTTP/1.1 200 OK\r\nX: a\0b\r\n\r\n",
        ] {
            let head = ResponseHead::parse_lenient(text.as_bytes(), &mut AcceptAll);
            assert_eq!(head, Err(Reason::NotHttp), "{text:?}");
        }
    }

    #[test]
    fn the_strict_and_lenient_parsers_agree() {
        let headers = [
            "Content-Length: 2\r\n",
            "Content-Length: 00000000000000000000000000000000002\r\n",
            "Content-Length: 2, 2\r\nConnection: close\r\n",
            "Transfer-Encoding: Chunked\r\nContent-Length: 2\r\n",
            "Transfer-Encoding: \r\nConnection: Keep-Alive, x\r\n",
            "Content-Length: +2\r\n",
            "Content-Length: 2\r\nContent-Length: 3\r\n",
            "Content-Length: 99999999999999999999\r\n",
            "Transfer-Encoding: gzip, chunked\r\n",
            "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
            "Transfer-Encoding: identity\r\n",
        ];
        for version in ["HTTP/1.1 200 OK\r\n", "HTTP/1.0 204\r\n"] {
            for header in headers {
                let text = format!("{version}{header}\r\n");
                let quick = match ResponseHead::parse_strict(text.as_bytes(), &mut AcceptAll) {
                    Ok(Some((head, length))) => {
                        assert_eq!(length, text.len());
                        Ok(head)
                    }
                    Ok(None) => {
                        panic!("the strict parser must handle {text:?}")
                    }
                    Err(reason) => Err(reason),
                };
                assert_eq!(
                    quick,
                    ResponseHead::parse_lenient(text.as_bytes(), &mut AcceptAll),
                    "{text:?}"
                );
            }
        }
    }
}
