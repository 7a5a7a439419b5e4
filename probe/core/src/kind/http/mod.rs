//! The `http` check, which sends one HTTP/1 request and verifies the response.

mod coding;
mod content;
mod exchange;
mod extra;
mod head;
mod header;
mod host;
mod matcher;
mod request;
mod response;
mod rules;
mod spec;
pub mod status;

use core::fmt;
use core::net::SocketAddr;

pub(crate) use content::BodyPrefix;
pub(crate) use exchange::HttpExchange;
pub use extra::{Extra, ResponseConditions};
pub(crate) use extra::{KEYS as EXTRA_KEYS, read_close_fin, read_headers, validate_headers};
pub(crate) use host::{host_header_for, strip_port, validate_host};
pub(crate) use matcher::{HeadMatcher, HeadMatches, RuleMatcher, exceeds_first_byte_limit};
pub use rules::{BodyRule, HeaderRule};
pub use spec::{Method, Spec};

use self::status::StatusSet;
use super::contract::{CheckKind, ProbeParams, Transport};
use crate::encoding::CanonicalWriter;
use crate::keys::{self, KeyError, Keys};
use crate::limits::{BODY_SENT_KEPT_BYTES, PATH_BYTES};
use crate::stream::TlsSpec;

/// The request keys that all HTTP versions share.
pub(crate) const REQUEST_KEYS: &[&str] = &["method", "path", "host", "expect"];

/// The keys that apply only to HTTP/1.
pub(crate) const HTTP1_KEYS: &[&str] = &["connection", "version"];

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["http", "https"];
    const TAG: u8 = 1;
    const KEYS: &'static [&'static [&'static str]] = &[REQUEST_KEYS, HTTP1_KEYS, EXTRA_KEYS];
    const HAS_HTTP_HEADERS: bool = true;
    type Exchange = HttpExchange;

    fn from_keys(keys: &mut dyn Keys, target: &SocketAddr) -> Result<Self, KeyError> {
        let methods = Method::ALL.map(|method| (method.as_str(), method));
        let expect = keys::read_status_list(keys, "expect")?;
        Ok(Self {
            method: keys::choice(keys, "method", &methods)?.unwrap_or_default(),
            path: keys::text(keys, "path")?.unwrap_or_else(|| "/".to_owned()),
            host: keys::text(keys, "host")?.unwrap_or_else(|| host_header_for(target)),
            expect: match expect {
                Some(text) => extra::parse_statuses("expect", &text)?,
                None => StatusSet::not_an_error(),
            },
            reuse: keys::choice(keys, "connection", &[("new", false), ("reuse", true)])?
                .unwrap_or(false),
            extra: Extra::from_keys(keys)?,
        })
    }

    fn validate(&self) -> Result<(), KeyError> {
        validate_path(&self.path, self.method)?;
        let is_old = self.extra.as_ref().is_some_and(|extra| extra.old_version);
        // HTTP/1.0 allows a request without a `Host` header.
        if !(self.host.is_empty() && is_old) {
            validate_host(&self.host)?;
        }
        let Some(extra) = &self.extra else {
            return Ok(());
        };
        if self.method == Method::Head && !extra.expect_body.is_empty() {
            return Err(KeyError::new(
                "method",
                "the check expects body content, but a response to HEAD has no body",
                "use the method GET, or remove the body rule",
            ));
        }
        extra.validate()
    }

    fn write_canonical(&self, tls: Option<&TlsSpec>, out: &mut CanonicalWriter) {
        out.write_byte(self.method as u8);
        out.write_str(&self.path);
        out.write_str(&self.host);
        out.write_list(self.expect.ranges(), |&(low, high), out| {
            out.write_u64(u64::from(low));
            out.write_u64(u64::from(high));
        });
        out.write_byte(u8::from(self.reuse));
        out.write_tls(tls);
        // Write nothing for the defaults, so that existing check ids do not change.
        if let Some(extra) = &self.extra {
            out.write_byte(1);
            extra.write_canonical(out);
        }
    }

    fn transport(&self, _tls: bool) -> Transport {
        Transport::Stream {
            // The response may be complete while a large body is still being sent. The next probe's
            // request would then be mixed into that body.
            keep: self.reuse && self.body_sent_bytes() <= BODY_SENT_KEPT_BYTES,
            origin_first: false,
            fin: self.extra.as_ref().is_some_and(|extra| extra.close_fin),
        }
    }

    fn prepare_request(&self, user_agent: &str, _tls: bool) -> Box<[u8]> {
        request::build_request(self, user_agent)
    }

    fn new_exchange(&self, _params: ProbeParams) -> HttpExchange {
        HttpExchange::new(self)
    }

    fn describe(&self, tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = if self.host.is_empty() {
            "none"
        } else {
            &self.host
        };
        write!(
            f,
            "{} (host {host}, expects {}{}{})",
            self.describe_request(Self::NAMES[usize::from(tls)], target),
            self.expect,
            self.describe_expectations(),
            if self.reuse { ", keep-alive" } else { "" },
        )
    }

    fn server_name(&self) -> Option<&str> {
        Some(strip_port(&self.host)).filter(|name| !name.is_empty())
    }

    fn max_body_bytes(&self) -> u64 {
        let (kept, enough) = self.body_read_limits();
        if kept > 0 { kept.into() } else { enough }
    }
}

fn validate_path(path: &str, method: Method) -> Result<(), KeyError> {
    let error = |message: String, hint: &str| Err(KeyError::new("path", message, hint));
    if path.len() > PATH_BYTES {
        return error(
            format!("the path is too long ({} bytes)", path.len()),
            &format!("use a path of at most {PATH_BYTES} bytes"),
        );
    }
    if path == "*" && method != Method::Options {
        return error(
            format!(
                "the path \"*\" is not valid with the method {}",
                method.as_str()
            ),
            "set method = \"OPTIONS\", or use an absolute path, such as \"/health\"",
        );
    }
    if path != "*" && !path.starts_with('/') {
        return error(
            format!("the path {path:?} does not start with \"/\""),
            "use an absolute path, such as \"/health\"",
        );
    }
    if path.contains('#') {
        return error(
            format!(
                "the path {path:?} contains a fragment, which is not allowed in an HTTP request"
            ),
            "remove the \"#\" and everything after it, or encode a literal \"#\" as %23",
        );
    }
    if !path.bytes().all(|byte| byte.is_ascii_graphic()) {
        return error(
            format!(
                "the path {path:?} contains a space, a control character or a non-ASCII character"
            ),
            "percent-encode the character",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_http_1_0_request_may_omit_the_host() {
        let mut spec = Spec {
            host: String::new(),
            ..Spec::get(&"192.0.2.7:80".parse().unwrap(), "/")
        };
        assert_eq!(spec.validate().unwrap_err().key, "host");
        spec.extra = Some(Box::new(Extra {
            old_version: true,
            ..Extra::default()
        }));
        assert_eq!(spec.validate(), Ok(()));
        assert_eq!(spec.server_name(), None);
        let request = spec.prepare_request("a", false);
        assert!(request.starts_with(b"GET / HTTP/1.0\r\nUser-Agent: a\r\n"));
    }

    #[test]
    fn a_path_cannot_inject_into_the_request() {
        let long = format!("/{}", "a".repeat(PATH_BYTES));
        for path in [
            "/a b",
            "/a\r\nX: y",
            "/\n",
            "/\u{7f}",
            "/é",
            "/\0",
            "health",
            "/a#b",
            "*/",
            "*?a",
            &long,
        ] {
            let error = validate_path(path, Method::Options).unwrap_err();
            assert_eq!(error.key, "path", "{path:?}");
        }
    }

    #[test]
    fn only_options_may_address_the_whole_server() {
        let mut spec = Spec::get(&"192.0.2.7:80".parse().unwrap(), "*");
        for method in Method::ALL {
            spec.method = method;
            assert_eq!(spec.validate().is_ok(), method == Method::Options);
        }
        spec.method = Method::Options;
        let request = spec.prepare_request("a", false);
        assert!(request.starts_with(b"OPTIONS * HTTP/1.1\r\n"));
        assert_eq!(
            spec.describe_request("http", "a:80"),
            "OPTIONS * http://a:80"
        );
    }

    /// A large body may still be in transit when the response is complete.
    #[test]
    fn a_large_request_body_disables_keep_alive() {
        let target = "192.0.2.7:80".parse().unwrap();
        for (bytes, kept) in [
            (BODY_SENT_KEPT_BYTES, true),
            (BODY_SENT_KEPT_BYTES + 1, false),
        ] {
            let extra = Extra {
                body: "x".repeat(bytes),
                ..Extra::default()
            };
            let spec = Spec {
                reuse: true,
                extra: Some(Box::new(extra)),
                ..Spec::get(&target, "/")
            };
            let wanted = spec.transport(false);
            std::assert_matches!(wanted, Transport::Stream { keep, .. } if keep == kept);
        }
    }

    #[test]
    fn body_rules_are_rejected_for_head_requests() {
        let mut spec = Spec {
            method: Method::Head,
            extra: Some(Box::new(Extra {
                expect_body: vec![BodyRule::Contains("ok".to_owned())],
                ..Extra::default()
            })),
            ..Spec::get(&"192.0.2.7:80".parse().unwrap(), "/")
        };
        assert_eq!(CheckKind::validate(&spec).unwrap_err().key, "method");
        spec.method = Method::Get;
        assert_eq!(CheckKind::validate(&spec), Ok(()));
    }
}
