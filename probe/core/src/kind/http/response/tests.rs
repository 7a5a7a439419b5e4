//! Tests of the response parser with complete and fragmented input.

use proptest::prelude::*;

use super::*;
use crate::limits::HEADERS;

/// A matcher that accepts the status codes for which its predicate holds.
struct AcceptIf(fn(u16) -> bool);

impl HeadMatcher for AcceptIf {
    fn on_header(&mut self, _name: &[u8], _value: &[u8]) {}

    fn discard_headers(&mut self) {}

    fn evaluate_status(&mut self, status: u16) -> Result<(), Reason> {
        if (self.0)(status) {
            Ok(())
        } else {
            Err(Reason::BadStatus)
        }
    }
}

/// Feeds `bytes` in chunks that end at `cuts`, followed by EOF, and returns the result.
fn parse_in_chunks(bytes: &[u8], cuts: &[usize], head_only: bool) -> Progress {
    let mut response = Response::new(head_only, 0, u64::MAX);
    let mut from = 0;
    for &cut in cuts.iter().chain([&bytes.len()]) {
        let cut = cut.clamp(from, bytes.len());
        let progress =
            response.feed_bytes(&bytes[from..cut], &mut AcceptIf(|status| status == 200));
        if progress != Progress::More {
            return progress;
        }
        from = cut;
    }
    response.on_eof()
}

fn parse_whole(text: &str) -> Progress {
    parse_in_chunks(text.as_bytes(), &[], false)
}

const fn done_progress(keep_alive: bool) -> Progress {
    Progress::Done {
        status: 200,
        keep_alive,
    }
}

#[test]
fn every_body_framing_is_parsed_to_its_end() {
    let cases = [
        ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", true),
        ("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", true),
        ("HTTP/1.1 200 OK\r\nContent-Length: 2, 2\r\n\r\nok", true),
        ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok?", false),
        (
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok",
            false,
        ),
        ("HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok", false),
        (
            "HTTP/1.0 200 OK\r\nConnection: Keep-Alive\r\nContent-Length: 2\r\n\r\nok",
            true,
        ),
        ("HTTP/1.1 200 OK\r\n\r\nuntil the end", false),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding:\r\nContent-Length: 2\r\n\r\n",
            false,
        ),
        ("HTTP/1.1 200 OK\nContent-Length: 2\n\nok", true),
        (
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
            true,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3;x=y\r\nabc\r\nA\r\n0123456789\r\n0\r\nT: v\r\n\r\n",
            true,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 9\r\n\r\n0\r\n\r\n",
            false,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0000000000000002\r\nok\r\n0\r\n\r\n",
            true,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2 ;a\r\nok\r\n0\r\nX: y\r\n z\r\n\r\n",
            true,
        ),
        ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n \r\n\r\nok", true),
    ];
    for (text, keep_alive) in cases {
        assert_eq!(parse_whole(text), done_progress(keep_alive), "{text:?}");
    }
}

#[test]
fn a_body_is_read_only_up_to_the_limit() {
    let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    let text = format!("{head}{}", "1\r\nx\r\n".repeat(100_000));
    for cut in [1, 7, 1_024, text.len()] {
        let mut response = Response::new(false, 0, 16_384);
        let mut read = 0;
        let ended = text.as_bytes().chunks(cut).find_map(|piece| {
            read += piece.len();
            let progress = response.feed_bytes(piece, &mut AcceptIf(|_| true));
            (progress != Progress::More).then_some(progress)
        });
        assert_eq!(ended, Some(done_progress(false)), "{cut}");
        assert!(read <= head.len() + 16_384 + cut, "{cut}");
    }
    // A framing error before the read limit fails the probe.
    let mut response = Response::new(false, 0, 16_384);
    let text = format!("{head}{}zz", "1\r\nx\r\n".repeat(1_000));
    let progress = response.feed_bytes(text.as_bytes(), &mut AcceptIf(|_| true));
    assert_eq!(progress, Progress::Failed(Reason::BadBody));
    let mut response = Response::new(false, 8, u64::MAX);
    let text = b"HTTP/1.1 200 OK\r\n\r\n0123456789";
    assert_eq!(
        response.feed_bytes(text, &mut AcceptIf(|_| true)),
        done_progress(false)
    );
    let is_kept = |content: &[u8]| content.starts_with(b"01234567");
    assert_eq!(response.body_prefix().verify(is_kept), Ok(()));
    // The read limit applies regardless of the declared length.
    let mut response = Response::new(false, 0, 8);
    let text = b"HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n0123456789";
    assert_eq!(
        response.feed_bytes(text, &mut AcceptIf(|_| true)),
        done_progress(false)
    );
}

#[test]
fn a_head_request_and_some_statuses_have_no_body() {
    let text = b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n";
    assert_eq!(parse_in_chunks(text, &[], true), done_progress(true));
    let mut response = Response::new(false, 0, u64::MAX);
    let text = b"HTTP/1.1 204 No Content\r\nContent-Length: 9\r\n\r\n";
    std::assert_matches!(
        response.feed_bytes(text, &mut AcceptIf(|_| true)),
        Progress::Done { status: 204, .. }
    );
}

#[test]
fn every_fault_has_its_reason() {
    let huge = format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "a".repeat(HEAD_BYTES));
    let many = format!("HTTP/1.1 200 OK\r\n{}\r\n", "X: y\r\n".repeat(HEADERS + 1));
    let long = format!(
        "HTTP/1.1 200 OK\r\n\r\n{}",
        "a".repeat(BODY_BYTES as usize + 1)
    );
    let named = format!("HTTP/1.1 200 OK\r\n{}: b\r\n\r\n", "X".repeat(256));
    let interim = "HTTP/1.1 103 Early Hints\r\n\r\n".repeat(usize::from(INTERIM_HEADS) + 1);
    let cases = [
        ("SSH-2.0-OpenSSH\r\n", Reason::NotHttp),
        ("\r\nHTTP/1.1 200 OK\r\n\r\n", Reason::NotHttp),
        ("HTTP/2 200 OK\r\n\r\n", Reason::NotHttp),
        ("HTTP/1.1 abc OK\r\n\r\n", Reason::NotHttp),
        ("HTTP/1.1 200 OK\r\nbad header\r\n\r\n", Reason::NotHttp),
        (interim.as_str(), Reason::NotHttp),
        ("", Reason::ClosedEarly),
        ("HTTP/1.1 200 OK\r\nContent-", Reason::ClosedEarly),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok",
            Reason::ClosedEarly,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab",
            Reason::ClosedEarly,
        ),
        (
            "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 9\r\n\r\n",
            Reason::BadStatus,
        ),
        (
            "HTTP/1.1 101 Switching Protocols\r\n\r\n",
            Reason::BadStatus,
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
            Reason::BadBody,
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
            Reason::BadBody,
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
            Reason::BadBody,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
            Reason::BadBody,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\nxyz",
            Reason::BadBody,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nxyz\r\n\r\n",
            Reason::BadBody,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nabc",
            Reason::BadBody,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffffff\r\n",
            Reason::BadBody,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\r\nok\r\n0\r\n\r\n",
            Reason::BadBody,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2 x\r\nok\r\n0\r\n\r\n",
            Reason::BadBody,
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: ,chunked\r\n\r\n0\r\n\r\n",
            Reason::BadBody,
        ),
        (named.as_str(), Reason::HeadersTooLarge),
        (long.as_str(), Reason::BodyTooLarge),
        (huge.as_str(), Reason::HeadersTooLarge),
        (many.as_str(), Reason::HeadersTooLarge),
    ];
    for (text, reason) in cases {
        let shown = &text[..text.len().min(80)];
        assert_eq!(parse_whole(text), Progress::Failed(reason), "{shown:?}");
    }
}

/// Generates valid responses, nearly valid ones and garbage.
fn any_response() -> impl Strategy<Value = Vec<u8>> {
    let line = prop_oneof![
        Just("HTTP/1.1 200 OK\r\n".to_owned()),
        Just("HTTP/1.1 100 Continue\r\n\r\n".to_owned()),
        Just("HTTP/1.0 200 OK\n".to_owned()),
        Just("HTTP/1.1 404 No\r\n".to_owned()),
        Just("Content-Length: 5\r\n".to_owned()),
        Just("Transfer-Encoding: chunked\r\n".to_owned()),
        Just("Connection: keep-alive\r\n".to_owned()),
        Just("\r\n".to_owned()),
        Just("\n".to_owned()),
        Just("\r".to_owned()),
        Just("5\r\nhello\r\n".to_owned()),
        Just("0\r\n\r\n".to_owned()),
        "[ -~\r\n\t]{0,12}",
    ];
    (any::<bool>(), proptest::collection::vec(line, 0..9)).prop_map(|(honest, lines)| {
        let start = if honest { "HTTP/1.1 200 OK\r\n" } else { "" };
        format!("{start}{}", lines.concat()).into_bytes()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_096))]
    #[test]
    fn the_result_does_not_depend_on_where_the_bytes_are_cut(
        bytes in any_response(),
        mut cuts in proptest::collection::vec(0_usize..120, 0..12),
        head_only: bool,
    ) {
        cuts.sort_unstable();
        let all: Vec<usize> = (0..bytes.len()).collect();
        // Ignore `keep_alive`, because trailing bytes are seen only if they are in the last chunk.
        let verdict = |progress| match progress {
            Progress::Done { status, .. } => Progress::Done { status, keep_alive: false },
            other => other,
        };
        let at_once = verdict(parse_in_chunks(&bytes, &[], head_only));
        prop_assert_eq!(at_once, verdict(parse_in_chunks(&bytes, &cuts, head_only)));
        prop_assert_eq!(at_once, verdict(parse_in_chunks(&bytes, &all, head_only)));
    }
}
