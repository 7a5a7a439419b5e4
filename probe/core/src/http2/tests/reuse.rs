//! Tests several requests on one connection.

use super::*;
use crate::http2::frame::FrameHeader;
use crate::kind::h2::H2Exchange;

const KEPT: Next = Next::Pass { keep: true };
const PING: &[u8] = b"12345678";

/// A connection whose first request has been answered with two bytes of content.
struct Connection {
    spec: h2::Spec,
    prepared: Box<[u8]>,
    exchange: H2Exchange,
}

impl Connection {
    /// Returns the connection, and the result of its first response, which `tail` follows.
    fn open(keys: &[(&'static str, KeyValue)], tail: &Reply) -> (Self, Next) {
        let spec: h2::Spec = parse_spec(keys);
        let mut exchange = spec.new_exchange(ProbeParams {
            reuses_http2: true,
            ..ProbeParams::default()
        });
        exchange.on_connected(&spec);
        exchange.on_sent();
        let reply = Reply::with_settings().ok_headers().data(END_STREAM, b"ok");
        let next = exchange.receive(&spec, &reply.raw_bytes(&tail.0).0);
        let prepared = spec.prepare_request("test", false);
        let connection = Self {
            spec,
            prepared,
            exchange,
        };
        (connection, next)
    }

    /// Sends the outgoing bytes, and returns the type and the stream of each frame.
    fn send(&mut self) -> Vec<(u8, u32)> {
        let (mut rest, mut frames) = (self.exchange.outgoing_bytes(&self.prepared), Vec::new());
        while let Some(head) = FrameHeader::parse(rest) {
            frames.push((head.kind, head.stream));
            rest = &rest[frame::HEAD_BYTES + head.length..];
        }
        self.exchange.on_sent();
        frames
    }

    /// Runs another probe, and returns its frames and its result.
    fn probe(&mut self, reply: &Reply) -> (Vec<(u8, u32)>, Next) {
        assert!(self.exchange.restart(&self.spec, &self.prepared));
        assert_eq!(self.exchange.on_connected(&self.spec), Next::Send);
        (self.send(), self.exchange.receive(&self.spec, &reply.0))
    }
}

fn response(before: Reply, stream: u32, status: &str) -> Reply {
    let block = encode_block(&[(":status", status)]);
    before.frame(frame::HEADERS, END_HEADERS | END_STREAM, stream, &block)
}

fn one_frame(kind: u8, stream: u32, payload: &[u8]) -> Reply {
    Reply::default().frame(kind, 0, stream, payload)
}

fn goaway(last: u8, error: u8) -> Reply {
    one_frame(frame::GOAWAY, 0, &[0, 0, 0, last, 0, 0, 0, error])
}

#[test]
fn a_later_request_uses_a_new_stream() {
    let (mut connection, first) = Connection::open(&[], &Reply::default());
    assert_eq!(first, KEPT);
    let frames = vec![(frame::SETTINGS, 0), (frame::HEADERS, 3)];
    assert_eq!(
        connection.probe(&response(Reply::default(), 3, "200")),
        (frames, KEPT)
    );
    let failed = connection.probe(&response(Reply::default(), 5, "503"));
    assert_eq!(
        failed,
        (vec![(frame::HEADERS, 5)], Next::Fail(Reason::BadStatus))
    );
}

#[test]
fn frames_behind_a_response_decide_only_whether_the_connection_is_kept() {
    let pings = Reply::default().repeat_frame(8, frame::PING, 0, 0, PING);
    let rows = [
        (one_frame(frame::PING, 0, PING), true),
        (one_frame(frame::RST_STREAM, 1, &[0; 4]), true),
        (one_frame(frame::WINDOW_UPDATE, 1, &[0, 0, 0, 1]), true),
        (goaway(1, 0), false),
        (goaway(0, 11), false),
        (one_frame(frame::DATA, 1, b"more"), false),
        (response(Reply::default(), 1, "200"), false),
        (pings, false),
    ];
    for (tail, keep) in rows {
        assert_eq!(
            Connection::open(&[], &tail).1,
            Next::Pass { keep },
            "{:?}",
            tail.0
        );
        let mut exchange = Connection::open(&[], &Reply::default()).0.exchange;
        let is_usable = tail.0.chunks(1).all(|it| exchange.receive_while_idle(it));
        assert_eq!(is_usable, keep, "{:?}", tail.0);
    }
}

#[test]
fn an_idle_connection_acknowledges_each_ping_once() {
    let (mut connection, _) = Connection::open(&[], &Reply::default());
    assert!(
        connection
            .exchange
            .receive_while_idle(&one_frame(frame::PING, 0, PING).0)
    );
    assert!(connection.exchange.prepare_idle_reply(&connection.prepared));
    assert_eq!(connection.send(), [(frame::SETTINGS, 0), (frame::PING, 0)]);
    assert!(!connection.exchange.prepare_idle_reply(&connection.prepared));
}

#[test]
fn a_connection_that_the_origin_retires_fails_no_probe() {
    let late = one_frame(frame::RST_STREAM, 1, &[0; 4]);
    let rows = [
        (goaway(1, 0), Next::Stale(Reason::Http2Goaway)),
        (goaway(3, 11), Next::Stale(Reason::Http2Goaway)),
        (
            one_frame(frame::RST_STREAM, 3, &[0, 0, 0, 7]),
            Next::Stale(Reason::Http2Reset),
        ),
        (response(goaway(3, 0), 3, "200"), Next::Pass { keep: false }),
        (response(late, 3, "200"), KEPT),
    ];
    for (reply, expected) in rows {
        let (mut connection, _) = Connection::open(&[], &Reply::default());
        assert_eq!(connection.probe(&reply).1, expected, "{:?}", reply.0);
    }
}

#[test]
fn a_connection_is_closed_before_its_send_window_is_exceeded() {
    let keys = [
        ("method", text_value("POST")),
        ("body", text_value(&"x".repeat(4_096))),
    ];
    let (mut connection, _) = Connection::open(&keys, &Reply::default());
    let is_kept = |n: &u32| {
        connection
            .probe(&response(Reply::default(), 2 * n - 1, "200"))
            .1
            == KEPT
    };
    assert_eq!((2..99).take_while(is_kept).last(), Some(65_535 / 4_096 - 1));
}

#[test]
fn the_receive_window_is_restored_in_large_steps() {
    let (mut connection, _) = Connection::open(&[], &Reply::default());
    let mut updated = Vec::new();
    for stream in (3..60).step_by(2) {
        let reply = Reply::default()
            .frame(frame::HEADERS, END_HEADERS, stream, b"\x88")
            .frame(frame::DATA, END_STREAM, stream, &[b'x'; 10_000]);
        let (frames, result) = connection.probe(&reply);
        assert_eq!(result, KEPT);
        updated.extend(
            frames
                .contains(&(frame::WINDOW_UPDATE, 0))
                .then_some(stream),
        );
    }
    // Fourteen bodies are the first to exceed 128 KiB.
    assert_eq!(updated, [31, 59]);
}

#[test]
fn a_request_confirms_each_new_header_table_size_once() {
    let setting = one_frame(frame::SETTINGS, 0, &[0, 1, 0, 0, 4, 0]);
    let (mut connection, _) = Connection::open(&[], &setting);
    let before = [
        Reply::default(),
        setting,
        Reply::default(),
        Reply::default(),
    ];
    let mut first_bytes = Vec::new();
    for (before, stream) in before.into_iter().zip([3, 5, 7, 9]) {
        let Connection {
            spec,
            prepared,
            exchange,
        } = &mut connection;
        assert!(exchange.restart(spec, prepared));
        let mut frames = exchange.outgoing_bytes(prepared).chunks(frame::HEAD_BYTES);
        // Only acknowledgements, which have no payload, precede the request.
        frames.find(|head| head[3] == frame::HEADERS);
        first_bytes.push(frames.next().unwrap()[0]);
        exchange.on_sent();
        assert_eq!(
            exchange.receive(spec, &response(before, stream, "200").0),
            KEPT
        );
    }
    // 0x20 sets the table size to zero, and 0x82 is `:method: GET`.
    assert_eq!(first_bytes, [0x20, 0x82, 0x20, 0x82]);
}

#[test]
fn an_origin_may_use_the_default_header_table() {
    let rule = KeyValue::Table(vec![("x-ready".to_owned(), text_value("yes"))]);
    let (mut connection, _) = Connection::open(&[("expect_headers", rule)], &Reply::default());
    for (stream, block) in [(3, &b"\x88\x40\x07x-ready\x03yes"[..]), (5, b"\x88\xbe")] {
        let reply = Reply::default().frame(frame::HEADERS, END_HEADERS | END_STREAM, stream, block);
        assert_eq!(connection.probe(&reply).1, KEPT);
    }
}

#[test]
fn a_protocol_error_on_a_reused_connection_is_repeated_on_a_new_one() {
    let head = |block: &[u8]| Reply::default().frame(frame::HEADERS, END_HEADERS, 3, block);
    let then = |kind, stream, payload: &[u8]| head(b"\x88").frame(kind, 0, stream, payload);
    let pings = head(b"\x88").repeat_frame(HTTP2_FRAMES, frame::PING, 0, 0, PING);
    let rows = [
        (head(b"\x88\xbe"), Reason::Http2Compression),
        (then(frame::DATA, 1, b"late"), Reason::Http2Protocol),
        (then(frame::PING, 0, b""), Reason::Http2FrameSize),
        (
            then(frame::WINDOW_UPDATE, 0, b"\x7f\xff\xff\xff"),
            Reason::Http2FlowControl,
        ),
        (
            then(frame::RST_STREAM, 3, &[0, 0, 0, 1]),
            Reason::Http2Reset,
        ),
        (pings, Reason::Http2Flood),
    ];
    for (reply, reason) in rows {
        let (mut connection, _) = Connection::open(&[], &Reply::default());
        assert_eq!(connection.probe(&reply).1, Next::Stale(reason));
    }
}
