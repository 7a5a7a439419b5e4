//! Converts a probe, independently of the backends that use it.

use std::time::Duration;

use toml::Table;
use watchfire_probe_core::limits::WINDOW_MAX;

use super::signature::Signature;
use super::syntax::Block;
use crate::converted::Converted;
use crate::findings::Findings;
use crate::keys::{KeyValues, Timing, add_header};
use crate::remark::ConvertError;

/// The maximum number of distinct headers that are parsed from a VCL probe's `.request`. A check
/// accepts fewer headers, so an origin that reaches this limit is commented out.
const HEADERS_READ: usize = 64;

const REQUEST_HELP: &str = "set method, path, host, headers and body by hand";

#[derive(Default)]
pub(super) struct Probe {
    pub(super) keys: KeyValues,
    /// Whether the probe only connects.
    pub(super) is_tcp_only: bool,
    /// The reason to comment out the origins that use this probe.
    pub(super) disabled_reason: Option<String>,
    pub(super) signature: Option<Signature>,
}

impl Probe {
    pub(super) fn read(
        block: &Block<'_>,
        is_fastly: bool,
        out: &mut Converted,
    ) -> Result<Self, ConvertError> {
        let (mut keys, mut findings) = (KeyValues::default(), Findings::default());
        let is_tcp_only = block.boolean("tcponly")? == Some(true);
        let waits_for_close = block.boolean("expect_close")?.unwrap_or(!is_fastly);
        if let (Some(true), Some(dummy)) = (block.boolean("dummy")?, block.get("dummy")) {
            findings.disable(
                dummy.line,
                "with .dummy = true, Fastly only resolves the host name and sends no request",
                "uncomment the origin if it answers this request",
            );
        }
        if is_tcp_only {
            block.ignore("url request expected_response");
        } else {
            let source = block.get("request").or_else(|| block.get("url"));
            let line = source.map_or(block.line, |it| it.line);
            let texts = source.map(|it| block.texts(it.name)).transpose()?.flatten();
            if is_fastly && texts.iter().flatten().any(|text| text.contains('%')) {
                let message =
                    "Fastly decodes percent escapes in strings, which the converter does not";
                findings.disable(line, message, "replace each escape with its character");
            }
            match block.texts("request")? {
                Some(lines) => {
                    read_request(&lines, line, waits_for_close, &mut keys, &mut findings)
                }
                None => keys.set("path", block.text("url")?.unwrap_or("/")),
            }
            // In every attribute, Varnish replaces 0 with the default.
            let status = block.number("expected_response")?.filter(|it| *it > 0);
            keys.set("expect", status.unwrap_or(200).to_string());
        }
        let duration = |name, default| {
            let duration = block.duration(name)?.filter(|it| !it.is_zero());
            Ok::<_, ConvertError>(duration.unwrap_or(Duration::from_secs(default)))
        };
        let timing = Timing {
            interval: duration("interval", 5)?,
            timeout: duration("timeout", 2)?,
            ..Timing::default()
        };
        let mut changes = Vec::new();
        keys.set_pace(&timing, block.line, &mut changes);
        for change in changes {
            let help = format!("{}; until then, Varnish keeps its own probe", change.help);
            findings.disable(change.line, change.message, &help);
        }
        let window = read_window(block, &mut keys, &mut findings)?;
        block.report_unread(&mut findings);
        Ok(Self {
            keys,
            is_tcp_only,
            disabled_reason: findings.finish(out),
            signature: Signature::new(block, &timing, window).ok(),
        })
    }
}

/// Converts `.request`. Varnish ends each of its `strings` with CRLF, and appends another CRLF.
fn read_request(
    strings: &[&str],
    line: usize,
    waits_for_close: bool,
    keys: &mut KeyValues,
    findings: &mut Findings,
) {
    let request = strings.join("\r\n") + "\r\n\r\n";
    // A long string can contain line breaks of its own.
    let mut lines = request.split_inclusive('\n');
    let words = Vec::from_iter(lines.next().unwrap_or_default().split_whitespace());
    let [method, path, version @ ("HTTP/1.0" | "HTTP/1.1")] = words[..] else {
        let message = ".request does not start with an HTTP/1.0 or HTTP/1.1 request line";
        return findings.disable(line, message, REQUEST_HELP);
    };
    keys.set("method", method);
    keys.set("path", path);
    let mut closes = version == "HTTP/1.0";
    if closes {
        keys.set("version", "1.0");
        keys.set("host", "");
    }
    let (mut headers, mut length) = (Table::new(), 0);
    for header in lines.by_ref().take_while(|it| !it.trim().is_empty()) {
        let parts = header.split_once(':');
        let Some((name, value)) = parts.filter(|_| headers.len() < HEADERS_READ) else {
            let message = format!("the header {:?} is not converted", header.trim());
            return findings.disable(line, message, REQUEST_HELP);
        };
        let value = value.trim();
        match name.to_ascii_lowercase().as_str() {
            "host" => keys.set("host", value),
            "content-length" => length = value.parse().unwrap_or(usize::MAX),
            "connection" => closes = value.eq_ignore_ascii_case("close"),
            "transfer-encoding" => {
                findings.disable(line, "Transfer-Encoding is not converted", REQUEST_HELP)
            }
            _ => add_header(&mut headers, name.to_owned(), value.to_owned()),
        }
    }
    keys.set_table("headers", headers);
    let rest: String = lines.collect();
    match rest.split_at_checked(length) {
        Some((body, excess)) if excess.trim().is_empty() => {
            keys.set_optional("body", (!body.is_empty()).then_some(body));
        }
        _ => {
            let message = "the body of .request does not match its Content-Length";
            findings.disable(line, message, REQUEST_HELP);
        }
    }
    if keys.get("host").is_none() {
        findings.remark(
            line,
            ".request has no Host header, but an HTTP/1.1 probe always sends one",
            "to omit the header, set version = \"1.0\" and host = \"\"",
        );
    }
    if !closes && waits_for_close {
        findings.remark(
            line,
            ".request lacks Connection: close, so Varnish fails the probe if the origin keeps the \
             connection open; the converted check does not",
            "no action is needed if the backend is healthy in Varnish",
        );
    }
}

/// Converts the window and the threshold, and returns them.
fn read_window(
    block: &Block<'_>,
    keys: &mut KeyValues,
    findings: &mut Findings,
) -> Result<(u32, u32), ConvertError> {
    let limit = u32::from(WINDOW_MAX);
    let (window, threshold) = (block.number("window")?, block.number("threshold")?);
    let implied = threshold.map(|threshold| threshold.saturating_add(1).min(limit));
    if window.is_none() && threshold == Some(limit) {
        findings.note(
            block.line_of("threshold"),
            format!("the implied window of {} was changed to {limit}", limit + 1),
            "no action is needed, because Varnish also stores only that many results",
        );
    }
    let window = window.or(implied).filter(|it| *it > 0).unwrap_or(8);
    let threshold = threshold.filter(|it| *it > 0).unwrap_or(3);
    if window > limit || threshold > window {
        findings.disable(
            block.line_of("threshold"),
            format!("a window of {window} with a threshold of {threshold} is not valid"),
            &format!(
                "set the window from 1 to {limit}, and the threshold from 1 to the window size"
            ),
        );
    }
    keys.set("window", window);
    keys.set("threshold", threshold);
    match block.number("initial")? {
        Some(0) => keys.set("initial", "down"),
        Some(initial) if initial >= threshold => keys.set("initial", "up"),
        Some(_) => findings.note(
            block.line_of("initial"),
            format!(".initial is not converted; a new origin needs {threshold} passing probes before it is Up"),
            "no action is needed: verdicts survive restarts, and a new origin is Unknown until its probes decide",
        ),
        None => {}
    }
    Ok((window, threshold))
}
