//! The `h2` check, which sends one HTTP/2 request and supports the same expectations as `http`.
//! Without TLS, it uses prior knowledge. With TLS, it offers and requires the ALPN protocol `h2`.

mod exchange;
mod spec;

use core::fmt;
use core::net::SocketAddr;

pub(crate) use exchange::H2Exchange;
pub use spec::Spec;

use super::contract::{CheckKind, Fresh, Transport};
use super::http::{self, EXTRA_KEYS, OWN_KEYS, REQUEST_KEYS};
use crate::check::encoding::Canonical;
use crate::http2::{self, Http2Request};
use crate::keys::{KeyError, KeyValue, Keys};
use crate::stream::TlsSpec;
use crate::trace::shown;

/// A view of the configuration keys that hides those specific to HTTP/1.
struct Shared<'a>(&'a mut dyn Keys);

impl Keys for Shared<'_> {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        (!OWN_KEYS.contains(&key)).then(|| self.0.take(key))?
    }
}

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["h2", "h2-tls"];
    const TAG: u8 = 3;
    const KEYS: &'static [&'static [&'static str]] = &[REQUEST_KEYS, EXTRA_KEYS];
    const ALPN: Option<&'static str> = Some(http2::ALPN);
    const HAS_HEADS: bool = true;
    type Exchange = H2Exchange;

    fn read(keys: &mut dyn Keys, target: &SocketAddr) -> Result<Self, KeyError> {
        let http = http::Spec::read(&mut Shared(keys), target)?;
        Ok(Self { http })
    }

    fn validate(&self) -> Result<(), KeyError> {
        self.http.validate()?;
        validate_headers(self.headers())
    }

    fn canonical(&self, tls: Option<&TlsSpec>, out: &mut Canonical) {
        self.http.canonical(tls, out);
    }

    fn transport(&self, tls: bool) -> Transport {
        self.http.transport(tls)
    }

    fn prepare(&self, user_agent: &str, tls: bool) -> Box<[u8]> {
        let http = &self.http;
        let body = http.extra.as_ref().map_or("", |extra| &extra.body);
        let request = Http2Request {
            method: http.method.as_str(),
            tls,
            path: &http.path,
            authority: &http.host,
            user_agent,
            plain: &[("accept", "*/*")],
            own: self.headers(),
            body: body.as_bytes(),
        };
        request.build()
    }

    fn begin(&self, _fresh: Fresh) -> H2Exchange {
        H2Exchange::new(&self.http)
    }

    fn describe(&self, tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let http = &self.http;
        write!(
            f,
            "{} {}://{target}{} (host {}, expects {}{})",
            http.method.as_str(),
            Self::NAMES[usize::from(tls)],
            http.path,
            http.host,
            http.expect,
            http.extra_words(),
        )
    }

    fn sent(&self, prepared: &[u8]) -> Option<String> {
        Some(shown(&http2::legible(prepared)))
    }

    fn legible(bytes: &[u8]) -> Option<Vec<u8>> {
        Some(http2::legible(bytes))
    }

    fn server_name(&self) -> Option<&str> {
        self.http.server_name()
    }

    fn body_bytes(&self) -> u64 {
        self.http.body_bytes()
    }
}

/// Rejects the connection-specific headers that HTTP/2 forbids.
pub(super) fn validate_headers(headers: &[(String, String)]) -> Result<(), KeyError> {
    let of_http1 = |name: &str| {
        let known = |known: &&str| name.eq_ignore_ascii_case(known);
        http2::FORBIDDEN.iter().any(known) || known(&"te")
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
