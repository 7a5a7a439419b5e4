//! Builds the HTTP/1 request of a check.

use core::fmt::Write as _;

use super::spec::{Method, Spec};
use crate::limits::USER_AGENT_BYTES;

/// Serializes the request of `spec`. `user_agent` is truncated to its limit, and its invalid
/// characters are removed.
#[must_use]
pub(super) fn build_request(spec: &Spec, user_agent: &str) -> Box<[u8]> {
    let agent: String = user_agent
        .chars()
        .filter(|&c| c == ' ' || c.is_ascii_graphic())
        .take(USER_AGENT_BYTES)
        .collect();
    let connection = if spec.reuse { "keep-alive" } else { "close" };
    let (method, path, host) = (spec.method.as_str(), &spec.path, &spec.host);
    let extra = spec.extra.as_deref();
    let version = if extra.is_some_and(|extra| extra.old_version) {
        "1.0"
    } else {
        "1.1"
    };
    let headers = extra.map_or(&[][..], |extra| &extra.headers);
    let body = extra.map_or("", |extra| &extra.body);
    let mut text = format!("{method} {path} HTTP/{version}\r\n");
    if !host.is_empty() {
        let _ = write!(text, "Host: {host}\r\n");
    }
    for (name, value) in [("User-Agent", agent.as_str()), ("Accept", "*/*")] {
        let own = headers
            .iter()
            .any(|(own, _)| own.eq_ignore_ascii_case(name));
        if !own {
            let _ = write!(text, "{name}: {value}\r\n");
        }
    }
    for (name, value) in headers {
        let _ = write!(text, "{name}: {value}\r\n");
    }
    if !body.is_empty() || matches!(spec.method, Method::Post | Method::Put | Method::Patch) {
        let _ = write!(text, "Content-Length: {}\r\n", body.len());
    }
    let _ = write!(text, "Connection: {connection}\r\n\r\n{body}");
    text.into_bytes().into_boxed_slice()
}

#[cfg(test)]
mod tests {
    use super::super::Extra;
    use super::*;

    fn request_text(spec: &Spec, agent: &str) -> String {
        String::from_utf8(build_request(spec, agent).into_vec()).unwrap()
    }

    #[test]
    fn a_user_agent_cannot_add_a_header() {
        let spec = Spec::get(&"192.0.2.7:80".parse().unwrap(), "/h");
        assert_eq!(
            request_text(&spec, "watchfire/1 (a)\r\nX: y"),
            "GET /h HTTP/1.1\r\nHost: 192.0.2.7:80\r\nUser-Agent: watchfire/1 (a)X: y\r\n\
             Accept: */*\r\nConnection: close\r\n\r\n"
        );
    }

    #[test]
    fn the_request_contains_the_configured_version_headers_and_body() {
        let header = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let spec = Spec {
            method: Method::Post,
            extra: Some(Box::new(Extra {
                old_version: true,
                body: "{}".to_owned(),
                headers: vec![header("user-agent", "mine"), header("X-Key", "s3cret")],
                ..Extra::default()
            })),
            ..Spec::get(&"192.0.2.7:80".parse().unwrap(), "/h")
        };
        assert_eq!(
            request_text(&spec, "watchfire/1"),
            "POST /h HTTP/1.0\r\nHost: 192.0.2.7:80\r\nAccept: */*\r\nuser-agent: mine\r\n\
             X-Key: s3cret\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}"
        );
    }
}
