//! The `expect` rules of `http-check` and `tcp-check`.

use watchfire_probe_core::pattern::Pattern;

use super::findings::{Findings, Words};
use super::format::Formats;
use crate::remark::Remark;

pub(super) const NEGATED_HELP: &str =
    "negated rules are not supported; match something that a healthy response contains";

/// A parsed `http-check expect` or `tcp-check expect` rule of HAProxy.
pub(super) struct Expect {
    pub(super) line: usize,
    /// Whether a match fails the check.
    pub(super) is_negated: bool,
    /// The match keyword, such as `status`, `string` or `hdr`.
    pub(super) kind: String,
    /// The pattern, or the name of the header.
    pub(super) pattern: Vec<u8>,
    /// The expected value of the header.
    pub(super) value: Option<Comparison>,
}

/// A comparison with a header's name or value.
pub(super) struct Comparison {
    /// HAProxy's match method: `str`, `beg`, `end`, `sub` or `reg`.
    pub(super) method: String,
    pub(super) text: String,
}

impl Expect {
    /// Parses the arguments of an `expect` rule from `words`.
    pub(super) fn read(
        words: &mut Words<'_>,
        formats: &Formats<'_>,
        findings: &mut Findings,
    ) -> Result<Self, Remark> {
        let (mut is_negated, mut found) = (false, None);
        let mut minimum = 0_usize;
        while let Some(word) = words.keyword() {
            let kind = word.trim_start_matches('!');
            is_negated ^= (word.len() - kind.len()) % 2 == 1;
            match kind {
                "" => {}
                "min-recv" => minimum = words.text(kind)?.parse().unwrap_or(0),
                "comment" | "tout-status" | "on-success" | "on-error" | "status-code" => {
                    words.skip(1)
                }
                "ok-status" | "error-status" => {
                    if words.text(kind)?.eq_ignore_ascii_case("L7OKC") {
                        findings.block(words.remark(
                            format!("{kind} L7OKC, which drains the server, is not converted"),
                            "use degraded_status or degraded_headers",
                        ));
                    }
                }
                _ if found.is_some() => words.reject(),
                "status" | "rstatus" | "string" | "rstring" | "binary" | "rbinary" => {
                    found = Some((kind, words.bytes(kind)?.to_vec(), None));
                }
                "string-lf" | "binary-lf" => {
                    let pattern = formats.read_constant(kind, words)?.into_bytes();
                    found = Some((kind.trim_end_matches("-lf"), pattern, None));
                }
                "hdr" | "fhdr" => {
                    let name = read_header_name(words, formats)?;
                    found = Some((kind, name, read_comparison("value", words, formats)?));
                }
                _ => words.reject(),
            }
        }
        let (kind, pattern, value) = found.ok_or_else(|| {
            let help = "add a match, such as: expect status 200";
            words.remark("the expect rule has no match", help)
        })?;
        // HAProxy fails a shorter response even if it matches.
        let shortest_match = match kind {
            "string" => pattern.len(),
            "binary" => pattern.len() / 2,
            "rstring" => 1,
            _ => usize::MAX,
        };
        if minimum > shortest_match {
            findings.block(words.remark(
                format!("min-recv {minimum} is not converted"),
                "uncomment the origins if a shorter response that matches is healthy too",
            ));
        }
        Ok(Self {
            line: words.line(),
            is_negated,
            kind: kind.to_owned(),
            pattern,
            value,
        })
    }

    pub(super) fn text(&self) -> Result<&str, Remark> {
        let text = std::str::from_utf8(&self.pattern);
        text.map_err(|_| self.unsupported("use a pattern that is valid UTF-8"))
    }

    /// Compiles `regex`, which was derived from this rule.
    pub(super) fn compile(&self, regex: &str) -> Result<Pattern, Remark> {
        Pattern::new("expect", regex).map_err(|error| self.unsupported(&error.hint))
    }

    /// Creates a remark which states that this rule is not converted, with `help` as the remedy.
    pub(super) fn unsupported(&self, help: &str) -> Remark {
        let not = if self.is_negated { "! " } else { "" };
        let pattern = String::from_utf8_lossy(&self.pattern);
        let message = format!("expect {not}{} {pattern} is not converted", self.kind);
        Remark::new(self.line, message, help)
    }
}

fn read_header_name(words: &mut Words<'_>, formats: &Formats<'_>) -> Result<Vec<u8>, Remark> {
    match read_comparison("name", words, formats)? {
        Some(Comparison { method, text }) if method == "str" => Ok(text.into_bytes()),
        _ => Err(words.remark(
            "the expect rule does not give an exact header name, so it is not converted",
            "use an exact name, as in: expect hdr name X-Ready value yes",
        )),
    }
}

/// Parses `PART [-m METHOD] TEXT` from `words`, where `PART` is the keyword `part` with an optional
/// `-lf` suffix. Returns `None` if the next word is not that keyword.
fn read_comparison(
    part: &str,
    words: &mut Words<'_>,
    formats: &Formats<'_>,
) -> Result<Option<Comparison>, Remark> {
    let is_format = words.accept(&format!("{part}-lf"));
    if !is_format && !words.accept(part) {
        return Ok(None);
    }
    let method = match words.accept("-m") {
        true => words.text("-m")?,
        false => "str".to_owned(),
    };
    let text = match is_format {
        true => formats.read_constant(part, words)?,
        false => words.text(part)?,
    };
    Ok(Some(Comparison { method, text }))
}
