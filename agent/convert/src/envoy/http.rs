//! Converts the request and the response rules of HTTP and gRPC health checks.

use std::collections::BTreeMap;
use std::ops::Range;

use toml::Value as Toml;

use super::field::Field;
use super::protocol::Protocol;
use crate::keys::{KeyValues, escape_regex, statuses, table};

const METHODS: &[&str] = &[
    "METHOD_UNSPECIFIED",
    "GET",
    "HEAD",
    "POST",
    "PUT",
    "DELETE",
    "CONNECT",
    "OPTIONS",
    "TRACE",
    "PATCH",
];
const APPEND_ACTIONS: &[&str] = &[
    "APPEND_IF_EXISTS_OR_ADD",
    "ADD_IF_ABSENT",
    "OVERWRITE_IF_EXISTS_OR_ADD",
    "OVERWRITE_IF_EXISTS",
];
const USER_AGENT: &str = "user-agent";

pub(super) fn read_http(http: Field<'_>, cluster: &str, keys: &mut KeyValues) -> Protocol {
    let method = http.choice("method", METHODS);
    keys.set_optional("method", method.filter(|it| *it != METHODS[0]));
    keys.set_optional("path", http.require("path").and_then(Field::as_text));
    read_host(http, "host", cluster, keys);
    let mut removed = http.list("request_headers_to_remove").into_iter();
    // Envoy removes headers before it adds any, and User-Agent is the only removable default.
    let is_user_agent = |it: &Field<'_>| {
        it.as_text()
            .is_some_and(|it| it.eq_ignore_ascii_case(USER_AGENT))
    };
    let removal = removed.find(is_user_agent);
    read_headers(http.list("request_headers_to_add"), removal, keys);
    if let Some(send) = http.get("send") {
        match send.as_payload().map(String::from_utf8) {
            Some(Ok(body)) => keys.set("body", body),
            Some(Err(_)) => send.disable(
                "send is not converted, because the request body is not UTF-8 text",
                "use a send-expect check with send_hex",
            ),
            None => {}
        }
    }
    read_statuses(http, keys);
    read_receive(http, keys);
    keys.set("degraded_headers", table("x-envoy-degraded", true));
    // `service_name` and `use_http2` belong to the v2 API.
    let prefix = http
        .text("service_name")
        .map(|it| format!("^{}", escape_regex(it)));
    let matcher = http.get("service_name_matcher").and_then(read_matcher);
    if let Some(pattern) = matcher.or(prefix) {
        let name = "x-envoy-upstream-healthchecked-cluster";
        keys.set("expect_headers", table(name, format!("~{pattern}")));
    }
    let use_http2 = http.flag("use_http2").is_some();
    match http.choice("codec_client_type", &["HTTP1", "HTTP2", "HTTP3"]) {
        Some("HTTP3") => {
            http.get("codec_client_type").unwrap_or(http).disable(
                "codec_client_type HTTP3 is not supported",
                "use the HTTP/2 check if the origin also accepts TCP, or set kind = \"quic\"",
            );
            Protocol::Http2
        }
        Some("HTTP2") => Protocol::Http2,
        _ if use_http2 => Protocol::Http2,
        _ => Protocol::Http1,
    }
}

pub(super) fn read_grpc(grpc: Field<'_>, cluster: &str, keys: &mut KeyValues) -> Protocol {
    keys.set_optional("service", grpc.text("service_name"));
    read_host(grpc, "authority", cluster, keys);
    read_headers(grpc.list("initial_metadata"), None, keys);
    Protocol::Grpc
}

/// Converts the Host header or `:authority`, which defaults to the name of the cluster.
fn read_host(check: Field<'_>, name: &'static str, cluster: &str, keys: &mut KeyValues) {
    let configured = check.text(name);
    let host = configured.unwrap_or(cluster);
    if is_valid_host(host) {
        keys.set("host", host);
        return;
    }
    let start: String = host.chars().take(80).collect();
    let message = format!("{start:?} is not a valid Host header");
    let help = "if the origin requires a specific host, set host = \"...\"";
    match check.get(name).filter(|_| configured.is_some()) {
        Some(field) => field.disable(message, help),
        None => check.remark(
            format!("{message}, so the probe sends the origin's address"),
            help,
        ),
    }
}

fn read_statuses(http: Field<'_>, keys: &mut KeyValues) {
    let [expected, retriable] = ["expected_statuses", "retriable_statuses"].map(|name| {
        let mut listed = [false; 1000];
        for range in http.list(name).into_iter().filter_map(read_range) {
            listed[range].fill(true);
        }
        listed
    });
    let is_default = !expected.contains(&true);
    let passes = |status: u16| expected[usize::from(status)] || is_default && status == 200;
    keys.set("expect", statuses(passes));
    let immediate = statuses(|status| !passes(status) && !retriable[usize::from(status)]);
    keys.set("down_at_once_status", immediate);
}

fn read_range(range: Field<'_>) -> Option<Range<usize>> {
    match (range.number("start"), range.number("end")) {
        (Some(start @ 100..), Some(end @ ..=600)) if start < end => {
            Some(start as usize..end as usize)
        }
        _ => {
            range.disable(
                format!("{}: start and end do not form a valid range", range.name),
                "set both to values from 100 to 600; end is exclusive and must be greater than start",
            );
            None
        }
    }
}

/// Converts `receive`, whose payloads must occur in the response body in their order.
fn read_receive(http: Field<'_>, keys: &mut KeyValues) {
    let payloads = http.list("receive").into_iter();
    let payloads = Vec::from_iter(payloads.filter_map(Field::as_payload));
    let texts: Result<Vec<&str>, _> = payloads.iter().map(|it| std::str::from_utf8(it)).collect();
    match texts.as_deref() {
        Ok([]) => {}
        Ok([text]) => keys.set("expect_body", *text),
        _ => {
            let escape = |&byte: &u8| match byte {
                b' '..=b'~' => escape_regex(&char::from(byte).to_string()),
                _ => format!("\\x{byte:02x}"),
            };
            let pattern = |bytes: &Vec<u8>| String::from_iter(bytes.iter().map(escape));
            let regex = Vec::from_iter(payloads.iter().map(pattern)).join(".*");
            keys.set("expect_body_regex", format!("(?s-u){regex}"));
        }
    }
    if let Some(field) = http.get("response_buffer_size")
        && !payloads.is_empty()
    {
        field.remark(
            "response_buffer_size is not converted; the probe searches the first 64 KiB of the body",
            "no action is needed if the expected text is within that range",
        );
    }
}

/// Converts Envoy's `HeaderValueOption` list to the `headers` and `host` keys. `removal` is the
/// item of `request_headers_to_remove` that names User-Agent, if there is one.
///
/// Envoy evaluates each action against the original request, in which only User-Agent exists. It
/// then applies the overwrites, and finally the appends.
fn read_headers(options: Vec<Field<'_>>, removal: Option<Field<'_>>, keys: &mut KeyValues) {
    // The values are the spelling of the name, the overwritten value and the appended values.
    let mut headers: BTreeMap<String, (&str, Option<String>, Vec<String>)> = BTreeMap::new();
    for option in options {
        let action = option.choice("append_action", APPEND_ACTIONS);
        let legacy = option.boolean("append").filter(|append| !append);
        let action = legacy.map(|_| "OVERWRITE_IF_EXISTS_OR_ADD").or(action);
        let keep_empty = option.flag("keep_empty_value").is_some();
        let Some((name, value)) = option.require("header").and_then(read_header) else {
            continue;
        };
        let exists = name.eq_ignore_ascii_case(USER_AGENT) && removal.is_none();
        let overwrites = match action {
            _ if value.is_empty() && !keep_empty => continue,
            Some("ADD_IF_ABSENT") if exists => continue,
            Some("OVERWRITE_IF_EXISTS") if !exists => continue,
            action => action.is_some_and(|action| action.starts_with("OVERWRITE")),
        };
        if name.eq_ignore_ascii_case("host") || name == ":authority" {
            keys.set("host", value);
            continue;
        }
        let original = exists.then(|| "Envoy/HC".to_owned());
        let header = headers.entry(name.to_ascii_lowercase());
        let (_, first, appended) = header.or_insert((name, original, Vec::new()));
        if overwrites {
            *first = Some(value);
        } else {
            appended.push(value);
        }
    }
    if let Some(field) = removal.filter(|_| !headers.contains_key(USER_AGENT)) {
        field.remark(
            "request_headers_to_remove is not converted; every probe has a User-Agent header",
            "to change its value, set headers = { User-Agent = \"...\" }",
        );
    }
    let headers = headers
        .into_iter()
        .map(|(lowercase, (name, first, appended))| {
            let separator = match lowercase.as_str() {
                USER_AGENT => ",",
                "cookie" => "; ",
                _ => ", ",
            };
            let values: Vec<String> = first.into_iter().chain(appended).collect();
            (name.to_owned(), Toml::String(values.join(separator)))
        });
    keys.set_table("headers", headers.collect());
}

fn read_header(header: Field<'_>) -> Option<(&str, String)> {
    // Envoy uses this field only for external processing.
    header.ignore("raw_value");
    let value = header.text("value").unwrap_or_default();
    let name = header.require("key")?.as_text()?;
    // A percent sign starts a substitution, and two of them are a literal percent sign.
    if value.replace("%%", "").contains('%') {
        header.disable(
            format!("the header {name} is computed at run time, so it is not converted"),
            "set a fixed value in headers = { ... } if the origin requires the header",
        );
        return None;
    }
    Some((name, value.replace("%%", "%")))
}

/// Converts a `StringMatcher` to a regular expression.
fn read_matcher(matcher: Field<'_>) -> Option<String> {
    let case = matcher.flag("ignore_case").map_or("", |_| "(?i)");
    if let Some(regex) = matcher.get("safe_regex") {
        regex.ignore("google_re2");
        return Some(format!("^(?:{})$", regex.require("regex")?.as_text()?));
    }
    let forms = [
        ("exact", "^", "$"),
        ("prefix", "^", ""),
        ("suffix", "", "$"),
        ("contains", "", ""),
    ];
    let pattern = forms.into_iter().find_map(|(name, start, end)| {
        let text = escape_regex(matcher.get(name)?.as_text()?);
        Some(format!("{case}{start}{text}{end}"))
    });
    if pattern.is_none() {
        matcher.disable(
            "service_name_matcher is not converted",
            "set expect_headers = { x-envoy-upstream-healthchecked-cluster = \"...\" }",
        );
    }
    pattern
}

pub(super) fn is_valid_host(host: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    host.len() <= usize::from(u8::MAX) && host.bytes().all(is_allowed)
}
