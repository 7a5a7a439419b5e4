//! The PROXY protocol's header before all else, against real servers that take
//! no connection without one: HAProxy and nginx, in the clear and before TLS,
//! and an origin that speaks first.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use crate::common::openssl::GivenKeys;
use crate::common::{Bench, backends, options};
use watchfire_probe::{CheckDraft, Outcome};
use watchfire_probe_core::keys::KeyValue;
use watchfire_probe_core::{Egress, Kind, ProxyHeader, TlsSpec};
use watchfire_testkit::{ProxyProcess, free_addrs, has_haproxy, has_nginx, nginx_config};
use watchfire_wire::Reason;

fn spec(addr: SocketAddr, tls: bool, reuse: bool, proxy: Option<ProxyHeader>) -> CheckDraft {
    let mut spec = CheckDraft::http(addr, "/health");
    if let Kind::Http(http) = &mut spec.kind {
        http.reuse = reuse;
    }
    CheckDraft {
        interval: Duration::from_secs(5),
        timeout: Duration::from_secs(5),
        tls: tls.then(|| TlsSpec {
            server_name: "origin.test".to_owned(),
            verify: false,
            options: None,
        }),
        proxy,
        ..spec
    }
}

/// What passes with each header, and not without one.
fn judge(message: &str, addr: SocketAddr, tls: bool) {
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        for proxy in [ProxyHeader::V1, ProxyHeader::V2] {
            for reuse in [false, true] {
                let (outcome, _) = bench.ask(&spec(addr, tls, reuse, Some(proxy)));
                assert_eq!(outcome, Outcome::Pass, "{backend}: {message} {proxy:?}");
            }
        }
        let (outcome, _) = bench.ask(&spec(addr, tls, false, None));
        std::assert_matches!(
            outcome,
            Outcome::Fail(_),
            "{backend}: {message}: {outcome:?}"
        );
        bench.settle();
    }
}

#[test]
fn haproxy_takes_it_in_the_clear_and_before_tls() {
    if !has_haproxy() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs(2);
    let (plain, tls) = (addrs[0], addrs[1]);
    let key = rcgen::generate_simple_self_signed(vec!["origin.test".to_owned()]).unwrap();
    let pem = key.cert.pem() + &key.signing_key.serialize_pem();
    std::fs::write(dir.path().join("both.pem"), pem).unwrap();
    let config = format!(
        "defaults\n mode http\n timeout client 5s\n timeout server 5s\n timeout connect 5s\n\
         frontend f\n bind {plain} accept-proxy\n bind {tls} accept-proxy ssl crt both.pem\n \
         http-request return status 200 content-type text/plain string ok\n"
    );
    let mut haproxy = ProxyProcess::haproxy(dir.path(), &config).unwrap();
    haproxy.await_addr(plain).unwrap();
    judge("haproxy", plain, false);
    judge("haproxy with TLS", tls, true);
}

#[test]
fn nginx_takes_it() {
    if !has_nginx() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let plain = free_addrs(1)[0];
    let http =
        format!("access_log off; server {{ listen {plain} proxy_protocol; return 200 ok; }}");
    let config = nginx_config("master_process off;", "", &http);
    let mut nginx = ProxyProcess::nginx(dir.path(), &config).unwrap();
    nginx.await_addr(plain).unwrap();
    judge("nginx", plain, false);
}

/// Reads a version 1 line, and returns whether it names the addresses of `stream` itself.
fn starts_with_own_addresses(stream: &mut TcpStream) -> bool {
    let (Ok(from), Ok(to)) = (stream.peer_addr(), stream.local_addr()) else {
        return false;
    };
    let family = if to.is_ipv4() { "TCP4" } else { "TCP6" };
    let addresses = format!("{} {} {} {}", from.ip(), to.ip(), from.port(), to.port());
    let expected = format!("PROXY {family} {addresses}\r\n");
    let mut line = vec![0; expected.len()];
    stream.read_exact(&mut line).is_ok() && line == expected.as_bytes()
}

/// An origin may reject `PROXY UNKNOWN`.
#[test]
fn version_1_names_the_addresses_of_each_connection() {
    for (host, source) in [
        ("127.0.0.1:0", None),
        ("127.0.0.1:0", Some([127, 0, 0, 7].into())),
        ("[::1]:0", None),
    ] {
        let listener = TcpListener::bind(host).unwrap();
        let addr = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                if starts_with_own_addresses(&mut stream) {
                    let _ = stream.read(&mut [0; 512]);
                    let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n");
                }
            }
        });
        let mut check = spec(addr, false, false, Some(ProxyHeader::V1));
        check.egress = source.map(|source| {
            Box::new(Egress {
                source: Some(source),
                ..Egress::default()
            })
        });
        for backend in backends() {
            let mut bench = Bench::new(options(backend));
            // Later probes take a slot that has kept the socket of an earlier one.
            for _ in 0..3 {
                assert_eq!(bench.ask(&check).0, Outcome::Pass, "{backend}: {check}");
            }
            bench.settle();
        }
    }
}

/// One that greets who has said who he is, and answers him.
#[test]
fn an_origin_that_speaks_first_hears_the_header_first() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            if !starts_with_own_addresses(&mut stream) {
                continue;
            }
            let _ = stream.write_all(b"220 hello\r\n");
            let mut said = [0; 6];
            if stream.read_exact(&mut said).is_ok() && &said == b"QUIT\r\n" {
                let _ = stream.write_all(b"221 bye\r\n");
            }
        }
    });
    let step = |verb: &str, text: &str| {
        KeyValue::Table(vec![(verb.to_owned(), KeyValue::Text(text.to_owned()))])
    };
    let steps = KeyValue::List(vec![
        step("expect", "220 "),
        step("send", "QUIT\r\n"),
        step("expect", "221"),
    ]);
    let read = Kind::read("send-expect", &mut GivenKeys(vec![("steps", steps)]), &addr);
    let (kind, _) = read.expect("a kind").expect("steps");
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        let spec = |proxy| CheckDraft {
            kind: kind.clone(),
            proxy,
            ..CheckDraft::tcp(addr)
        };
        let (outcome, _) = bench.ask(&spec(Some(ProxyHeader::V1)));
        assert_eq!(outcome, Outcome::Pass, "{backend}");
        let (outcome, _) = bench.ask(&spec(None));
        assert_eq!(
            outcome,
            Outcome::Fail(Reason::FirstByteTimeout),
            "{backend}"
        );
        bench.settle();
    }
}
