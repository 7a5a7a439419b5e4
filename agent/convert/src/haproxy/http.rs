//! HTTP checks: `option httpchk` and the `http-check` rules of one connection.

use toml::{Table, Value as Toml};
use watchfire_probe_core::limits::HEADERS_SENT;

use super::expect::{Comparison, Expect, NEGATED_HELP};
use super::findings::{Findings, Words};
use super::format::Formats;
use crate::keys::{KeyValues, add_header, escape_regex, statuses};
use crate::pcre::from_pcre;
use crate::remark::{Remark, Severity};

/// The parts of a request that `option httpchk` or `http-check send` specifies.
#[derive(Default)]
pub(super) struct Request {
    pub(super) line: usize,
    method: Option<String>,
    path: Option<String>,
    version: Option<String>,
    headers: Vec<(String, String)>,
    body: Option<String>,
}

impl Request {
    /// Reads `[[METHOD] PATH [VERSION [HOST]]]` after `option httpchk`.
    pub(super) fn read_option(
        words: &mut Words<'_>,
        formats: &Formats<'_>,
    ) -> Result<Self, Remark> {
        let mut next = || words.peek().map(|_| words.text("httpchk")).transpose();
        let (first, second, version) = (next()?, next()?, next()?);
        let mut request = Self {
            line: words.line(),
            ..Self::default()
        };
        (request.method, request.path) = match second {
            Some(path) => (first, Some(path)),
            None => (None, first),
        };
        let Some(version) = version else {
            return Ok(request);
        };
        // Before `http-check send` existed, headers and a body were appended to the version.
        let (head, body) = version.split_once("\r\n\r\n").unwrap_or((&version, ""));
        let mut lines = head.lines();
        request.version = lines.next().map(str::to_owned);
        request.body = (!body.is_empty()).then(|| body.to_owned());
        for header in lines {
            let (name, value) = header.split_once(':').ok_or_else(|| {
                let message = format!("the header \"{header}\" has no colon");
                words.remark(message, "use http-check send hdr NAME VALUE")
            })?;
            let value = formats.require(value.trim(), words)?;
            // Unlike `http-check send`, this form sends the framing headers as they are written.
            if name.eq_ignore_ascii_case("transfer-encoding")
                || name.eq_ignore_ascii_case("content-length") && value.parse() != Ok(body.len())
            {
                let message = format!("the header \"{header}\" does not match a plain body");
                return Err(words.remark(message, "remove the header"));
            }
            request.headers.push((name.to_owned(), value));
        }
        if words.peek().is_some() && !version.contains('\n') {
            let host = formats.read("the version", words)?;
            request.headers.push(("Host".to_owned(), host));
        }
        Ok(request)
    }

    /// Parses the arguments of an `http-check send` rule from `words`.
    pub(super) fn read_rule(words: &mut Words<'_>, formats: &Formats<'_>) -> Result<Self, Remark> {
        let mut request = Self {
            line: words.line(),
            ..Self::default()
        };
        while let Some(keyword) = words.keyword() {
            match keyword {
                "meth" => request.method = Some(words.text(keyword)?),
                "uri" => request.path = Some(words.text(keyword)?),
                "uri-lf" => request.path = Some(formats.read(keyword, words)?),
                "ver" => request.version = Some(words.text(keyword)?),
                "hdr" => {
                    let name = words.text(keyword)?;
                    let value = formats.read(&name, words)?;
                    request.headers.push((name, value));
                }
                "body" => request.body = Some(words.text(keyword)?),
                "body-lf" => request.body = Some(formats.read(keyword, words)?),
                "comment" => words.skip(1),
                _ => words.reject(),
            }
        }
        Ok(request)
    }

    /// Merges two definitions of a request as HAProxy does: each part that the later configuration
    /// line specifies replaces that part of the earlier line.
    pub(super) fn merge(self, other: Self, findings: &mut Findings) -> Self {
        let (earlier, later) = match self.line < other.line {
            true => (self, other),
            false => (other, self),
        };
        if !earlier.headers.is_empty() && !later.headers.is_empty() {
            findings.warn(Remark::new(
                earlier.line,
                format!(
                    "these headers are not sent, because HAProxy replaces them with those in \
                     line {}",
                    later.line
                ),
                "put all headers in one http-check send rule",
            ));
        }
        Self {
            line: later.line,
            method: later.method.or(earlier.method),
            path: later.path.or(earlier.path),
            version: later.version.or(earlier.version),
            headers: match later.headers.is_empty() {
                true => earlier.headers,
                false => later.headers,
            },
            body: later.body.or(earlier.body),
        }
    }

    /// Converts the request to origin keys. The `host` key is omitted if HAProxy sends no Host
    /// header.
    pub(super) fn into_keys(self, findings: &mut Findings) -> KeyValues {
        let remark = |message: String, help: &str| Remark::new(self.line, message, help);
        let mut keys = KeyValues::default();
        let method = self.method.as_deref().unwrap_or("OPTIONS");
        if method.bytes().any(|byte| byte.is_ascii_lowercase()) {
            findings.block(remark(
                format!("HAProxy sends the method \"{method}\" without changing it to upper case"),
                "write the method in upper case",
            ));
        }
        keys.set("method", method);
        self.set_target(&mut keys, findings);
        // In `http-check send`, HAProxy sends the version as it is written, with any further lines.
        let mut lines = self.version.as_deref().unwrap_or("HTTP/1.0").lines();
        let version = lines.next().unwrap_or_default();
        let mut appended = Vec::new();
        for line in lines {
            match line.split_once(':') {
                Some((name, value)) => appended.push((name.to_owned(), value.trim().to_owned())),
                None => findings.block(remark(
                    format!("the line \"{line}\" after the HTTP version is not a header"),
                    "use http-check send with hdr and body",
                )),
            }
        }
        match version {
            "HTTP/1.0" => keys.set("version", "1.0"),
            // The connection, not this version, selects HTTP/2.
            "HTTP/1.1" | "HTTP/2" | "HTTP/2.0" => keys.set("version", "1.1"),
            _ => findings.block(remark(
                format!("the HTTP version \"{version}\" is not understood"),
                "use HTTP/1.0, HTTP/1.1 or HTTP/2",
            )),
        }
        let mut headers = Table::new();
        // HAProxy omits a header whose value is empty.
        let all = appended.iter().chain(&self.headers);
        for (name, value) in all.filter(|it| !it.1.is_empty()) {
            let dropped =
                |help| remark(format!("the header {name}: {value} is not converted"), help);
            match name.to_ascii_lowercase().as_str() {
                "host" => keys.set("host", value.as_str()),
                // HAProxy also derives these from the body.
                "content-length" | "transfer-encoding" => {}
                "connection" => match value.to_ascii_lowercase().as_str() {
                    "close" => {}
                    "keep-alive" => findings.warn(dropped(
                        "to keep connections open, set connection = \"reuse\"",
                    )),
                    _ => findings.block(dropped("check a path that needs no protocol upgrade")),
                },
                _ if headers.len() > HEADERS_SENT => {}
                _ => add_header(&mut headers, name.clone(), value.clone()),
            }
        }
        keys.set_table("headers", headers);
        keys.set_optional("body", self.body.filter(|body| !body.is_empty()));
        keys
    }

    fn set_target(&self, keys: &mut KeyValues, findings: &mut Findings) {
        let target = self.path.as_deref().filter(|it| !it.is_empty());
        let target = target.unwrap_or("/");
        let absolute = target.split_once("://");
        let Some((_, rest)) = absolute.filter(|_| !target.starts_with('/')) else {
            return keys.set("path", target);
        };
        let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let path = path.strip_prefix('/').unwrap_or(path);
        keys.set("path", format!("/{path}"));
        keys.set("host", host);
        let message =
            format!("the absolute URI {target} was converted to a path and a Host header");
        let remark = |help: &str| Remark::new(self.line, message, help);
        // HTTP/2 sends both forms alike.
        if matches!(self.version.as_deref(), Some("HTTP/2" | "HTTP/2.0")) {
            findings.warn(remark("no action is needed").with_severity(Severity::Note));
        } else {
            findings.block(remark(
                "uncomment the origins unless they are forward proxies",
            ));
        }
    }
}

/// Converts the `http-check expect` rules in `expects`, and adds the result to `keys`. Returns
/// whether the rules reject status 200 but accept 400, the usual response to a request without a
/// Host header.
pub(super) fn set_expectations(
    keys: &mut KeyValues,
    expects: &[Expect],
    passes_404: bool,
    findings: &mut Findings,
) -> bool {
    let mut passing = Vec::from_iter(if expects.is_empty() {
        200..400
    } else {
        100..1_000
    });
    let (mut headers, mut body) = (Table::new(), KeyValues::default());
    for expect in expects {
        let result = match expect.kind.as_str() {
            "status" | "rstatus" => retain_statuses(expect, &mut passing),
            _ if expect.is_negated => Err(expect.unsupported(NEGATED_HELP)),
            "hdr" | "fhdr" => add_expected_header(expect, &mut headers),
            _ => add_expected_body(expect, &mut body),
        };
        if let Err(remark) = result {
            findings.block(remark);
        }
    }
    let mut is_passing = [false; 1_000];
    for status in passing {
        is_passing[usize::from(status)] = true;
    }
    let passes = |status: u16| is_passing[usize::from(status)];
    let expected = statuses(|it| passes(it) || passes_404 && it == 404);
    keys.set("expect", expected);
    keys.set_optional("degraded_status", passes_404.then_some("404"));
    keys.extend(&body);
    keys.set_table("expect_headers", headers);
    passes(400) && !passes(200)
}

fn retain_statuses(expect: &Expect, passing: &mut Vec<u16>) -> Result<(), Remark> {
    let text = expect.text()?;
    if expect.kind == "rstatus" {
        let pattern = expect.compile(&from_pcre(text))?;
        passing.retain(|it| pattern.is_match(it.to_string().as_bytes()) != expect.is_negated);
        return Ok(());
    }
    let range = |part: &str| {
        let (low, high) = part.split_once('-').unwrap_or((part, part));
        Some(low.parse::<u16>().ok()?..=high.parse().ok()?)
    };
    let ranges: Option<Vec<_>> = text.split_terminator(',').map(range).collect();
    let ranges = ranges.ok_or_else(|| expect.unsupported("use a list such as 200,300-310"))?;
    passing.retain(|it| ranges.iter().any(|range| range.contains(it)) != expect.is_negated);
    Ok(())
}

fn add_expected_header(expect: &Expect, headers: &mut Table) -> Result<(), Remark> {
    let name = expect.text()?;
    if headers.len() > HEADERS_SENT || headers.keys().any(|it| it.eq_ignore_ascii_case(name)) {
        return Err(expect.unsupported("combine the rules, so that each header has one rule"));
    }
    let Some(Comparison { method, text }) = &expect.value else {
        headers.insert(name.to_owned(), true.into());
        return Ok(());
    };
    // `hdr` compares each comma-separated element, and `fhdr` compares the whole value.
    let (start, end) = match expect.kind.as_str() {
        "hdr" => ("(^|,)[ \\t]*", "[ \\t]*(,|$)"),
        _ => ("^", "$"),
    };
    let plain = escape_regex(text);
    let regex = match method.as_str() {
        "str" => format!("{start}{plain}{end}"),
        "beg" => format!("{start}{plain}"),
        "end" => format!("{plain}{end}"),
        "sub" => plain,
        "reg" => {
            let bare = text.strip_prefix('^').unwrap_or(text);
            let open = bare.strip_suffix('$').filter(|rest| !rest.ends_with('\\'));
            let first = if bare.len() < text.len() { start } else { "" };
            let last = if open.is_some() { end } else { "" };
            format!("{first}{}{last}", from_pcre(open.unwrap_or(bare)))
        }
        _ => return Err(expect.unsupported(&format!("replace the unknown method {method}"))),
    };
    expect.compile(&regex)?;
    headers.insert(name.to_owned(), Toml::String(format!("~{regex}")));
    Ok(())
}

/// Adds the body match of `expect` to `keys`. A check can expect at most one string and one regular
/// expression in the body.
fn add_expected_body(expect: &Expect, keys: &mut KeyValues) -> Result<(), Remark> {
    let text = expect.text()?;
    let regex = match expect.kind.as_str() {
        "string" if keys.get("expect_body").is_none() => {
            keys.set("expect_body", text);
            return Ok(());
        }
        "string" => escape_regex(text),
        "rstring" => from_pcre(text),
        _ => return Err(expect.unsupported("use string or rstring in an HTTP check")),
    };
    if keys.get("expect_body_regex").is_some() {
        let help = "combine the body rules into one expression in expect_body_regex";
        return Err(expect.unsupported(help));
    }
    expect.compile(&regex)?;
    keys.set("expect_body_regex", regex);
    Ok(())
}
