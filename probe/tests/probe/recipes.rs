//! Every recipe against the real server, on both drivers: it passes where the
//! server runs, and fails where another one answers.

mod production;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use crate::common::openssl::{GivenKeys, text};
use crate::common::servers::{self, Server};
use crate::common::{Bench, backends, options};
use watchfire_probe::{CheckDraft, Kind, Outcome};

/// Probes of one server in a row: more than the vanished clients after which
/// MySQL would block a host as it is started here.
const PROBES: usize = 30;

/// The same for OpenSMTPD, which was seen to greet no more after seventeen
/// connections within a second.
const SMTP_PROBES: usize = 6;

fn check(name: &'static str, addr: SocketAddr) -> CheckDraft {
    let mut keys = GivenKeys(vec![("recipe", text(name))]);
    let read = Kind::read("send-expect", &mut keys, &addr);
    let (kind, _) = read.expect("a kind").expect("a recipe");

    CheckDraft {
        kind,
        interval: Duration::from_secs(3),
        timeout: Duration::from_secs(3),
        ..CheckDraft::tcp(addr)
    }
}

fn passes(name: &'static str, server: Option<Server>) {
    if let Some(server) = server {
        passes_at(name, &server);
    }
}

fn passes_at(name: &'static str, server: &Server) {
    let probes = if name == "smtp" { SMTP_PROBES } else { PROBES };
    let spec = check(name, server.addr);
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        for n in 0..probes {
            let (outcome, phases) = bench.ask(&spec);
            assert_eq!(
                outcome,
                Outcome::Pass,
                "{backend}: {name}, probe {n}, {phases:?}"
            );
        }
    }
}

#[test]
fn redis() {
    passes("redis", servers::redis());
}

#[test]
fn memcached() {
    passes("memcached", servers::memcached());
}

#[test]
fn ldap() {
    passes("ldap", servers::ldap());
}

#[test]
fn imap() {
    passes("imap", servers::imap());
}

#[test]
fn smtp() {
    passes("smtp", servers::smtp());
}

#[test]
fn mysql() {
    passes("mysql", servers::mysql());
}

#[test]
fn postgresql() {
    // So few sessions can all be taken.
    let few = "-c max_connections=4 -c max_wal_senders=0 -c superuser_reserved_connections=0";
    let Some(server) = servers::postgresql(few) else {
        return;
    };
    // It listens before it has a session to give.
    let login = check("postgresql-login", server.addr);
    let until = Instant::now() + Duration::from_secs(30);
    while Bench::new(options(backends()[0])).ask(&login).0 != Outcome::Pass {
        assert!(Instant::now() < until, "PostgreSQL does not start");
    }
    passes_at("postgresql", &server);
    passes_at("postgresql-login", &server);
    // All sessions are somebody's.
    let mut taken = Vec::new();
    let until = Instant::now() + Duration::from_secs(30);
    while taken.len() < 4 {
        // The last probe's may not have ended yet.
        assert!(Instant::now() < until, "only {} sessions", taken.len());
        let mut session = TcpStream::connect(server.addr).expect("a connection");
        let login = b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0";
        session.write_all(login).expect("a login");
        let mut answer = [0];
        session.read_exact(&mut answer).expect("an answer");
        if answer == *b"R" {
            taken.push(session);
        }
    }
    for backend in backends() {
        let (outcome, _) = Bench::new(options(backend)).ask(&login);
        std::assert_matches!(outcome, Outcome::Fail(_), "{backend}: {outcome:?}");
    }
    drop(taken);
}

/// What servers say that are not in Debian, word for word: Active Directory writes its
/// lengths long, and a mail server need not say anything beside its numbers.
#[test]
fn what_is_said_in_other_ways_passes() {
    let directory = b"0\x84\0\0\0\x10\x02\x01\x01a\x84\0\0\0\x07\n\x01\0\x04\0\x04\0";
    let said: [(&str, &[&[u8]]); 2] = [
        ("ldap", &[b"", directory]),
        ("smtp", &[b"220\r\n", b"250\r\n", b"221\r\n"]),
    ];
    for (name, says) in said {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let spec = check(name, listener.local_addr().unwrap());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in backends() {
                    let (mut stream, _) = listener.accept().unwrap();
                    for (n, answer) in says.iter().enumerate() {
                        if n > 0 {
                            let _ = stream.read(&mut [0; 64]).unwrap();
                        }
                        stream.write_all(answer).unwrap();
                    }
                    let _ = stream.read(&mut [0; 64]);
                }
            });
            for backend in backends() {
                let (outcome, phases) = Bench::new(options(backend)).ask(&spec);
                assert_eq!(outcome, Outcome::Pass, "{backend}: {name}, {phases:?}");
            }
        });
    }
}

#[test]
fn a_recipe_fails_where_another_server_answers() {
    let Some(server) = servers::redis() else {
        return;
    };
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        for name in [
            "memcached",
            "smtp",
            "imap",
            "ldap",
            "mysql",
            "postgresql",
            "postgresql-login",
        ] {
            let mut spec = check(name, server.addr);
            (spec.interval, spec.timeout) =
                (Duration::from_millis(500), Duration::from_millis(500));
            let (outcome, _) = bench.ask(&spec);
            std::assert_matches!(outcome, Outcome::Fail(_), "{backend}: {name}: {outcome:?}");
        }
    }
}
