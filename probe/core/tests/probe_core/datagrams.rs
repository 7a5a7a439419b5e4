//! Tests of datagram probes in virtual time: loss, local delays and error attribution.

use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::engine::{
    Completion, During, Engine, EngineConfig, Pacing, ReportKind, SocketAction, SocketMode,
};
use watchfire_probe_core::keys::{KeyValue, Keys};
use watchfire_probe_core::limits::DATAGRAMS;
use watchfire_probe_core::rate::Caps;
use watchfire_probe_core::{CheckDraft, Kind, Outcome, Schedule};
use watchfire_wire::{ProbePurpose, Reason, Time, Unmeasured, Vote};

const START: Time = Time(5_000_000);

struct TestKeys(Vec<(&'static str, KeyValue)>);

impl Keys for TestKeys {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        let at = self.0.iter().position(|(name, _)| *name == key)?;
        Some(self.0.swap_remove(at).1)
    }
}

/// An engine with one UDP probe that sends PING and expects PONG within 500 ms.
struct Probe(Engine);

impl Probe {
    fn start_udp_probe(silence: &str) -> Self {
        let text = |text: &str| KeyValue::Text(text.to_owned());
        let step = |key: &str, value| KeyValue::Table(vec![(key.to_owned(), text(value))]);
        let steps = KeyValue::List(vec![step("send", "PING"), step("expect", "PONG")]);
        let target = ([192, 0, 2, 7], 7).into();
        let mut keys = TestKeys(vec![("steps", steps), ("silence", text(silence))]);
        let (kind, _) = Kind::read("udp", &mut keys, &target).unwrap().unwrap();
        let spec = Arc::new(
            CheckDraft {
                kind,
                ..CheckDraft::tcp(target)
            }
            .build()
            .unwrap(),
        );
        let config = EngineConfig {
            slots: 4,
            pacing: Pacing::Scheduled,
            user_agent: String::new(),
            schedule: Schedule::new(START, 0),
            tls: None,
            seed: [7; 32],
        };
        let mut engine = Engine::new(config, START);
        engine.probe_once(
            spec.id(),
            &spec,
            ProbePurpose::Vote.tag(1),
            Caps::default(),
            START,
        );
        let mut probe = Self(engine);
        assert_eq!(probe.advance_to(0), [SocketAction::Open(0)]);
        assert_eq!(probe.0.target(0).socket_mode, SocketMode::Udp);
        probe
    }

    /// Returns a probe whose socket is connected and whose datagram is ready to send.
    fn start_connected(silence: &str) -> Self {
        let mut probe = Self::start_udp_probe(silence);
        assert_eq!(
            probe.complete_at(0, Completion::Connected),
            [SocketAction::Exchange(0)]
        );
        assert_eq!(probe.0.outgoing(0), b"PING");
        probe
    }

    /// Advances to `ms` milliseconds after the start, and returns the engine's actions.
    fn advance_to(&mut self, ms: u64) -> Vec<SocketAction> {
        self.0.advance(START + Duration::from_millis(ms));
        let mut actions = Vec::new();
        self.0.take_actions(&mut actions);
        actions
    }

    fn complete_at(&mut self, ms: u64, event: Completion<'_>) -> Vec<SocketAction> {
        self.0.on_event(START + Duration::from_millis(ms), 0, event);
        self.advance_to(ms)
    }

    fn take_result(&mut self) -> Option<(Outcome, Vote, bool)> {
        match self.0.poll_report()?.kind {
            ReportKind::Opinion {
                outcome,
                answer,
                phases,
                ..
            } => Some((outcome, answer, phases.silent)),
            other => panic!("expected a second opinion: {other:?}"),
        }
    }
}

#[test]
fn a_request_is_retransmitted_once_and_then_the_silence_key_decides() {
    for (silence, expected) in [
        ("fail", (Outcome::Fail(Reason::NoAnswer), Vote::Fail, false)),
        // A pass by silence abstains from the vote.
        ("pass", (Outcome::Pass, Vote::Abstain, true)),
    ] {
        let mut probe = Probe::start_connected(silence);
        assert_eq!(probe.advance_to(248), []);
        assert_eq!(probe.advance_to(252), [SocketAction::Exchange(0)]);
        assert_eq!(probe.advance_to(498), []);
        assert_eq!(probe.take_result(), None);
        assert_eq!(probe.advance_to(502), [SocketAction::Cancel(0)]);
        assert_eq!(probe.take_result(), Some(expected));
    }
}

#[test]
fn unexpected_datagrams_are_ignored_up_to_a_limit() {
    let mut probe = Probe::start_connected("pass");
    for _ in 1..DATAGRAMS {
        assert_eq!(
            probe.complete_at(1, Completion::Received(b"?")),
            [SocketAction::Receive(0)]
        );
    }
    let closes = [SocketAction::Close {
        slot: 0,
        reset: false,
    }];
    assert_eq!(probe.complete_at(1, Completion::Received(b"")), closes);
    let failed = Outcome::Fail(Reason::BadContent);
    assert_eq!(probe.take_result(), Some((failed, Vote::Fail, false)));
    let mut probe = Probe::start_connected("fail");
    assert_eq!(
        probe.complete_at(1, Completion::Received(b"?")),
        [SocketAction::Receive(0)]
    );
    assert_eq!(probe.complete_at(2, Completion::Received(b"PONG")), closes);
    assert_eq!(
        probe.take_result(),
        Some((Outcome::Pass, Vote::Pass, false))
    );
}

#[test]
fn silence_during_a_stall_is_not_measured() {
    for silence in ["fail", "pass"] {
        let mut probe = Probe::start_connected(silence);
        probe.0.begin_turn(700_000);
        assert_eq!(probe.advance_to(700), [SocketAction::Exchange(0)]);
        for ms in [702, 990] {
            assert_eq!(probe.advance_to(ms), [], "{ms} ms");
        }
        assert_eq!(probe.advance_to(1_002), [SocketAction::Cancel(0)]);
        let late = Outcome::NotMeasured(Unmeasured::Late);
        assert_eq!(probe.take_result(), Some((late, Vote::Abstain, false)));
    }
    // The socket is not even connected before the timeout.
    let mut probe = Probe::start_udp_probe("pass");
    assert_eq!(probe.advance_to(252), []);
    assert_eq!(probe.advance_to(502), [SocketAction::Cancel(0)]);
    let late = Outcome::NotMeasured(Unmeasured::Late);
    assert_eq!(probe.take_result().map(|(outcome, ..)| outcome), Some(late));
}

#[test]
fn an_error_is_local_unless_the_network_sent_it() {
    let failed = |during, errno| {
        let mut probe = match during {
            During::Open | During::Connect => Probe::start_udp_probe("pass"),
            _ => Probe::start_connected("pass"),
        };
        probe.complete_at(1, Completion::Failed { during, errno });
        probe.take_result().expect("the probe has ended").0
    };
    for (during, errno, unmeasured) in [
        (During::Open, libc::EMFILE, Unmeasured::OutOfFiles),
        (During::Connect, libc::EAGAIN, Unmeasured::OutOfPorts),
        (
            During::Connect,
            libc::ENETUNREACH,
            Unmeasured::NetUnreachable,
        ),
        (
            During::Route,
            libc::EHOSTUNREACH,
            Unmeasured::NetUnreachable,
        ),
        (During::Send, libc::EPERM, Unmeasured::NotPermitted),
        (During::Send, libc::ENOBUFS, Unmeasured::OutOfBuffers),
        (During::Send, libc::EMSGSIZE, Unmeasured::TooLong),
        (During::Receive, libc::EMSGSIZE, Unmeasured::TooLong),
    ] {
        let wanted = Outcome::NotMeasured(unmeasured);
        assert_eq!(failed(during, errno), wanted, "{during:?} {errno}");
    }
    for (errno, reason) in [
        (libc::ECONNREFUSED, Reason::PortUnreachable),
        (libc::EHOSTUNREACH, Reason::HostUnreachable),
    ] {
        for during in [During::Send, During::Receive] {
            assert_eq!(failed(during, errno), Outcome::Fail(reason));
        }
    }
}
