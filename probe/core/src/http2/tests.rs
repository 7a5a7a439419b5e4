//! Tests that each HTTP/2 response yields the right result, regardless of chunk boundaries.

mod chunking;
mod reuse;

use watchfire_wire::Reason;

use super::frame::{self, END_HEADERS, END_STREAM, PADDED, write_frame};
use super::hpack::encode_field;
use crate::keys::{KeyValue, Keys};
use crate::kind::{CheckKind, Exchange, Next, ProbeParams, h2};
use crate::limits::{HEADERS, HTTP2_FRAMES, INTERIM_HEADS};

/// A builder for the sequence of frames that an origin sends.
#[derive(Clone, Default)]
pub(crate) struct Reply(pub(crate) Vec<u8>);

impl Reply {
    /// Starts a sequence with the origin's initial SETTINGS frame.
    pub(crate) fn with_settings() -> Self {
        Self::default().frame(frame::SETTINGS, 0, 0, b"")
    }

    pub(crate) fn frame(mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Self {
        write_frame(kind, flags, stream, payload, &mut self.0);
        self
    }

    fn raw_bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn headers(self, flags: u8, fields: &[(&str, &str)]) -> Self {
        self.frame(
            frame::HEADERS,
            END_HEADERS | flags,
            1,
            &encode_block(fields),
        )
    }

    fn ok_headers(self) -> Self {
        self.headers(0, &[(":status", "200"), ("x-ready", "yes")])
    }

    pub(crate) fn data(self, flags: u8, content: &[u8]) -> Self {
        self.frame(frame::DATA, flags, 1, content)
    }

    /// Appends `count` copies of a frame.
    fn repeat_frame(
        mut self,
        count: u32,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
    ) -> Self {
        for _ in 0..count {
            write_frame(kind, flags, stream, payload, &mut self.0);
        }
        self
    }
}

fn encode_block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        encode_field(name, value, false, &mut block);
    }
    block
}

struct TestKeys(Vec<(&'static str, KeyValue)>);

impl Keys for TestKeys {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        let at = self.0.iter().position(|(name, _)| *name == key)?;
        Some(self.0.swap_remove(at).1)
    }
}

pub(crate) fn parse_spec<S: CheckKind>(keys: &[(&'static str, KeyValue)]) -> S {
    let target = "192.0.2.7:80".parse().unwrap();
    let spec = S::from_keys(&mut TestKeys(keys.to_vec()), &target).unwrap();
    spec.validate().unwrap();
    spec
}

pub(crate) fn text_value(text: &str) -> KeyValue {
    KeyValue::Text(text.to_owned())
}

/// Runs a probe that receives `bytes`, split at `cuts`, followed by EOF. Returns its result and the
/// bytes that it sent after the request.
fn run_probe<S: CheckKind>(spec: &S, bytes: &[u8], cuts: &[usize]) -> (Next, Vec<u8>) {
    let prepared = spec.prepare_request("test", false);
    let mut exchange = spec.new_exchange(ProbeParams::default());
    let mut next = exchange.on_connected(spec);
    let mut sent = Vec::new();
    let mut from = 0;
    for &cut in cuts.iter().chain([&bytes.len()]) {
        let cut = cut.clamp(from, bytes.len());
        if next == Next::Send {
            sent.extend_from_slice(exchange.outgoing_bytes(&prepared));
            exchange.on_sent();
        }
        if cut > from && matches!(next, Next::More | Next::Send) {
            next = exchange.receive(spec, &bytes[from..cut]);
        }
        from = cut;
    }
    if matches!(next, Next::More | Next::Send) {
        next = exchange.on_eof(spec);
    }
    assert!(sent.starts_with(&prepared));
    (next, sent.split_off(prepared.len()))
}

/// Returns the result of a probe that receives `reply`, and asserts that it is the same when they
/// arrive byte by byte.
pub(crate) fn probe_result<S: CheckKind>(spec: &S, reply: &Reply) -> Result<(), Reason> {
    let each: Vec<usize> = (0..reply.0.len()).collect();
    let (at_once, _) = run_probe(spec, &reply.0, &[]);
    assert_eq!(at_once, run_probe(spec, &reply.0, &each).0, "{:?}", reply.0);
    match at_once {
        Next::Pass { keep: false } => Ok(()),
        Next::Fail(reason) => Err(reason),
        other => panic!("{other:?} is not a final result"),
    }
}

#[test]
fn http_expectations_apply_to_http2() {
    let plain: h2::Spec = parse_spec(&[]);
    let body = |content: &[u8]| {
        Reply::with_settings()
            .ok_headers()
            .data(END_STREAM, content)
    };
    assert_eq!(probe_result(&plain, &body(b"ok")), Ok(()));
    let empty = Reply::with_settings().headers(END_STREAM, &[(":status", "204")]);
    assert_eq!(probe_result(&plain, &empty), Ok(()));
    let padded = Reply::with_settings()
        .frame(
            frame::HEADERS,
            0x2c,
            1,
            &[
                &[2, 0, 0, 0, 0, 9][..],
                &encode_block(&[(":status", "200")]),
                b"\0\0",
            ]
            .concat(),
        )
        .data(PADDED | END_STREAM, b"\x03ok\0\0\0");
    assert_eq!(probe_result(&plain, &padded), Ok(()));
    let parts = encode_block(&[(":status", "200"), ("a", "b")]);
    let parts = Reply::with_settings()
        .frame(frame::HEADERS, END_STREAM, 1, &parts[..3])
        .frame(frame::CONTINUATION, 0, 1, &parts[3..4])
        .frame(frame::CONTINUATION, END_HEADERS, 1, &parts[4..]);
    assert_eq!(probe_result(&plain, &parts), Ok(()));
    let early = Reply::with_settings().headers(0, &[(":status", "103"), ("x-ready", "no")]);
    assert_eq!(
        probe_result(&plain, &early.ok_headers().data(END_STREAM, b"")),
        Ok(())
    );
    let trailers = Reply::with_settings()
        .ok_headers()
        .data(0, b"ok")
        .headers(END_STREAM, &[("a", "b")]);
    assert_eq!(probe_result(&plain, &trailers), Ok(()));
    let bad = Reply::with_settings().headers(END_STREAM, &[(":status", "503")]);
    assert_eq!(probe_result(&plain, &bad), Err(Reason::BadStatus));

    let table =
        |name: &str, value: &str| KeyValue::Table(vec![(name.to_owned(), text_value(value))]);
    let ready: h2::Spec = parse_spec(&[("expect_headers", table("X-Ready", "yes"))]);
    assert_eq!(probe_result(&ready, &body(b"")), Ok(()));
    let not = Reply::with_settings().headers(END_STREAM, &[(":status", "200")]);
    assert_eq!(probe_result(&ready, &not), Err(Reason::BadHeader));
    let holds: h2::Spec = parse_spec(&[("expect_json", table("/a", "b"))]);
    assert_eq!(probe_result(&holds, &body(b"{\"a\":\"b\"}")), Ok(()));
    assert_eq!(probe_result(&holds, &body(b"{}")), Err(Reason::BadContent));
    let down: h2::Spec = parse_spec(&[("down_at_once_status", text_value("503"))]);
    assert_eq!(probe_result(&down, &bad), Err(Reason::DownAtOnce));
    let head: h2::Spec = parse_spec(&[("method", text_value("HEAD"))]);
    let long =
        Reply::with_settings().headers(END_STREAM, &[(":status", "200"), ("content-length", "9")]);
    assert_eq!(probe_result(&head, &long), Ok(()));
}

#[test]
fn a_long_body_is_read_only_up_to_the_limit() {
    let spec: h2::Spec = parse_spec(&[]);
    let mut reply = Reply::with_settings().ok_headers();
    for _ in 0..5 {
        reply = reply.data(0, &[b'x'; 4_000]);
    }
    assert_eq!(probe_result(&spec, &reply), Ok(()));
    let many = Reply::with_settings()
        .ok_headers()
        .repeat_frame(20_000, frame::DATA, 0, 1, b"x");
    assert_eq!(run_probe(&spec, &many.0, &[]).0, Next::Pass { keep: false });
    let mut huge =
        Reply::with_settings().headers(0, &[(":status", "200"), ("content-length", "99999999")]);
    for _ in 0..5 {
        huge = huge.data(0, &[b'x'; 4_000]);
    }
    assert_eq!(probe_result(&spec, &huge), Ok(()));
}

#[test]
fn settings_and_pings_are_acknowledged() {
    let spec: h2::Spec = parse_spec(&[]);
    let reply = Reply::with_settings()
        .frame(frame::PING, 0, 0, b"12345678")
        .frame(frame::PING, frame::ACK, 0, b"not ours")
        .frame(frame::SETTINGS, frame::ACK, 0, b"")
        .frame(frame::SETTINGS, 0, 0, b"\0\x04\0\0\xff\xff\0\x99\0\0\0\x01");
    let end = reply.0.len();
    let whole = reply.ok_headers().data(END_STREAM, b"");
    let acks = Reply::default()
        .frame(frame::SETTINGS, frame::ACK, 0, b"")
        .frame(frame::PING, frame::ACK, 0, b"12345678")
        .frame(frame::SETTINGS, frame::ACK, 0, b"");
    for cuts in [vec![end], (0..=end).collect()] {
        let (next, sent) = run_probe(&spec, &whole.0, &cuts);
        assert_eq!(next, Next::Pass { keep: false });
        assert_eq!(sent, acks.0);
    }
    // No acknowledgement is sent once the response is complete.
    assert_eq!(run_probe(&spec, &whole.0, &[]).1, b"");
}

#[test]
fn every_fault_has_its_reason() {
    let spec: h2::Spec = parse_spec(&[]);
    let many: Vec<_> = (0..=HEADERS).map(|_| ("a", "b")).collect();
    let many = [&[(":status", "200")][..], &many].concat();
    // Each byte of this block expands to dozens of bytes of headers.
    let bomb = [b"\x88".to_vec(), vec![0x90; 1_000]].concat();
    let interim = (0..=INTERIM_HEADS).fold(Reply::with_settings(), |reply, _| {
        reply.headers(0, &[(":status", "103")])
    });
    let fields = |fields: &[(&str, &str)]| Reply::with_settings().headers(END_STREAM, fields);
    let ok = (":status", "200");
    let setting = |bytes: &[u8]| Reply::default().frame(frame::SETTINGS, 0, 0, bytes);
    let headers =
        |flags, payload: &[u8]| Reply::with_settings().frame(frame::HEADERS, flags, 1, payload);
    let closed = Reason::ClosedEarly;
    let cases = [
        // Input that is not HTTP/2 or lacks the initial SETTINGS frame.
        (Reply::default(), closed),
        (
            Reply::default().raw_bytes(b"HTTP/1.1 400 Bad Request\r\n\r\n"),
            Reason::NotHttp2,
        ),
        (
            Reply::default().raw_bytes(b"220 a.example ESMTP\r\n"),
            Reason::NotHttp2,
        ),
        (
            Reply::default().raw_bytes(b"\x15\x03\x01\0\x02\x02\x46\0\0\0"),
            Reason::NotHttp2,
        ),
        (
            Reply::default().frame(frame::PING, 0, 0, b"12345678"),
            Reason::Http2Protocol,
        ),
        (
            Reply::default().frame(frame::SETTINGS, frame::ACK, 0, b""),
            Reason::Http2Protocol,
        ),
        // Incomplete responses.
        (Reply::with_settings(), closed),
        (Reply::with_settings().ok_headers(), closed),
        (Reply::with_settings().ok_headers().data(0, b"ok"), closed),
        (
            Reply::with_settings().raw_bytes(b"\0\0\x08\x06\0\0\0"),
            closed,
        ),
        // Frames that abort the stream or the connection.
        (
            Reply::with_settings().frame(frame::RST_STREAM, 0, 1, b"\0\0\0\x02"),
            Reason::Http2Reset,
        ),
        (
            Reply::with_settings()
                .ok_headers()
                .frame(frame::RST_STREAM, 0, 1, b"\0\0\0\0"),
            Reason::Http2Reset,
        ),
        (
            Reply::with_settings().frame(frame::GOAWAY, 0, 0, &[0; 8]),
            Reason::Http2Goaway,
        ),
        (
            Reply::default().frame(frame::GOAWAY, 0, 0, &[0; 8]),
            Reason::Http2Goaway,
        ),
        (
            Reply::with_settings().frame(frame::GOAWAY, 0, 0, b"\0\0\0\x01\0\0\0\x0bcalm"),
            Reason::Http2Goaway,
        ),
        // A graceful GOAWAY allows the response, but none follows.
        (
            Reply::with_settings().frame(frame::GOAWAY, 0, 0, b"\0\0\0\x01\0\0\0\0"),
            closed,
        ),
        // Invalid frame lengths.
        (
            Reply::with_settings().raw_bytes(b"\0\x40\x01\0\0\0\0\0\x01"),
            Reason::Http2FrameSize,
        ),
        (
            Reply::with_settings().raw_bytes(b"\xff\xff\xff\x77\0\0\0\0\0"),
            Reason::Http2FrameSize,
        ),
        (
            Reply::with_settings().frame(frame::PING, 0, 0, b"1234567"),
            Reason::Http2FrameSize,
        ),
        (setting(b"\0\x04\0\0\xff"), Reason::Http2FrameSize),
        (
            Reply::with_settings().frame(frame::SETTINGS, frame::ACK, 0, &[0; 6]),
            Reason::Http2FrameSize,
        ),
        (
            Reply::with_settings().frame(frame::RST_STREAM, 0, 1, b"\0\0\0"),
            Reason::Http2FrameSize,
        ),
        (
            Reply::with_settings().frame(frame::WINDOW_UPDATE, 0, 0, b"\0\0\0\0\x01"),
            Reason::Http2FrameSize,
        ),
        (
            Reply::with_settings().frame(frame::PRIORITY, 0, 3, b"\0"),
            Reason::Http2FrameSize,
        ),
        (
            Reply::with_settings().frame(frame::GOAWAY, 0, 0, &[0; 7]),
            Reason::Http2FrameSize,
        ),
        (
            headers(0x20 | END_HEADERS, b"\0\0\0\0"),
            Reason::Http2FrameSize,
        ),
        (headers(PADDED | END_HEADERS, b""), Reason::Http2FrameSize),
        // Padding that exceeds the payload.
        (
            headers(PADDED | END_HEADERS, b"\x02\x88"),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().ok_headers().data(PADDED, b"\x03ab"),
            Reason::Http2Protocol,
        ),
        // Invalid settings.
        (setting(b"\0\x02\0\0\0\x01"), Reason::Http2Protocol),
        (setting(b"\0\x05\0\0\x3f\xff"), Reason::Http2Protocol),
        (setting(b"\0\x05\x01\0\0\0"), Reason::Http2Protocol),
        (setting(b"\0\x04\x80\0\0\0"), Reason::Http2FlowControl),
        (
            Reply::with_settings().frame(frame::SETTINGS, 0, 1, b""),
            Reason::Http2Protocol,
        ),
        // Frames on the wrong stream or in the wrong state.
        (Reply::with_settings().data(0, b"ok"), Reason::Http2Protocol),
        (
            Reply::with_settings().frame(frame::DATA, 0, 0, b"ok"),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::HEADERS, END_HEADERS, 0, b"\x88"),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::HEADERS, END_HEADERS, 2, b"\x88"),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::HEADERS, END_HEADERS, 3, b"\x88"),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::PUSH_PROMISE, END_HEADERS, 1, b"\0\0\0\x02\x88"),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::RST_STREAM, 0, 0, &[0; 4]),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::RST_STREAM, 0, 3, &[0; 4]),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::PING, 0, 1, b"12345678"),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::GOAWAY, 0, 1, &[0; 8]),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::PRIORITY, 0, 0, &[0; 5]),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::CONTINUATION, END_HEADERS, 1, b"\x88"),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::CONTINUATION, END_HEADERS, 3, b"\x88"),
            Reason::Http2Protocol,
        ),
        (
            headers(0, b"\x88").frame(frame::PING, 0, 0, b"12345678"),
            Reason::Http2Protocol,
        ),
        (
            headers(0, b"\x88").frame(frame::CONTINUATION, 0, 3, b"\x88"),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::WINDOW_UPDATE, 0, 3, b"\0\0\0\x01"),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::WINDOW_UPDATE, 0, 0, &[0; 4]),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings().frame(frame::WINDOW_UPDATE, 0, 1, b"\x7f\xff\xff\xff"),
            Reason::Http2FlowControl,
        ),
        // Floods of frames without content.
        (
            Reply::with_settings().repeat_frame(HTTP2_FRAMES, frame::PING, 0, 0, b"12345678"),
            Reason::Http2Flood,
        ),
        (
            Reply::with_settings().repeat_frame(HTTP2_FRAMES, frame::SETTINGS, 0, 0, b""),
            Reason::Http2Flood,
        ),
        (
            Reply::with_settings().repeat_frame(
                HTTP2_FRAMES,
                frame::WINDOW_UPDATE,
                0,
                1,
                b"\0\0\0\x01",
            ),
            Reason::Http2Flood,
        ),
        (
            Reply::with_settings().repeat_frame(HTTP2_FRAMES, frame::PRIORITY, 0, 3, &[0; 5]),
            Reason::Http2Flood,
        ),
        (
            Reply::with_settings().repeat_frame(HTTP2_FRAMES, 0x77, 0, 0, b"whatever"),
            Reason::Http2Flood,
        ),
        (
            Reply::with_settings()
                .ok_headers()
                .repeat_frame(HTTP2_FRAMES, frame::DATA, 0, 1, b""),
            Reason::Http2Flood,
        ),
        (
            headers(0, b"\x88").repeat_frame(HTTP2_FRAMES, frame::CONTINUATION, 0, 1, b""),
            Reason::Http2Flood,
        ),
        (interim, Reason::Http2Flood),
        // Header blocks that are too large before or after decoding.
        (
            headers(0, b"\x88").repeat_frame(2, frame::CONTINUATION, 0, 1, &[0; 9_000]),
            Reason::HeadersTooLarge,
        ),
        (headers(END_HEADERS, &bomb), Reason::HeadersTooLarge),
        (fields(&many), Reason::HeadersTooLarge),
        (
            fields(&[ok, ("a", &"x".repeat(16_360))]),
            Reason::HeadersTooLarge,
        ),
        // Invalid HPACK indexes, table sizes and strings.
        (headers(END_HEADERS, b"\x88\xbe"), Reason::Http2Compression),
        (
            headers(END_HEADERS, b"\x3f\xe2\x1f\x88"),
            Reason::Http2Compression,
        ),
        (
            headers(END_HEADERS, b"\x88\x40\x81\xff\x01a"),
            Reason::Http2Compression,
        ),
        (
            headers(END_HEADERS, b"\x88\x40\x01a\x05b"),
            Reason::Http2Compression,
        ),
        // Malformed headers and trailers.
        (fields(&[]), Reason::Http2Protocol),
        (fields(&[("a", "b")]), Reason::Http2Protocol),
        (fields(&[("a", "b"), ok]), Reason::Http2Protocol),
        (fields(&[ok, ok]), Reason::Http2Protocol),
        (fields(&[(":status", "20")]), Reason::Http2Protocol),
        (fields(&[(":status", "099")]), Reason::Http2Protocol),
        (fields(&[(":status", "101")]), Reason::Http2Protocol),
        (fields(&[(":status", "103")]), Reason::Http2Protocol),
        (fields(&[(":path", "/")]), Reason::Http2Protocol),
        (fields(&[ok, ("X-Big", "letters")]), Reason::Http2Protocol),
        (
            fields(&[ok, ("connection", "close")]),
            Reason::Http2Protocol,
        ),
        (
            fields(&[ok, ("transfer-encoding", "chunked")]),
            Reason::Http2Protocol,
        ),
        (fields(&[ok, ("a", "b\nc")]), Reason::Http2Protocol),
        (fields(&[ok, ("", "b")]), Reason::Http2Protocol),
        (
            Reply::with_settings()
                .ok_headers()
                .headers(0, &[("a", "b")]),
            Reason::Http2Protocol,
        ),
        (
            Reply::with_settings()
                .ok_headers()
                .headers(END_STREAM, &[ok]),
            Reason::Http2Protocol,
        ),
        // Bodies that contradict `content-length` or the status code.
        (fields(&[ok, ("content-length", "1")]), Reason::BadBody),
        (fields(&[ok, ("content-length", "x")]), Reason::BadBody),
        (fields(&[ok, ("content-length", "+1")]), Reason::BadBody),
        (
            fields(&[ok, ("content-length", "1"), ("content-length", "2")]),
            Reason::BadBody,
        ),
        (
            Reply::with_settings()
                .headers(0, &[ok, ("content-length", "1")])
                .data(0, b"ok"),
            Reason::BadBody,
        ),
        (
            Reply::with_settings()
                .headers(0, &[(":status", "204")])
                .data(0, b"ok"),
            Reason::BadBody,
        ),
    ];
    for (index, (reply, reason)) in cases.iter().enumerate() {
        assert_eq!(
            probe_result(&spec, reply),
            Err(*reason),
            "case {index}: {:?}",
            &reply.0[..reply.0.len().min(60)]
        );
    }
}

#[test]
fn padding_counts_against_the_window() {
    let holds: h2::Spec = parse_spec(&[("expect_body", text_value("b"))]);
    let padded = [&[0xff, b'a'][..], &[0; 0xff]].concat();
    let reply =
        Reply::with_settings()
            .ok_headers()
            .repeat_frame(600, frame::DATA, PADDED, 1, &padded);
    assert_eq!(probe_result(&holds, &reply), Err(Reason::Http2FlowControl));
}

/// Returns `bytes` as a length-prefixed gRPC message.
pub(crate) fn grpc_message(bytes: &[u8]) -> Vec<u8> {
    let mut framed = vec![0];
    framed.extend((bytes.len() as u32).to_be_bytes());
    framed.extend(bytes);
    framed
}

pub(crate) const GRPC: [(&str, &str); 2] =
    [(":status", "200"), ("content-type", "application/grpc")];
