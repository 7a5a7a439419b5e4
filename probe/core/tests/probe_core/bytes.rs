//! Verifies that a probe ends in exactly one outcome, without a panic, for any input in any chunks.

use std::sync::Arc;

use proptest::prelude::*;
use watchfire_probe_core::engine::{
    Completion, Engine, EngineConfig, Pacing, ReportKind, SocketAction,
};
use watchfire_probe_core::keys::{KeyValue, Keys};
use watchfire_probe_core::rate::Caps;
use watchfire_probe_core::stream::tls::TlsContext;
use watchfire_probe_core::{CheckDraft, Kind, Schedule, TlsSpec};
use watchfire_wire::{ProbePurpose, Time};

struct TestKeys(Option<(&'static str, KeyValue)>);

impl Keys for TestKeys {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        match &self.0 {
            Some((name, _)) if *name == key => self.0.take().map(|(_, value)| value),
            _ => None,
        }
    }
}

/// Returns checks of every kind that parses received data.
fn specs() -> Vec<CheckDraft> {
    let text = |text: &str| KeyValue::Text(text.to_owned());
    let of = |kind: &str, key: &'static str, value: KeyValue| {
        let port = if kind == "icmp" { 0 } else { 80 };
        let target = ([192, 0, 2, 7], port).into();
        let read = Kind::read(kind, &mut TestKeys(Some((key, value))), &target);
        let (kind, tls) = read.unwrap().unwrap();
        CheckDraft {
            kind,
            tls: tls.then(|| TlsSpec {
                server_name: "a.example".to_owned(),
                verify: false,
                options: None,
            }),
            ..CheckDraft::tcp(target)
        }
    };
    let step = |verb: &str| KeyValue::Table(vec![(verb.to_owned(), text("a"))]);
    vec![
        of("http", "path", text("/")),
        of("http", "expect_body_regex", text("a+b")),
        of(
            "http",
            "expect_json",
            KeyValue::Table(vec![("/a".to_owned(), text("b"))]),
        ),
        of("https", "path", text("/")),
        of("tls", "half_open", KeyValue::Flag(true)),
        of("send-expect", "recipe", text("smtp")),
        of("send-expect", "recipe", text("mysql")),
        of("send-expect-tls", "recipe", text("redis")),
        of("h2", "expect_body", text("ok")),
        of("h2-tls", "path", text("/")),
        of("grpc", "service", text("a")),
        of(
            "udp",
            "steps",
            KeyValue::List(vec![step("send"), step("expect")]),
        ),
        of("icmp", "", text("")),
        of("dns", "query", text("a")),
        of("quic", "", text("")),
    ]
}

/// Generates random bytes or a fragment of a valid response.
fn any_chunk() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 1..200),
        Just(b"HTTP/1.1 200 OK\r\n".to_vec()),
        Just(b"Content-Length: 5\r\n\r\n{\"a\"".to_vec()),
        Just(b"Transfer-Encoding: chunked\r\n\r\n".to_vec()),
        Just(b"5\r\naaaab\r\n0\r\n\r\n".to_vec()),
        Just(b"\x16\x03\x03\x00\x2a\x02\x00\x00\x26".to_vec()),
        Just(b"\x15\x03\x03\x00\x02\x02\x28".to_vec()),
        Just(b"220 a\r\n250 b\r\n221 c\r\n".to_vec()),
        Just(vec![b'x'; 4_096]),
        Just(b"\0\0\0\x04\0\0\0\0\0".to_vec()),
        Just(b"\0\0\x01\x01\x04\0\0\0\x01\x88\0\0\x02\0\x01\0\0\0\x01ok".to_vec()),
        Just(b"\0\0\x08\x06\0\0\0\0\0".to_vec()),
    ]
}

/// Runs one probe of `spec` that receives `pieces` on each of its connections, and returns the
/// number of outcomes that it reports.
fn count_outcomes(spec: &CheckDraft, pieces: &[Vec<u8>], tls: &Arc<TlsContext>) -> usize {
    let now = Time(5_000_000);
    let config = EngineConfig {
        slots: 4,
        pacing: Pacing::Scheduled,
        user_agent: "test".to_owned(),
        schedule: Schedule::new(now, 1_700_000_000_000_000),
        tls: Some(Arc::clone(tls)),
        seed: [7; 32],
    };
    let mut engine = Engine::new(config, now);
    let spec = Arc::new(spec.clone().build().unwrap());
    engine.probe_once(
        spec.id(),
        &spec,
        ProbePurpose::Vote.tag(1),
        Caps::default(),
        now,
    );
    engine.advance(now);
    let mut actions = Vec::new();
    let mut next = 0;
    loop {
        engine.take_actions(&mut actions);
        if actions.is_empty() {
            break;
        }
        for action in actions.clone() {
            match action {
                SocketAction::Open(slot) => {
                    next = 0;
                    engine.on_event(now, slot, Completion::Connected);
                }
                SocketAction::Exchange(slot)
                | SocketAction::Receive(slot)
                | SocketAction::Watch(slot) => {
                    let event = pieces
                        .get(next)
                        .map_or(Completion::Eof, |piece| Completion::Received(piece));
                    next += 1;
                    engine.on_event(now, slot, event);
                }
                SocketAction::Close { slot, .. } => engine.on_event(now, slot, Completion::Closed),
                SocketAction::Cancel(_) => {}
            }
        }
    }
    assert_eq!(engine.slots_in_use(), 0);
    core::iter::from_fn(|| engine.poll_report())
        .filter(|report| matches!(report.kind, ReportKind::Opinion { .. }))
        .count()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]
    #[test]
    fn a_probe_ends_in_exactly_one_outcome(pieces in proptest::collection::vec(any_chunk(), 0..12)) {
        let tls = Arc::new(TlsContext::new([].into(), 1_700_000_000));
        for spec in specs() {
            prop_assert_eq!(count_outcomes(&spec, &pieces, &tls), 1, "{}", spec);
        }
    }
}
