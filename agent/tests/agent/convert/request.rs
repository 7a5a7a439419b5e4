//! Describes a recorded connection, so that the requests of two clients can be compared.
//!
//! A description contains the source address, the PROXY protocol header and the SNI name. For
//! HTTP/1 and HTTP/2, it also contains the method, target, version, headers and body of the first
//! request. For other protocols, it contains every byte. These differences are ignored:
//!
//! | difference | reason |
//! | --- | --- |
//! | The headers in [`CLIENT_DEFAULTS`] | Each client adds them by itself. They identify the client or frame the request, and the body itself is compared. |
//! | The order of headers, the case of their names, and whether repeated headers are joined | HTTP defines these forms as equivalent. |
//! | The addresses in a PROXY protocol header | They contain an ephemeral port. |
//! | TLS versions, cipher suites and the ALPN offer | They depend on the TLS library. The HTTP version that results is compared. |
//! | The content of a TLS ClientHello on a cleartext port | It is random. |
//! | Connections without data | A half-open TCP probe never reaches the application. |
//! | The number of probes per connection | Connection reuse does not change a request. |

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::{Duration, Instant};

pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const PROXY_V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Header names and values. A value that ends with `...` is a prefix.
const CLIENT_DEFAULTS: [(&str, &str); 7] = [
    ("user-agent", "watchfire/..."),
    ("user-agent", "Envoy/HC"),
    ("accept", "*/*"),
    ("connection", "close"),
    ("connection", "keep-alive"),
    ("content-length", "..."),
    ("grpc-timeout", "..."),
];

/// The idle time after which a raw request on an open connection is complete.
const IDLE: Duration = Duration::from_secs(2);

/// The data that a client sent on one connection.
pub(super) struct Connection {
    source: IpAddr,
    /// The SNI name or `none`, if the client started a TLS handshake.
    pub(super) sni: Option<String>,
    /// The PROXY protocol header and the plaintext.
    bytes: Vec<u8>,
    last_received: Instant,
    pub(super) closed: Option<Instant>,
}

impl Connection {
    pub(super) fn new(source: IpAddr) -> Self {
        Self {
            source,
            sni: None,
            bytes: Vec::new(),
            last_received: Instant::now(),
            closed: None,
        }
    }

    pub(super) fn append(&mut self, bytes: &[u8]) {
        self.bytes.extend(bytes);
        self.last_received = Instant::now();
    }

    /// Returns `None` if the connection has no complete request.
    pub(super) fn describe(&self) -> Option<String> {
        let (proxy, bytes) = split_proxy_header(&self.bytes).unwrap_or(("none", &self.bytes));
        let request = match bytes.strip_prefix(HTTP2_PREFACE) {
            Some(frames) => describe_http2(frames)?,
            None => describe_http1(bytes).or_else(|| self.describe_bytes(bytes))?,
        };
        let sni = self.sni.as_deref().unwrap_or("no TLS");
        let source = self.source;
        Some(format!(
            "from {source}; PROXY {proxy}; SNI {sni}; {request}"
        ))
    }

    /// A raw request is complete when the client closes, repeats the request or stays idle.
    fn describe_bytes(&self, bytes: &[u8]) -> Option<String> {
        let repeats = |length: &usize| bytes.chunks(*length).all(|it| it == &bytes[..*length]);
        let request = match (2..=bytes.len() / 2).find(repeats) {
            Some(length) => &bytes[..length],
            None if self.closed.is_some() || self.last_received.elapsed() > IDLE => bytes,
            None => return None,
        };
        if request.starts_with(b"\x16\x03") {
            return Some("TLS ClientHello".to_owned());
        }
        (!request.is_empty() || self.sni.is_some())
            .then(|| format!("bytes {}", request.escape_ascii()))
    }
}

/// Returns the version and command of a complete PROXY protocol header, and the bytes after it.
pub(super) fn split_proxy_header(bytes: &[u8]) -> Option<(&'static str, &[u8])> {
    if let Some(rest) = bytes.strip_prefix(PROXY_V2_SIGNATURE) {
        let (&[command, _, high, low], rest) = rest.split_first_chunk::<4>()?;
        let rest = rest.get(usize::from(u16::from_be_bytes([high, low]))..)?;
        let name = if command == 0x20 {
            "v2 LOCAL"
        } else {
            "v2 PROXY"
        };
        return Some((name, rest));
    }
    let rest = bytes.strip_prefix(b"PROXY ")?;
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    let has_addresses = rest.starts_with(b"TCP");
    let name = if has_addresses {
        "v1 TCP"
    } else {
        "v1 UNKNOWN"
    };
    Some((name, &rest[end + 1..]))
}

fn describe_http1(bytes: &[u8]) -> Option<String> {
    let end = bytes.windows(4).position(|it| it == b"\r\n\r\n")?;
    let mut lines = std::str::from_utf8(&bytes[..end]).ok()?.split("\r\n");
    let request_line = lines.next().filter(|line| line.contains(" HTTP/"))?;
    let headers: Option<Vec<_>> = lines.map(|line| line.split_once(':')).collect();
    let headers = headers?;
    let length = headers
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case("content-length"))
        .map_or(Some(0), |(_, value)| value.trim().parse().ok())?;
    let body = bytes[end + 4..].get(..length)?;
    Some(describe_http(request_line, &headers, body))
}

fn describe_http2(mut frames: &[u8]) -> Option<String> {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const END_STREAM: u8 = 1;
    let (mut block, mut body) = (Vec::new(), Vec::new());
    loop {
        let (&[a, b, c, kind, flags, ..], rest) = frames.split_first_chunk::<9>()?;
        let length = usize::from_be_bytes([0, 0, 0, 0, 0, a, b, c]);
        let (payload, rest) = rest.split_at_checked(length)?;
        frames = rest;
        match kind {
            DATA => body.extend(payload),
            HEADERS => block.extend(payload),
            _ => continue,
        }
        if flags & END_STREAM != 0 {
            break;
        }
    }
    let mut fields = Vec::new();
    let mut decoder = httlib_hpack::Decoder::default();
    decoder.decode(&mut block, &mut fields).unwrap();
    let text = |bytes| std::str::from_utf8(bytes).unwrap();
    let headers: Vec<_> = fields.iter().map(|it| (text(&it.0), text(&it.1))).collect();
    Some(describe_http("HTTP/2", &headers, &body))
}

fn describe_http(request_line: &str, headers: &[(&str, &str)], body: &[u8]) -> String {
    let mut sorted: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, value) in headers {
        let (name, value) = (name.to_ascii_lowercase(), value.trim());
        let is_default = |&(known, default): &(&str, &str)| {
            let prefix = default.strip_suffix("...");
            known == name
                && prefix.map_or(value.eq_ignore_ascii_case(default), |prefix| {
                    value.starts_with(prefix)
                })
        };
        if !CLIENT_DEFAULTS.iter().any(is_default) {
            sorted.entry(name).or_default().push(value);
        }
    }
    let mut text = request_line.to_owned();
    for (name, values) in sorted {
        let separator = if name == "cookie" { "; " } else { ", " };
        write!(text, " | {name}: {}", values.join(separator)).unwrap();
    }
    format!("{text} | body {}", body.escape_ascii())
}
