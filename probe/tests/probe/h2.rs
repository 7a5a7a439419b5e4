//! HTTP/2 against real servers, with and without TLS, on both drivers: nginx, HAProxy,
//! and OpenSSL's server, which speaks none.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use crate::common::nginx::Nginx;
use crate::common::openssl::{BROAD, Server, create_authorities, file, text};
use crate::common::{Bench, ask, backends, check_of, options};
use watchfire_probe::{CheckDraft, Outcome};
use watchfire_probe_core::ProxyHeader;
use watchfire_probe_core::keys::KeyValue;
use watchfire_testkit::{ProxyProcess, free_addrs, has_haproxy};
use watchfire_wire::Reason;

fn table(name: &str, value: &str) -> KeyValue {
    KeyValue::Table(vec![(name.to_owned(), text(value))])
}

#[test]
fn body_rules_match_compressed_responses_in_both_versions_of_http() {
    let dir = create_authorities(&["one"]);
    let dir = dir.path();
    let samples = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/core/src/kind/http/content/samples"
    );
    let stored = [
        ("gz", "gzip"),
        ("zlib", "deflate"),
        ("br", "br"),
        ("zst", "zstd"),
    ];
    let mut locations = format!("location = /page {{ root {}; gzip on; }}", dir.display());
    for (extension, coding) in stored {
        std::fs::copy(format!("{samples}/page.{extension}"), dir.join(coding)).unwrap();
        let root = dir.display();
        locations += &format!(
            "location = /{coding} {{ root {root}; add_header Content-Encoding {coding}; }}"
        );
    }
    // nginx compresses this page on demand, in chunks. It is longer than rules look.
    let numbers: String = (0..100_000).map(|number| format!("{number} ")).collect();
    std::fs::write(dir.join("page"), format!("healthy {numbers} sick")).unwrap();
    locations += "default_type text/html;";
    let _ = Command::new("chmod").arg("755").arg(dir).status();
    let Some(nginx) = Nginx::start_as(dir, &[("", &locations), ("http2", &locations)]) else {
        return;
    };
    for (kind, addr) in ["http", "h2"].into_iter().zip(&nginx.addrs) {
        for path in ["/page", "/gzip", "/deflate", "/br", "/zstd"] {
            for (word, expected) in [
                ("healthy", Outcome::Pass),
                ("sick", Outcome::Fail(Reason::BadContent)),
            ] {
                let keys = vec![
                    ("path", text(path)),
                    ("headers", table("Accept-Encoding", "gzip")),
                    ("expect_headers", table("Content-Encoding", "~.")),
                    ("expect_body", text(word)),
                ];
                let check = check_of(kind, *addr, keys);
                for backend in backends() {
                    let (outcome, _) = Bench::new(options(backend)).ask(&check);
                    assert_eq!(outcome, expected, "{backend}: {check}");
                }
            }
        }
    }
}

#[test]
fn nginx_without_tls() {
    let dir = create_authorities(&["one"]);
    let dir = dir.path();
    std::fs::write(dir.join("big"), vec![b'x'; 300_000]).unwrap();
    let big = format!(
        "location = /big {{ root {}; }} location = /echo {{ return 200 \"$http_x_key $request_method $host\"; }}",
        dir.display()
    );
    let servers = [
        ("http2", big.as_str()),
        ("", ""),
        ("http2 proxy_protocol", ""),
    ];
    let Some(nginx) = Nginx::start_as(dir, &servers) else {
        return;
    };
    // Debian's nginx drops its rights in a folder of ours.
    let _ = Command::new("chmod").arg("755").arg(dir).status();
    let [speaks, old, behind] = [nginx.addrs[0], nginx.addrs[1], nginx.addrs[2]];
    let h2 = |keys| ask(&check_of("h2", speaks, keys));
    let pass = (Outcome::Pass, Some(200));
    assert_eq!(h2(vec![]), pass);
    assert_eq!(h2(vec![("method", text("HEAD"))]), pass);
    let fails = |reason| (Outcome::Fail(reason), Some(200));
    let missing = h2(vec![("path", text("/nothing"))]);
    assert_eq!(missing, (Outcome::Fail(Reason::BadStatus), Some(404)));
    assert_eq!(h2(vec![("expect_body", text("ok"))]), pass);
    assert_eq!(
        h2(vec![("expect_body", text("no"))]),
        fails(Reason::BadContent)
    );
    assert_eq!(
        h2(vec![("expect_headers", table("Server", "~^nginx"))]),
        pass
    );
    let other = table("Server", "other");
    assert_eq!(
        h2(vec![("expect_headers", other)]),
        fails(Reason::BadHeader)
    );
    let echo = vec![
        ("path", text("/echo")),
        ("method", text("POST")),
        ("host", text("shop.test")),
        ("body", text(&"x".repeat(16_384))),
        ("headers", table("X-Key", "s3cret")),
        ("expect_body", text("s3cret POST shop.test")),
    ];
    assert_eq!(h2(echo), pass);
    // More than any window lets through is read no further than is looked at.
    assert_eq!(h2(vec![("path", text("/big"))]), pass);
    let far = vec![("path", text("/big")), ("expect_body", text("y"))];
    assert_eq!(h2(far), fails(Reason::BadContent));
    // One that speaks HTTP/1 alone says so in its own words.
    let found = ask(&check_of("h2", old, vec![])).0;
    assert_eq!(found, Outcome::Fail(Reason::NotHttp2));
    for proxy in [ProxyHeader::V1, ProxyHeader::V2] {
        let spec = CheckDraft {
            proxy: Some(proxy),
            ..check_of("h2", behind, vec![])
        };
        assert_eq!(ask(&spec), pass);
    }
}

#[test]
fn nginx_in_tls() {
    let dir = create_authorities(&["one", "two"]);
    let dir = dir.path();
    let broad = "ssl_protocols TLSv1.2; ssl_ciphers ECDHE-RSA-AES128-SHA;";
    let servers = [
        ("ssl http2", ""),
        ("ssl http2", broad),
        ("ssl", ""),
        ("ssl", broad),
    ];
    let Some(nginx) = Nginx::start_as(dir, &servers) else {
        return;
    };
    let trusting = |ca: &str| vec![("ca_file", file(dir, ca))];
    for (place, &addr) in (0..).zip(&nginx.addrs[..2]) {
        let found = ask(&check_of("h2-tls", addr, trusting("one-ca.pem")));
        assert_eq!(found, (Outcome::Pass, Some(200)), "{place}");
        let found = ask(&check_of("h2-tls", addr, trusting("two-ca.pem"))).0;
        assert_eq!(found, Outcome::Fail(Reason::TlsUnknownIssuer), "{place}");
        // HTTP/1.1 is spoken there too, by who asks for it.
        let found = ask(&check_of("https", addr, trusting("one-ca.pem")));
        assert_eq!(found, (Outcome::Pass, Some(200)), "{place}");
    }
    let alpn = |names: &[&str]| KeyValue::List(names.iter().map(|name| text(name)).collect());
    for (place, &addr) in (2..).zip(&nginx.addrs[2..4]) {
        for offers in [vec![], vec![("alpn", alpn(&["h2", "http/1.1"]))]] {
            let found = ask(&check_of("h2-tls", addr, offers)).0;
            assert_eq!(found, Outcome::Fail(Reason::TlsAlpn), "{place}");
        }
    }
    // Who offers nothing takes the origin at its word.
    let silent = vec![("alpn", alpn(&[]))];
    let found = ask(&check_of("h2-tls", nginx.addrs[2], silent)).0;
    assert_eq!(found, Outcome::Fail(Reason::NotHttp2));
}

#[test]
fn an_origin_that_knows_no_alpn_is_told_so() {
    let dir = create_authorities(&["one"]);
    let dir = dir.path();
    for arguments in ["", BROAD, "-alpn http/1.1"] {
        let server = Server::start(dir, "one", arguments);
        let found = ask(&check_of("h2-tls", server.addr, vec![])).0;
        assert_eq!(found, Outcome::Fail(Reason::TlsAlpn), "{arguments}");
    }
}

/// HAProxy with a frontend for each of these words behind its address.
fn haproxy(dir: &Path, binds: &[&str]) -> Option<(ProxyProcess, Vec<SocketAddr>)> {
    if !has_haproxy() {
        return None;
    }
    let addrs = free_addrs(binds.len());
    let frontends = binds.iter().zip(&addrs).enumerate().map(|(place, (bind, addr))| {
        format!(
            "frontend f{place}\n bind {addr} {bind}\n http-request return status 200 content-type \
             text/plain hdr X-Ready yes string ok if {{ path / }}\n http-request return status 503\n"
        )
    });
    let config = format!(
        "global\n maxconn 100\ndefaults\n mode http\n timeout client 9s\n timeout connect 9s\n \
         timeout server 9s\n{}",
        frontends.collect::<String>()
    );
    let mut process = ProxyProcess::haproxy(dir, &config).expect("haproxy starts");
    for addr in &addrs {
        process.await_addr(*addr).expect("haproxy listens");
    }
    Some((process, addrs))
}

#[test]
fn haproxy_with_and_without_tls() {
    let dir = create_authorities(&["one"]);
    let dir = dir.path();
    crate::common::openssl::shell(dir, "cat one.pem one.key > both.pem");
    let binds = [
        "proto h2",
        "ssl crt both.pem alpn h2,http/1.1",
        "ssl crt both.pem alpn http/1.1",
    ];
    let Some((_running, addrs)) = haproxy(dir, &binds) else {
        return;
    };
    let pass = (Outcome::Pass, Some(200));
    for (kind, addr) in [("h2", addrs[0]), ("h2-tls", addrs[1])] {
        let holds = vec![
            ("expect_headers", table("x-ready", "yes")),
            ("expect_body_regex", text("^ok$")),
        ];
        assert_eq!(ask(&check_of(kind, addr, holds)), pass, "{kind}");
        let bad = ask(&check_of(kind, addr, vec![("path", text("/x"))]));
        assert_eq!(bad, (Outcome::Fail(Reason::BadStatus), Some(503)), "{kind}");
        let fin = vec![("close", text("fin"))];
        assert_eq!(ask(&check_of(kind, addr, fin)), pass, "{kind}");
    }
    let found = ask(&check_of("h2-tls", addrs[2], vec![])).0;
    assert_eq!(found, Outcome::Fail(Reason::TlsAlpn));
}

#[test]
fn haproxy_receives_the_asterisk_target_in_both_versions_of_http() {
    let dir = tempfile::tempdir().unwrap();
    // HAProxy turns an HTTP/2 request for `*` into an absolute URL without a path.
    let rule = "\n http-request return status 204 if METH_OPTIONS \
                { url_reg ^([*]|http://[0-9.:]+)$ }";
    let Some((_running, addrs)) = haproxy(dir.path(), &[rule, &format!("proto h2{rule}")]) else {
        return;
    };
    for (kind, addr) in ["http", "h2"].into_iter().zip(addrs) {
        let keys = vec![("method", text("OPTIONS")), ("path", text("*"))];
        let found = ask(&check_of(kind, addr, keys));
        assert_eq!(found, (Outcome::Pass, Some(204)), "{kind}");
    }
}

#[test]
fn a_reused_connection_survives_until_nginx_retires_it() {
    let dir = create_authorities(&["one"]);
    let dir = dir.path();
    // Thirty of these bodies exceed the connection's initial receive window.
    std::fs::write(dir.join("page"), [b'x'; 12_000]).unwrap();
    std::fs::set_permissions(dir, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let rows = [
        ("", 1..=1),
        ("keepalive_requests 3;", 10..=11),
        ("keepalive_timeout 1ms;", 2..=31),
    ];
    for (kind, listen) in [("h2", "http2"), ("h2-tls", "ssl http2")] {
        for (limit, connections) in rows.clone() {
            for backend in backends() {
                // nginx logs a request after its response, so a line can arrive after its run has ended.
                let log = dir.join(format!(
                    "connections-{kind}-{backend}-{}",
                    connections.start()
                ));
                let (root, path) = (dir.display(), log.display());
                let lines = format!(
                    "{limit} location = /page {{ root {root}; access_log {path} connection; }}"
                );
                let Some(nginx) = Nginx::start_as(dir, &[(listen, &lines)]) else {
                    return;
                };
                let spec = check_of(kind, nginx.addrs[0], vec![("path", text("/page"))]);
                let interval = std::time::Duration::from_millis(50);
                Bench::new(options(backend)).count_lost_connections(spec, interval, 31);
                let logged = std::fs::read_to_string(&log).unwrap();
                let used: std::collections::BTreeSet<_> = logged.lines().take(30).collect();
                assert!(
                    connections.contains(&used.len()),
                    "{kind} {backend} {limit} {used:?}"
                );
            }
        }
    }
}

#[test]
fn a_connection_to_envoy_is_reused_with_a_small_header_table() {
    let envoy = watchfire_testkit::program("envoy");
    let line = r#"exec PROGRAM --disable-hot-restart --concurrency 1 --config-yaml '
        static_resources: { listeners: [{
          address: { socket_address: { address: 127.0.0.1, port_value: PORT } },
          filter_chains: [{ filters: [{ name: http, typed_config: {
            "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager,
            stat_prefix: a, http2_protocol_options: { hpack_table_size: 1024 },
            route_config: { virtual_hosts: [{ name: a, domains: ["*"], routes: [{
              match: { prefix: / }, direct_response: { status: 200 } }] }] },
            http_filters: [{ name: router, typed_config: {
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router } }]
          } }] }] }] }'"#;
    let Some(server) = crate::common::servers::start(envoy.to_str().unwrap(), line) else {
        return;
    };
    for backend in backends() {
        let spec = check_of("h2", server.addr, vec![]);
        let interval = std::time::Duration::from_millis(50);
        let lost = Bench::new(options(backend)).count_lost_connections(spec, interval, 6);
        assert_eq!(lost, 0, "{backend}");
    }
}
