//! Tests against OpenSSL's server. Watchfire must accept the servers and certificates that proxies
//! and curl accept, and must report each certificate fault with its own reason.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::common::openssl::{BROAD, RSA, Server, certificate, shell};
use crate::common::{Bench, backends, options, trusting};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use watchfire_probe::{CheckDraft, Outcome};
use watchfire_wire::Reason;

fn https(addr: SocketAddr, verify: bool) -> CheckDraft {
    let mut spec = crate::common::openssl::https(addr, Vec::new());
    spec.tls.as_mut().unwrap().verify = verify;
    spec
}

#[test]
fn what_the_proxies_speak_is_spoken() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    certificate(dir, "rsa", RSA);
    certificate(dir, "small", "-newkey rsa:1024");
    certificate(
        dir,
        "odd",
        &format!("{RSA} -addext 1.2.3.4=critical,ASN1:UTF8String:x"),
    );
    certificate(
        dir,
        "p521",
        "-newkey ec -pkeyopt ec_paramgen_curve:P-521 -addext subjectAltName=DNS:origin.test",
    );
    shell(
        dir,
        "openssl req -new -key rsa.key -subj /CN=origin.test -out v1.csr && \
         openssl x509 -req -in v1.csr -signkey rsa.key -days 9 -out v1.pem && cp rsa.key v1.key",
    );
    let servers = [
        ("CBC only", "rsa", "-tls1_2 -cipher ECDHE-RSA-AES128-SHA"),
        ("static RSA", "rsa", "-tls1_2 -cipher AES128-GCM-SHA256"),
        (
            "DHE only",
            "rsa",
            "-tls1_2 -cipher DHE-RSA-AES256-GCM-SHA384",
        ),
        ("P-521 only", "rsa", "-tls1_3 -groups P-521"),
        ("P-521 key", "p521", ""),
        ("RSA 1024", "small", "-cipher DEFAULT@SECLEVEL=0"),
        ("X.509 v1", "v1", ""),
        ("unknown critical extension", "odd", ""),
        ("plain RSA", "rsa", ""),
    ];
    // If OpenSSL was built without DHE, neither a server nor a proxy supports it.
    let ciphers = Command::new("openssl").args(["ciphers", "kDHE"]).output();
    let has_dhe = ciphers
        .expect("openssl is installed")
        .stdout
        .windows(4)
        .any(|it| it == b"DHE-");
    let servers: Vec<_> = servers
        .into_iter()
        .filter(|(name, ..)| has_dhe || *name != "DHE only")
        .map(|(name, of, arguments)| (name, Server::start(dir, of, arguments)))
        .collect();
    let spoken = servers.iter().map(|(name, server)| {
        let spoken = server.curl(None);
        // The host's OpenSSL configuration may disable it, which also affects the proxies.
        assert!(spoken || *name == "DHE only", "curl -k refuses {name}");
        spoken
    });
    let spoken: Vec<bool> = spoken.collect();
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        let specs: Vec<CheckDraft> = servers
            .iter()
            .map(|(_, server)| https(server.addr, false))
            .collect();
        let found = bench.ask_all(&specs).into_iter().zip(spoken.clone());
        for ((name, _), (found, spoken)) in servers.iter().zip(found) {
            assert_eq!(
                found.0 == Outcome::Pass,
                spoken,
                "{backend}: {name}: {found:?}"
            );
        }
        bench.settle();
    }
}

/// RFC 6066, section 3: and a server may refuse a name that it does not know.
#[test]
fn a_name_is_sent_without_the_dot_at_its_end() {
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path(), "rsa", RSA);
    let named = "-servername origin.test -servername_fatal -cert2 rsa.pem -key2 rsa.key";
    let servers = ["", BROAD].map(|speaks| {
        let arguments = format!("{speaks} {named}");
        Server::start(dir.path(), "rsa", &arguments)
    });
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        for server in &servers {
            for (name, outcome) in [
                ("origin.test.", Outcome::Pass),
                ("else.test", Outcome::Fail(Reason::TlsHandshake)),
            ] {
                let mut spec = https(server.addr, false);
                if let Some(tls) = &mut spec.tls {
                    name.clone_into(&mut tls.server_name);
                }
                assert_eq!(bench.ask(&spec).0, outcome, "{backend}: {name}");
            }
        }
    }
}

/// Apache renegotiates like this if only some paths require a client certificate. HAProxy and curl
/// accept it.
#[test]
fn a_server_may_ask_for_another_handshake_when_it_has_the_request() {
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path(), "rsa", RSA);
    for backend in backends() {
        let server = Server::asking_anew(dir.path(), "rsa");
        let (outcome, _) = Bench::new(options(backend)).ask(&https(server.addr, false));
        assert_eq!(outcome, Outcome::Pass, "{backend}");
    }
}

#[test]
fn a_pinned_certificate_is_trusted_whatever_it_says_of_itself() {
    let dir = tempfile::tempdir().unwrap();
    // OpenSSL marks a self-signed certificate as a CA.
    certificate(dir.path(), "pinned", RSA);
    let cert = dir.path().join("pinned.pem");
    let server = Server::start(dir.path(), "pinned", "");
    assert!(server.curl(Some(&cert)));
    for backend in backends() {
        let mut bench = Bench::new(trusting(backend, &cert));
        let (outcome, _) = bench.ask(&https(server.addr, true));
        assert_eq!(outcome, Outcome::Pass, "{backend}");
    }
}

/// The certificate is valid for nine days, and the clock is off by a month.
#[test]
fn certificates_are_judged_by_the_time_and_not_by_this_servers_clock() {
    const MONTH_S: i64 = 30 * 86_400;
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path(), "fresh", RSA);
    let server = Server::start(dir.path(), "fresh", "");
    for backend in backends() {
        let mut bench = Bench::new(trusting(backend, &dir.path().join("fresh.pem")));
        let mut previous = Outcome::Pass;
        for (ahead_s, wanted) in [
            (MONTH_S, Outcome::Fail(Reason::TlsNotYetValid)),
            (-MONTH_S, Outcome::Fail(Reason::TlsExpired)),
            (0, Outcome::Pass),
        ] {
            bench.prober.set_clock_offset(ahead_s);
            // A probe thread reads the clock only periodically.
            let deadline = Instant::now() + crate::common::TIMEOUT;
            loop {
                let (outcome, _) = bench.ask(&https(server.addr, true));
                if outcome == wanted {
                    break;
                }
                // Until then, the outcome of the previous clock applies.
                assert_eq!(outcome, previous, "{backend}: {ahead_s}");
                assert!(Instant::now() < deadline, "{backend}: {ahead_s}");
                std::thread::sleep(Duration::from_millis(100));
            }
            previous = wanted;
        }
    }
}

#[test]
fn every_fault_of_a_certificate_has_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let own = |name: &str, bears: &str, from: i32, until: i32| {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![bears.to_owned()]).unwrap();
        params.not_before = date_time_ymd(from, 1, 1);
        params.not_after = date_time_ymd(until, 1, 1);
        let cert = params.self_signed(&key).unwrap();
        std::fs::write(dir.join(format!("{name}.pem")), cert.pem()).unwrap();
        std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
        name.to_owned()
    };
    let cases = [
        (own("good", "origin.test", 2020, 2099), None),
        (own("name", "else.test", 2020, 2099), Some(Reason::TlsName)),
        (
            own("old", "origin.test", 2020, 2021),
            Some(Reason::TlsExpired),
        ),
        (
            own("new", "origin.test", 2098, 2099),
            Some(Reason::TlsNotYetValid),
        ),
        (
            own("unknown", "origin.test", 2020, 2099),
            Some(Reason::TlsUnknownIssuer),
        ),
    ];
    let trusted = dir.join("trusted.pem");
    let pem: String = cases
        .iter()
        .filter(|(_, reason)| *reason != Some(Reason::TlsUnknownIssuer))
        .map(|(name, _)| std::fs::read_to_string(dir.join(format!("{name}.pem"))).unwrap())
        .collect();
    std::fs::write(&trusted, pem).unwrap();
    let servers: Vec<Server> = cases
        .iter()
        .map(|(name, _)| Server::start(dir, name, ""))
        .collect();
    for backend in backends() {
        let mut bench = Bench::new(trusting(backend, &trusted));
        for ((_, reason), server) in cases.iter().zip(&servers) {
            let (outcome, _) = bench.ask(&https(server.addr, true));
            let wanted = reason.map_or(Outcome::Pass, Outcome::Fail);
            assert_eq!(outcome, wanted, "{backend}");
            assert_eq!(server.curl(Some(&trusted)), reason.is_none(), "{reason:?}");
        }
    }
}

#[test]
fn a_server_of_another_age_is_named_so() {
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path(), "rsa", RSA);
    // The proxies' own default refuses it too.
    let server = Server::start(dir.path(), "rsa", "-tls1 -cipher DEFAULT@SECLEVEL=0");
    assert!(!server.curl(None));
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        let (outcome, _) = bench.ask(&https(server.addr, false));
        assert_eq!(outcome, Outcome::Fail(Reason::TlsProtocol), "{backend}");
    }
}

#[test]
fn the_origin_completes_the_handshake_of_a_passed_tls_probe() {
    use openssl::ssl::{SslAcceptor, SslFiletype, SslMethod, SslVersion};

    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path(), "rsa", RSA);
    // Only OpenSSL supports the group P-521.
    for (version, group) in [
        (SslVersion::TLS1_3, "X25519"),
        (SslVersion::TLS1_3, "P-521"),
        (SslVersion::TLS1_2, "X25519"),
    ] {
        let mut acceptor = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls()).unwrap();
        acceptor
            .set_certificate_chain_file(dir.path().join("rsa.pem"))
            .unwrap();
        acceptor
            .set_private_key_file(dir.path().join("rsa.key"), SslFiletype::PEM)
            .unwrap();
        acceptor.set_max_proto_version(Some(version)).unwrap();
        acceptor.set_groups_list(group).unwrap();
        acceptor.set_num_tickets(0).unwrap();
        let acceptor = acceptor.build();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let spec = crate::common::check_of("tls", listener.local_addr().unwrap(), Vec::new());
        let (sender, accepted) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            for stream in listener
                .incoming()
                .flat_map(|tcp| acceptor.accept(tcp.unwrap()))
            {
                sender.send(stream).unwrap();
            }
        });
        for backend in backends() {
            let mut bench = Bench::new(options(backend));
            assert_eq!(bench.ask(&spec).0, Outcome::Pass);
            // This origin stays silent, and the probe's connection must end nevertheless.
            let _open = accepted.recv_timeout(Duration::from_secs(10)).expect(group);
            bench.settle();
        }
    }
}
