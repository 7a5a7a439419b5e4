//! gRPC's health check against a real server of another language, with and without TLS,
//! on both drivers.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::common::nginx::Nginx;
use crate::common::openssl::{create_authorities, file, text};
use crate::common::{Bench, ask, backends, check_of, options};
use watchfire_probe::{CheckDraft, Outcome};
use watchfire_testkit::Running;
use watchfire_wire::Reason;

struct Grpc {
    _process: Running,
    /// With a health service, without one, with one in TLS, and with keepalive pings.
    addrs: Vec<SocketAddr>,
}

impl Grpc {
    fn start(dir: &Path) -> Option<Self> {
        if !watchfire_testkit::has_file("/usr/lib/python3/dist-packages/grpc") {
            return None;
        }
        // Debian's own interpreter has Debian's packages.
        let mut child = Command::new("/usr/bin/python3")
            .arg(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/tests/health_server.py"
            ))
            .args(["one.key", "one.pem"])
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("Debian's Python");
        let mut line = String::new();
        let stdout = child.stdout.take().expect("it is piped");
        BufReader::new(stdout)
            .read_line(&mut line)
            .expect("its ports");
        let port = |text: &str| SocketAddr::from(([127, 0, 0, 1], text.parse().expect("a port")));
        Some(Self {
            _process: Running(child),
            addrs: line.split_whitespace().map(port).collect(),
        })
    }
}

#[test]
fn what_a_health_service_says_is_told_apart() {
    let dir = create_authorities(&["one"]);
    let dir = dir.path();
    let Some(grpc) = Grpc::start(dir) else { return };
    let fail = Outcome::Fail;
    let rows = [
        ("", Outcome::Pass, 200),
        ("up", Outcome::Pass, 200),
        ("down", fail(Reason::GrpcNotServing), 200),
        ("odd", fail(Reason::GrpcUnknown), 200),
        ("new", fail(Reason::GrpcServiceUnknown), 200),
        // What the call itself ended with.
        ("nobody", fail(Reason::GrpcServiceUnknown), 5),
        ("busy", fail(Reason::GrpcStatus), 14),
    ];
    for (service, outcome, status) in rows {
        for (kind, place) in [("grpc", 0), ("grpc-tls", 2)] {
            let mut keys = vec![("service", text(service))];
            if place == 2 {
                keys.push(("ca_file", file(dir, "one-ca.pem")));
            }
            let found = ask(&check_of(kind, grpc.addrs[place], keys.clone()));
            assert_eq!(found, (outcome, Some(status)), "{kind} {service}");
        }
    }
    let found = ask(&check_of("grpc", grpc.addrs[1], vec![]));
    assert_eq!(found, (fail(Reason::GrpcUnimplemented), Some(12)));
    let slow = CheckDraft {
        timeout: std::time::Duration::from_millis(400),
        ..check_of("grpc", grpc.addrs[0], vec![("service", text("hangs"))])
    };
    // That it greets us is no answer.
    assert_eq!(ask(&slow).0, fail(Reason::FirstByteTimeout));
}

#[test]
fn a_server_of_pages_is_no_health_service() {
    let dir = create_authorities(&["one"]);
    let dir = dir.path();
    let page = "location = /grpc.health.v1.Health/Check { return 200 'ok'; }";
    let Some(nginx) = Nginx::start_as(dir, &[("http2", ""), ("http2", page)]) else {
        return;
    };
    let found = ask(&check_of("grpc", nginx.addrs[0], vec![]));
    assert_eq!(found, (Outcome::Fail(Reason::BadStatus), Some(404)));
    let found = ask(&check_of("grpc", nginx.addrs[1], vec![]));
    assert_eq!(found, (Outcome::Fail(Reason::GrpcBroken), Some(200)));
}

/// The last server pings every 100 ms, and closes a connection that does not reply within 1.5 s.
#[test]
fn a_reused_connection_serves_many_calls_and_answers_pings() {
    let dir = create_authorities(&["one"]);
    let dir = dir.path();
    let Some(grpc) = Grpc::start(dir) else { return };
    let ca = || vec![("ca_file", file(dir, "one-ca.pem"))];
    for backend in backends() {
        let rows = [
            (check_of("grpc", grpc.addrs[0], vec![]), 100, 10),
            (check_of("grpc-tls", grpc.addrs[2], ca()), 100, 10),
            (check_of("grpc", grpc.addrs[3], vec![]), 2_500, 2),
        ];
        for (spec, interval_ms, calls) in rows {
            let mut bench = Bench::new(options(backend));
            let interval = std::time::Duration::from_millis(interval_ms);
            let lost = bench.count_lost_connections(spec, interval, calls);
            assert_eq!(lost, 0, "{backend}, {interval:?}");
        }
    }
}
