//! The `h2` check, which sends one HTTP/2 request and supports the same expectations as `http`.
//! Without TLS, it uses prior knowledge. With TLS, it offers and requires the ALPN protocol `h2`.

mod exchange;
mod spec;

use core::fmt;
use core::net::SocketAddr;

pub(crate) use exchange::H2Exchange;
pub use spec::Spec;

use super::contract::{CheckKind, ProbeParams, Transport};
use super::http::{self, EXTRA_KEYS, HTTP1_KEYS, REQUEST_KEYS};
use crate::encoding::CanonicalWriter;
use crate::http2::{self, Http2Request};
use crate::keys::{KeyError, KeyValue, Keys};
use crate::stream::TlsSpec;

/// A view of the configuration keys that hides those that only HTTP/1 stores in its settings.
struct SharedKeys<'a>(&'a mut dyn Keys);

impl Keys for SharedKeys<'_> {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        (!HTTP1_KEYS.contains(&key)).then(|| self.0.take(key))?
    }
}

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["h2", "h2-tls"];
    const TAG: u8 = 3;
    const KEYS: &'static [&'static [&'static str]] =
        &[REQUEST_KEYS, EXTRA_KEYS, http2::CONNECTION_KEYS];
    const ALPN: Option<&'static str> = Some(http2::ALPN);
    const HAS_HTTP_HEADERS: bool = true;
    type Exchange = H2Exchange;

    fn from_keys(keys: &mut dyn Keys, target: &SocketAddr) -> Result<Self, KeyError> {
        let http = http::Spec::from_keys(&mut SharedKeys(keys), target)?;
        Ok(Self { http })
    }

    fn validate(&self) -> Result<(), KeyError> {
        self.http.validate()?;
        validate_headers(self.custom_headers())
    }

    fn write_canonical(&self, tls: Option<&TlsSpec>, out: &mut CanonicalWriter) {
        self.http.write_canonical(tls, out);
    }

    fn transport(&self, tls: bool) -> Transport {
        self.http.transport(tls)
    }

    fn prepare_request(&self, user_agent: &str, tls: bool) -> Box<[u8]> {
        let http = &self.http;
        let body = http.extra.as_ref().map_or("", |extra| &extra.body);
        let request = Http2Request {
            method: http.method.as_str(),
            tls,
            path: &http.path,
            authority: &http.host,
            user_agent,
            plain: &[("accept", "*/*")],
            own: self.custom_headers(),
            body: body.as_bytes(),
        };
        request.build()
    }

    fn new_exchange(&self, params: ProbeParams) -> H2Exchange {
        H2Exchange::new(&self.http, params.reuses_http2)
    }

    fn describe(&self, tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let http = &self.http;
        write!(
            f,
            "{} (host {}, expects {}{})",
            http.describe_request(Self::NAMES[usize::from(tls)], target),
            http.host,
            http.expect,
            http.describe_expectations(),
        )
    }

    fn to_readable(bytes: &[u8]) -> Option<Vec<u8>> {
        Some(http2::to_readable(bytes))
    }

    fn server_name(&self) -> Option<&str> {
        self.http.server_name()
    }

    fn max_body_bytes(&self) -> u64 {
        self.http.max_body_bytes()
    }
}

/// Rejects the connection-specific headers that HTTP/2 forbids.
pub(super) fn validate_headers(headers: &[(String, String)]) -> Result<(), KeyError> {
    let of_http1 = |name: &str| {
        let known = |known: &&str| name.eq_ignore_ascii_case(known);
        http2::CONNECTION_HEADERS.iter().any(known) || known(&"te")
    };
    match headers.iter().find(|(name, _)| of_http1(name)) {
        None => Ok(()),
        Some((name, _)) => Err(KeyError::new(
            "headers",
            format!(
                "the header {name} is specific to HTTP/1.1 connections and is not allowed in \
                HTTP/2"
            ),
            "remove the header",
        )),
    }
}
