//! The `check` directives of Tengine and nginx_upstream_check_module.

use std::collections::BTreeSet;
use std::time::Duration;

use toml::Table;

use super::check::Check;
use super::report::Report;
use super::syntax::{Directive, parse_number, parse_port};
use super::tracking::{Parameters, Scope};
use crate::keys::{KeyValues, add_header, statuses, step, table};

const DEFAULT_REQUEST: &str = "GET / HTTP/1.0\r\n\r\n";
const AJP_CPING: &[u8] = b"\x12\x34\x00\x01\x0a";
const AJP_CPONG: &[u8] = b"AB\x00\x01\x09";

/// Converts the `check` directive of an upstream, if it has one.
pub(super) fn read(upstream: &Scope<'_>, report: &mut Report) -> Option<Check> {
    let (directive, overridden) = upstream.own("check").split_last()?;
    for directive in overridden {
        report_overridden(directive, report);
    }
    let mut check = Check::default();
    let mut parameters = Parameters::new(directive, 0);
    let mut number = |name, default| parameters.value(name, parse_number).unwrap_or(default);
    let interval = Duration::from_millis(number("interval", 30_000));
    let timeout = Duration::from_millis(number("timeout", 1000));
    let counts = (number("rise", 2), number("fall", 5));
    // Tengine documents port 0 as the server's own port.
    parameters.flag("port=0");
    check.port = parameters.value("port", parse_port);
    // This sets only the state before the first probe, which is Unknown in Watchfire.
    parameters.value("default_down", |text| {
        text.to_ascii_lowercase().parse::<bool>().ok()
    });
    let kind = parameters.value("type", Some).unwrap_or("tcp");
    parameters.finish(report);

    let keys = &mut check.keys;
    match kind {
        "tcp" => keys.set("kind", "tcp"),
        "http" => read_http(upstream, keys, report),
        "ssl_hello" => {
            keys.set("kind", "tls");
            keys.set("verify", false);
            check.omits_sni = true;
            report.warn(
                directive.line,
                "type=ssl_hello was converted to a full handshake with TLS 1.2 or later",
                "no action is needed unless the origin requires a client certificate or supports \
                 only TLS 1.1 or older",
            );
        }
        "mysql" => {
            keys.set("kind", "send-expect");
            keys.set("recipe", "mysql");
        }
        "ajp" => {
            keys.set("kind", "send-expect");
            let steps = vec![step("send", AJP_CPING), step("expect", AJP_CPONG)];
            keys.set("steps", steps);
        }
        _ => {
            keys.set("kind", "tcp");
            report.reject(
                directive.line,
                format!("the check type {kind:?} is not converted"),
                "choose a kind of check that suits these origins",
            );
        }
    }
    if kind != "http" {
        upstream.own("check_keepalive_requests");
        for name in ["check_http_send", "check_http_expect_alive"] {
            for directive in upstream.own(name) {
                report.warn(
                    directive.line,
                    format!("{name} is not converted, because the check does not have type=http"),
                    "to check with HTTP, add type=http to the check directive and convert again",
                );
            }
        }
    }
    check.set_timing((interval, timeout), counts, directive.line, report);
    Some(check)
}

fn report_overridden(directive: &Directive, report: &mut Report) {
    report.warn(
        directive.line,
        format!("a later {} directive overrides this one", directive.name),
        "no action is needed if the last directive is the intended one",
    );
}

fn read_http(upstream: &Scope<'_>, keys: &mut KeyValues, report: &mut Report) {
    let mut classes = BTreeSet::new();
    for directive in upstream.own("check_http_expect_alive") {
        for word in &directive.args {
            let name = word.text.to_ascii_lowercase();
            match (2..=5_u16).find(|class| name == format!("http_{class}xx")) {
                Some(class) => _ = classes.insert(class),
                None => report.reject_argument(directive, word),
            }
        }
    }
    if classes.is_empty() {
        classes.extend([2, 3]);
    }
    for directive in upstream.own("check_http_send").iter().rev().skip(1) {
        report_overridden(directive, report);
    }
    let request = upstream.value("check_http_send", report, Some);
    let request = request.unwrap_or(DEFAULT_REQUEST);
    let requests_per_connection = upstream.value("check_keepalive_requests", report, parse_number);
    if let Some(parsed) = parse_request(request, requests_per_connection > Some(1)) {
        *keys = parsed;
        keys.set("expect", statuses(|code| classes.contains(&(code / 100))));
        return;
    }
    // An `http` check cannot send this request, so the probe sends the same bytes as nginx.
    let classes: String = classes.iter().map(u16::to_string).collect();
    let status_line = format!(r"^HTTP/\d+\.\d+ +[{classes}]\d\d");
    keys.set("kind", "send-expect");
    let expect = table("expect_regex", status_line);
    keys.set("steps", vec![step("send", request.as_bytes()), expect]);
}

/// Converts the raw HTTP `request` to the keys of an `http` check. Returns `None` if an `http`
/// check cannot send that request.
fn parse_request(request: &str, may_reuse: bool) -> Option<KeyValues> {
    const METHODS: [&str; 7] = ["GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE"];
    let (head, body) = request.split_once("\r\n\r\n")?;
    let mut lines = head.split("\r\n");
    let request_line: Vec<&str> = lines.next()?.split(' ').collect();
    let [method, path, version @ ("HTTP/1.0" | "HTTP/1.1")] = request_line[..] else {
        return None;
    };
    let is_path = path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic());
    if !METHODS.contains(&method) || !is_path {
        return None;
    }
    let (mut host, mut body_bytes, mut headers) = (None, 0, Table::new());
    let mut is_persistent = version == "HTTP/1.1";
    for line in lines {
        let (name, value) = line.split_once(':')?;
        let value = value.trim_matches([' ', '\t']);
        http::HeaderValue::from_str(value).ok()?;
        match http::HeaderName::try_from(name).ok()?.as_str() {
            "host" if host.is_none() && !value.is_empty() => host = Some(value),
            "content-length" => body_bytes = value.parse().ok()?,
            "connection" if value.eq_ignore_ascii_case("close") => is_persistent = false,
            "connection" if value.eq_ignore_ascii_case("keep-alive") => {}
            "host" | "connection" | "transfer-encoding" => return None,
            _ => add_header(&mut headers, name.to_owned(), value.to_owned()),
        }
    }
    if body.len() != body_bytes || (host.is_none() && version == "HTTP/1.1") {
        return None;
    }
    let mut keys = KeyValues::default();
    keys.set("kind", "http");
    keys.set("method", method);
    keys.set("path", path);
    keys.set("version", version.trim_start_matches("HTTP/"));
    keys.set("host", host.unwrap_or_default());
    keys.set_table("headers", headers);
    if !body.is_empty() {
        keys.set("body", body);
    }
    if may_reuse && is_persistent {
        keys.set("connection", "reuse");
    }
    Some(keys)
}
