//! Tests the expectations of an HTTP check beyond the status code, on real sockets.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::openssl::{GivenKeys, text};
use crate::common::{Bench, backends, options};
use watchfire_probe::{CheckDraft, Inherited, Kind, Outcome, ReportKind, Start};
use watchfire_probe_core::HealthRule;
use watchfire_probe_core::keys::KeyValue;
use watchfire_wire::{Reason, Verdict};

/// Starts an origin that responds with `answer` after `delay`, and records the last request.
fn origin(answer: &'static str, delay: Duration) -> (SocketAddr, Arc<Mutex<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let seen = Arc::new(Mutex::new(String::new()));
    let last = Arc::clone(&seen);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let last = Arc::clone(&last);
            std::thread::spawn(move || {
                let mut bytes = [0; 8_192];
                let Ok(count) = stream.read(&mut bytes) else {
                    return;
                };
                *last.lock().unwrap() = String::from_utf8_lossy(&bytes[..count]).into_owned();
                std::thread::sleep(delay);
                let _ = stream.write_all(answer.as_bytes());
            });
        }
    });
    (addr, seen)
}

fn table(name: &str, value: KeyValue) -> KeyValue {
    KeyValue::Table(vec![(name.to_owned(), value)])
}

fn http(addr: SocketAddr, keys: &[(&'static str, KeyValue)]) -> CheckDraft {
    let read = Kind::read("http", &mut GivenKeys(keys.to_vec()), &addr);
    let (kind, _) = read.expect("a kind").expect("good keys");

    CheckDraft {
        kind,
        ..CheckDraft::tcp(addr)
    }
}

const ANSWER: &str = "HTTP/1.1 200 OK\r\nX-Ready: yes\r\nServer: nginx/1.27\r\n\
    Content-Type: application/json\r\nContent-Length: 26\r\n\r\n{\"status\": \"ok\", \"n\": [7]}";

#[test]
fn headers_and_content_are_looked_at() {
    let (addr, _) = origin(ANSWER, Duration::ZERO);
    let (bad_header, bad_content) = (
        Outcome::Fail(Reason::BadHeader),
        Outcome::Fail(Reason::BadContent),
    );
    let cases = [
        (
            "expect_headers",
            table("x-ready", text("yes")),
            Outcome::Pass,
        ),
        ("expect_headers", table("x-ready", text("no")), bad_header),
        (
            "expect_headers",
            table("X-Other", KeyValue::Flag(true)),
            bad_header,
        ),
        (
            "expect_headers",
            table("Server", text("~^nginx/")),
            Outcome::Pass,
        ),
        (
            "expect_headers",
            table("Server", text("~^apache")),
            bad_header,
        ),
        ("expect_body", text("\"ok\""), Outcome::Pass),
        ("expect_body", text("all well"), bad_content),
        ("expect_body_regex", text("status.*ok"), Outcome::Pass),
        ("expect_body_regex", text("^ok"), bad_content),
        (
            "expect_json",
            table("/n/0", KeyValue::Number(7)),
            Outcome::Pass,
        ),
        ("expect_json", table("/status", text("bad")), bad_content),
        ("expect_json", table("/gone", text("ok")), bad_content),
    ];
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        let specs: Vec<CheckDraft> = cases
            .iter()
            .map(|(key, value, _)| http(addr, &[(*key, value.clone())]))
            .collect();
        for ((key, value, wanted), found) in cases.iter().zip(bench.ask_all(&specs)) {
            assert_eq!(found.0, *wanted, "{backend}: {key} = {value:?}");
        }
    }
}

#[test]
fn what_is_configured_is_sent() {
    let (addr, seen) = origin(ANSWER, Duration::ZERO);
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        let spec = http(
            addr,
            &[
                ("method", text("POST")),
                ("path", text("/ready")),
                ("body", text("ping")),
                ("headers", table("X-Key", text("s3cret"))),
                ("version", text("1.0")),
            ],
        );
        assert_eq!(bench.ask(&spec).0, Outcome::Pass, "{backend}");
        let request = seen.lock().unwrap().clone();
        assert!(request.starts_with("POST /ready HTTP/1.0\r\n"), "{request}");
        assert!(request.contains("\r\nX-Key: s3cret\r\n"), "{request}");
        assert!(request.contains("\r\nContent-Length: 4\r\n"), "{request}");
        assert!(request.ends_with("\r\n\r\nping"), "{request}");
    }
}

#[test]
fn degraded_is_a_flag_beside_up() {
    let (addr, _) = origin(ANSWER, Duration::from_millis(30));
    let busy = "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n";
    let (busy, _) = origin(busy, Duration::ZERO);
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        // A degraded marker never makes an origin Down.
        let (outcome, phases) = bench.ask(&http(busy, &[("degraded_status", text("503"))]));
        assert_eq!((outcome, phases.degraded), (Outcome::Pass, true));
        let other = http(busy, &[("degraded_status", text("429"))]);
        assert_eq!(bench.ask(&other).0, Outcome::Fail(Reason::BadStatus));
        for (key, value, degraded) in [
            ("degraded_status", text("200"), true),
            ("degraded_status", text("429"), false),
            ("degraded_headers", table("X-Ready", text("yes")), true),
            ("degraded_after", text("5ms"), true),
            ("degraded_after", text("400ms"), false),
        ] {
            let (outcome, phases) = bench.ask(&http(addr, &[(key, value.clone())]));
            assert_eq!(outcome, Outcome::Pass, "{backend}: {key} = {value:?}");
            assert_eq!(phases.degraded, degraded, "{backend}: {key} = {value:?}");
        }
    }
}

#[test]
fn an_origin_that_says_so_is_down_at_once() {
    let (addr, _) = origin(ANSWER, Duration::ZERO);
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        let at_once = ("down_at_once_headers", table("X-Ready", text("yes")));
        let spec = CheckDraft {
            interval: Duration::from_millis(400),
            timeout: Duration::from_millis(400),
            rule: HealthRule::RiseFall { rise: 9, fall: 9 },
            ..http(addr, &[at_once])
        };
        let up = Inherited {
            verdict: Verdict::Up,
            contrary: 0,
            passing: false,
        };
        let id = spec.id();
        bench.start(
            spec,
            Start {
                inherited: Some(up),
                ..Start::default()
            },
        );
        let is_measured = |kind: &ReportKind| matches!(kind, ReportKind::Measured { .. });
        let first = bench.reports_through(id, is_measured).pop();
        std::assert_matches!(
            first.map(|report| report.kind),
            Some(ReportKind::Measured {
                verdict: Verdict::Down,
                reason: Reason::DownAtOnce,
                ..
            }),
            "{backend}: {first:?}"
        );
    }
}
