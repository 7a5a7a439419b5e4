//! The fuzz targets and their seed corpora.

use std::net::SocketAddr;
use std::sync::Arc;

use watchfire_probe_core::keys::{KeyValue, Keys};
use watchfire_probe_core::kind::{KINDS, default_port};
use watchfire_probe_core::stream::tls::TlsContext;
use watchfire_probe_core::{CheckDraft, CheckSpec, Egress, Kind, ProxyHeader, TlsSpec};

use crate::{origin, reports, resolver};

/// A function that processes one fuzz input, and panics if an invariant is violated.
type InputHandler = Box<dyn Fn(&[u8])>;

/// A fuzz target: its name, its seed corpus and the function under test.
pub(crate) struct FuzzTarget {
    pub(crate) name: &'static str,
    pub(crate) corpus: &'static [&'static [u8]],
    pub(crate) take: InputHandler,
}

const HTTP: &[&[u8]] = &[
    b"HTTP/1.1 200 OK\r\nContent-Length: 12\r\nX-Ready: yes\r\n\r\n{\"a\": [\"b\"]}",
    b"HTTP/1.0 301 Moved\r\nLocation: /x\r\n\r\nhello",
    b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
    b"HTTP/1.1 408 Request Timeout\r\nConnection: close\r\n\r\n",
    b"HTTP/1.1  200\r\nA: b\r\n c\r\nContent-Length: 0\r\n\r\n",
];

const CHUNKED: &[&[u8]] = &[
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\naaaab\r\n0\r\n\r\n",
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n5;x=\"y\"\r\naaaab\r\n0\r\nT: v\r\n\r\n",
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\na",
];

/// Builds an HTTP response whose compressed body is a sample file from the content decoder's unit
/// tests.
macro_rules! compressed {
    ($coding:literal, $sample:literal) => {{
        const HEAD: &[u8] =
            concat!("HTTP/1.0 200 OK\r\nContent-Encoding: ", $coding, "\r\n\r\n").as_bytes();
        const BODY: &[u8] = include_bytes!(concat!(
            "../../../probe/core/src/kind/http/content/samples/",
            $sample
        ));
        &const {
            let mut response = [0; HEAD.len() + BODY.len()];
            let (head, body) = response.split_at_mut(HEAD.len());
            head.copy_from_slice(HEAD);
            body.copy_from_slice(BODY);
            response
        }
    }};
}

const COMPRESSED: &[&[u8]] = &[
    compressed!("gzip", "page.gz"),
    compressed!("deflate", "page.zlib"),
    compressed!("deflate", "page.deflate"),
    compressed!("br", "page.br"),
    compressed!("br", "bomb.br"),
    compressed!("zstd", "page.zst"),
    compressed!("zstd", "bomb.zst"),
    compressed!("gzip, br", "page.gz.br"),
];

const MYSQL: &[&[u8]] = &[
    // A greeting, a plugin switch and a refusal.
    b"\x49\0\0\0\x0a8.4.0\0\x0b\0\0\0abcdefgh\0\xff\xff\xff\x02\0\xff\xdf\x15\0\0\0\0\0\0\0\0\0\0ijklmnopqrst\0caching_sha2_password\0\x12\0\0\x02\xfesha256_password\0a\x03\0\0\x04\xff\x15\x04",
    b"\x03\0\0\0\x0a5\0\x02\0\0\x02\x01\x03\x01\0\0\x03\0",
];

const POSTGRESQL: &[&[u8]] = &[b"R\0\0\0\x08\0\0\0\0", b"E\0\0\0\x13SFATAL\0C28000\0\0"];

const TALK: &[&[u8]] = &[
    b"220 a\r\n250-x\r\n250 b\r\n221 c\r\n",
    b"+PONG\r\n+OK\r\n",
    b"VERSION 1.6\r\n",
    b"* OK IMAP4\r\n* BYE\r\na OK\r\n",
    b"\x4a\0\0\0\x0a8.0.36\0\x0b\0\0\0abcdefgh\0\xff\xf7\x08\x02\0\xff\x81",
];

const TLS: &[&[u8]] = &[
    // ServerHello of TLS 1.2 and 1.3, an alert, ChangeCipherSpec and application data.
    b"\x16\x03\x03\0\x2a\x02\0\0\x26\x03\x03aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\0\x13\x01\0",
    b"\x16\x03\x03\0\x30\x02\0\0\x2c\x03\x03aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\0\xc0\x2f\0\0\x04\xff\x01\0\x00",
    b"\x15\x03\x03\0\x02\x02\x28",
    b"\x14\x03\x03\0\x01\x01\x17\x03\x03\0\x05hello",
    b"HTTP/1.1 400 Bad Request\r\n\r\n",
];

const H2: &[&[u8]] = &[
    // SETTINGS; HEADERS with 200 and a length; DATA.
    b"\0\0\0\x04\0\0\0\0\0\0\0\x05\x01\x04\0\0\0\x01\x88\x0f\x0d\x012\0\0\x02\0\x01\0\0\0\x01ab",
    // SETTINGS with several parameters, its acknowledgement, PING, WINDOW_UPDATE and status 204.
    b"\0\0\x18\x04\0\0\0\0\0\0\x01\0\0\x10\0\0\x03\0\0\0\x64\0\x04\0\x01\0\0\0\x05\0\0\x40\0\0\0\0\x04\x01\0\0\0\0\0\0\x08\x06\0\0\0\0\x00abcdefgh\0\0\x04\x08\0\0\0\0\0\x7f\xff\0\0\0\0\x01\x01\x05\0\0\0\x01\x89",
    // Padded HEADERS with a priority, CONTINUATION with Huffman coding, DATA and trailers.
    b"\0\0\0\x04\0\0\0\0\0\0\0\x0a\x01\x28\0\0\0\x01\x02\0\0\0\0\x09\x88\x40\0\0\0\0\x11\x09\x04\0\0\0\x01\x88\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f\x87\x25\xa8\x49\xe9\x5b\xb8\xe8\0\0\x05\0\x08\0\0\0\x01\x02ab\0\0\0\0\x05\x01\x05\0\0\0\x01\0\x01a\x01b",
    b"\0\0\0\x04\0\0\0\0\0\0\0\x08\x07\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\x04\x03\0\0\0\0\x01\0\0\0\x07",
];

const GRPC: &[&[u8]] = &[
    // SETTINGS; 200 of application/grpc; SERVING; grpc-status 0.
    b"\0\0\0\x04\0\0\0\0\0\0\0\x14\x01\x04\0\0\0\x01\x88\x0f\x10\x10application/grpc\0\0\x07\0\0\0\0\0\x01\0\0\0\0\x02\x08\x01\0\0\x0f\x01\x05\0\0\0\x01\0\x0bgrpc-status\x010",
    // A trailers-only response with the status UNIMPLEMENTED.
    b"\0\0\0\x04\0\0\0\0\0\0\0\x24\x01\x05\0\0\0\x01\x88\x0f\x10\x10application/grpc\0\x0bgrpc-status\x0212",
];

// The IDs and nonces that these datagrams echo are determined by the engine's seed in `origin.rs`.
const DNS: &[&[u8]] = &[
    // A CNAME and an A record for the queried name.
    b"\x4b\x97\x81\x80\0\x01\0\x02\0\0\0\0\x04shop\0\0\x01\0\x01\xc0\x0c\0\x05\0\x01\0\0\0\x3c\0\x04\x01a\xc0\x0c\x01a\xc0\x0c\0\x01\0\x01\0\0\0\x3c\0\x04\xc0\0\x02\x07",
    b"\x4b\x97\x83\x80\0\x01\0\x01\0\0\0\0\x04shop\0\0\x01\0\x01\xc0\x0c\0\x10\0\x01\0\0\0\x3c\0\xff\x05hello",
    b"\x4b\x97\x81\x85\0\0\0\0\0\0\0\0",
];

const QUIC: &[&[u8]] = &[
    b"\x80\0\0\0\0\x08\x4a\xab\xea\x6f\xcc\x3b\x4b\x97\x08\x64\xb3\x0a\xc5\xa5\x76\xeb\x9d\x3a\x0a\xfa\x1a\0\0\0\x01",
    b"\xc0\0\0\0\x01\x08\x4a\xab\xea\x6f\xcc\x3b\x4b\x97\0\0\x41\0",
];

const ICMP: &[&[u8]] = &[
    b"\0\0\xab\xcd\0\x01\0\0\x64\xb3\x0a\xc5\xa5\x76\xeb\x9d\x4a\xab\xea\x6f\xcc\x3b\x4b\x97",
    b"\x03\x01\xab\xcd\0\0\0\0",
];

const UDP: &[&[u8]] = &[b"+PONG\r\n", b"", b"-ERR"];

const KEYS: &[&[u8]] = &[
    b"kind = \"https\"\nhost = \"a.example:8443\"\nexpect = \"200-299, 4xx, !404\"\nverify = false\n",
    b"kind = \"http\"\nexpect_headers = { \"X-A\" = \"~^b\", \"C\" = true }\nexpect_body_regex = \"a+b\"\nexpect_json = { \"/a/0\" = 7 }\n",
    b"kind = \"send-expect\"\nsteps = [{ send_hex = \"00ff\" }, { expect_regex = \"^220\" }]\nproxy_protocol = \"v2\"\n",
    b"kind = \"h2-tls\"\nhost = \"a.example\"\nheaders = { \"X-A\" = \"b\" }\nclose = \"fin\"\nalpn = [\"h2\"]\n",
    b"kind = \"grpc\"\nservice = \"shop.v1.Cart\"\ndegraded_after = \"30ms\"\n",
    b"kind = \"udp\"\nsteps = [{ send = \"PING\" }, { expect_regex = \"^PO\" }]\nsilence = \"pass\"\n",
    b"kind = \"dns\"\nquery = \"a.example\"\nquery_type = \"MX\"\nrcode = \"NOERROR\"\nexpect_answer = [\"10 b\"]\n",
    b"kind = \"tcp\"\nhalf_open = false\nsource_address = \"127.0.0.2\"\ninterface = \"eth0\"\nmark = 7\ndscp = 8\n",
];

/// Returns all fuzz targets.
pub(crate) fn all() -> Vec<FuzzTarget> {
    let parsers = [
        FuzzTarget {
            name: "resolver",
            corpus: resolver::RESPONSES,
            take: Box::new(resolver::take_response),
        },
        FuzzTarget {
            name: "resolv-conf",
            corpus: resolver::SYSTEM_FILES,
            take: Box::new(resolver::take_system_files),
        },
        FuzzTarget {
            name: "reports",
            corpus: reports::DATAGRAMS,
            take: Box::new(reports::take_datagram),
        },
        FuzzTarget {
            name: "keys",
            corpus: KEYS,
            take: Box::new(|input| drop(check(&String::from_utf8_lossy(input)))),
        },
    ];
    probes().into_iter().chain(parsers).collect()
}

/// Returns the targets that feed an origin's response to a probe.
fn probes() -> Vec<FuzzTarget> {
    let tls = TlsContext::new([].into(), 1_700_000_000);
    let tls = Arc::new(tls);
    let probe = |name, kind: &str, keys: &str, corpus| {
        let spec = check(&format!("kind = \"{kind}\"\n{keys}")).expect("it is valid");
        let headed = CheckDraft {
            proxy: Some(ProxyHeader::V1),
            ..spec.to_draft()
        };
        let specs = [spec].into_iter().chain(headed.build().ok());
        let specs: Vec<_> = specs.map(Arc::new).collect();
        let tls = Arc::clone(&tls);
        let take = move |input: &[u8]| {
            for spec in &specs {
                origin::respond(spec, &tls, input);
            }
        };
        FuzzTarget {
            name,
            corpus,
            take: Box::new(take),
        }
    };
    let expectations = "expect_headers = { \"X-Ready\" = \"~y\" }\nexpect_body_regex = \"a+b\"";
    vec![
        probe("http", "http", "", HTTP),
        probe("http-rules", "http", expectations, HTTP),
        probe(
            "http-json",
            "http",
            "expect_json = { \"/a/0\" = \"b\" }",
            HTTP,
        ),
        probe("chunked", "http", "expect_body = \"b\"", CHUNKED),
        probe(
            "compressed",
            "http",
            "expect_body = \"healthy\"",
            COMPRESSED,
        ),
        probe("smtp", "send-expect", "recipe = \"smtp\"", TALK),
        probe("mysql", "send-expect", "recipe = \"mysql\"", MYSQL),
        probe(
            "postgresql",
            "send-expect",
            "recipe = \"postgresql-login\"",
            POSTGRESQL,
        ),
        probe("h2", "h2", "", H2),
        probe("h2-rules", "h2", expectations, H2),
        probe("grpc", "grpc", "service = \"shop.v1.Cart\"", GRPC),
        probe("tls", "https", "verify = false", TLS),
        probe(
            "udp",
            "udp",
            "steps = [{ send = \"PING\" }, { expect = \"PO\" }, { expect_regex = \"[NG]+\" }]",
            UDP,
        ),
        probe("icmp", "icmp", "", ICMP),
        probe(
            "dns",
            "dns",
            "query = \"shop\"\nexpect_answer = \"192.0.2.7\"",
            DNS,
        ),
        probe("quic", "quic", "", QUIC),
    ]
}

/// An origin's configuration keys, parsed from TOML.
struct Text(toml::Table);

impl Keys for Text {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        self.0.remove(key).map(|value| of_toml(&value))
    }
}

fn of_toml(toml: &toml::Value) -> KeyValue {
    match toml {
        toml::Value::String(text) => KeyValue::Text(text.clone()),
        toml::Value::Boolean(flag) => KeyValue::Flag(*flag),
        toml::Value::Integer(number) => KeyValue::Number(*number),
        toml::Value::Table(table) => {
            let parts = table.iter();
            KeyValue::Table(
                parts
                    .map(|(name, part)| (name.clone(), of_toml(part)))
                    .collect(),
            )
        }
        toml::Value::Array(list) => KeyValue::List(list.iter().map(of_toml).collect()),
        toml::Value::Float(_) | toml::Value::Datetime(_) => KeyValue::List(Vec::new()),
    }
}

/// Parses `text` as an origin's TOML keys, and returns the check that they define, or `None` if
/// they are invalid. Asserts that a valid check has a stable ID and a description.
fn check(text: &str) -> Option<CheckSpec> {
    let mut keys = Text(text.parse().ok()?);
    let name = match keys.take("kind") {
        Some(KeyValue::Text(name)) => name,
        _ => KINDS[0].names[0].to_owned(),
    };
    let target = SocketAddr::from(([192, 0, 2, 7], default_port(&name).unwrap_or(80)));
    let (kind, in_tls) = Kind::read(&name, &mut keys, &target)?.ok()?;
    let tls = if in_tls {
        let host = kind.server_name().map(str::to_owned);
        Some(TlsSpec::read(&mut keys, host.as_deref(), target.ip()).ok()?)
    } else {
        None
    };
    let spec = CheckDraft {
        kind,
        tls,
        proxy: ProxyHeader::read(&mut keys).ok()?,
        egress: Egress::read(&mut keys).ok()?,
        ..CheckDraft::tcp(target)
    };
    let spec = spec.build().ok()?;
    assert_eq!(spec.id(), spec.clone().id(), "a name is a name");
    assert!(!spec.to_string().is_empty(), "people can read it");
    Some(spec)
}
