//! The `match` blocks of NGINX Plus.

use toml::{Table, Value as Toml};
use watchfire_probe_core::pattern::Pattern;

use super::report::Report;
use super::syntax::{Directive, parse_number};
use super::tracking::Scope;
use crate::keys::{KeyValues, escape_regex, hex, statuses, step, table};
use crate::pcre::from_pcre;

/// The converted response conditions of one NGINX Plus `match` block.
#[derive(Default)]
pub(super) struct Match {
    /// The origin keys that specify the expected HTTP response.
    pub(super) keys: KeyValues,
    /// The `send` step of a check in a `stream` block, if there is one.
    pub(super) send: Option<Toml>,
    pub(super) expect: Option<Toml>,
    /// The reason why the converted `match` block could give wrong verdicts, if there is one.
    pub(super) defect: Option<String>,
}

pub(super) fn read(block: &Directive, is_stream: bool, report: &mut Report) -> Match {
    let outer_defect = report.defect.take();
    report.arguments::<1>(block);
    let scope = Scope::new(block.children(), None);
    let mut tests = Match::default();
    if is_stream {
        tests.send = only(&scope, "send", report)
            .and_then(|send| report.value(send, |text| Some(step("send", &decode_hex(text)))));
        tests.expect = only(&scope, "expect", report).and_then(|it| read_expect(it, report));
    } else {
        read_status(&scope, &mut tests.keys, report);
        read_headers(&scope, &mut tests.keys, report);
        read_body(&scope, &mut tests.keys, report);
    }
    for directive in scope.unconsumed() {
        report.reject_unknown(directive);
    }
    tests.defect = std::mem::replace(&mut report.defect, outer_defect);
    tests
}

/// Returns the first directive called `name`, and rejects any further one.
fn only<'a>(scope: &Scope<'a>, name: &str, report: &mut Report) -> Option<&'a Directive> {
    let (first, others) = scope.own(name).split_first()?;
    for directive in others {
        let message = format!("only the first {name} directive of a match block is converted");
        let help = "combine the tests in the origin keys";
        report.reject(directive.line, message, help);
    }
    Some(first)
}

/// Converts the `status` directive of a `match` block to the `expect` key. A block without that
/// directive accepts every status.
fn read_status(scope: &Scope<'_>, keys: &mut KeyValues, report: &mut Report) {
    let (mut ranges, mut is_negated) = (Vec::new(), true);
    if let Some(directive) = only(scope, "status", report) {
        is_negated = directive.arg(0) == "!";
        for word in &directive.args[usize::from(is_negated)..] {
            let (low, high) = (word.text.split_once('-')).unwrap_or((&word.text, &word.text));
            match parse_number(low).zip(parse_number(high)) {
                Some((low, high)) => ranges.push(low..=high),
                None => report.reject_argument(directive, word),
            }
        }
    }
    let is_listed = |code: u16| ranges.iter().any(|range| range.contains(&code.into()));
    keys.set("expect", statuses(|code| is_listed(code) != is_negated));
}

/// Converts the `header` directives of a `match` block to the `expect_headers` key. Negated
/// conditions become `down_at_once_headers`.
fn read_headers(scope: &Scope<'_>, keys: &mut KeyValues, report: &mut Report) {
    let (mut required, mut forbidden) = (Table::new(), Table::new());
    for directive in scope.own("header") {
        let (name, operator) = (directive.arg(0), directive.arg(1));
        let present = Some(Toml::Boolean(true));
        let (name, must, must_not) = if name == "!" {
            report.arguments::<2>(directive);
            (operator, None, present)
        } else if directive.args.len() == 1 {
            (name, present, None)
        } else if !["=", "~", "~*"].contains(&operator.strip_prefix('!').unwrap_or(operator)) {
            match directive.args.get(1) {
                Some(word) => report.reject_argument(directive, word),
                None => report.reject_unknown(directive),
            }
            continue;
        } else {
            let Some([_, _, text]) = report.arguments(directive) else {
                continue;
            };
            let value = match operator.strip_prefix('!').unwrap_or(operator) {
                "=" if text.starts_with('~') => Some(format!("~^{}$", escape_regex(text))),
                "=" => Some(text.to_owned()),
                modifier => {
                    convert_regex(directive, modifier, text, report).map(|it| format!("~{it}"))
                }
            };
            match operator.starts_with('!') {
                true => (name, present, value.map(Toml::String)),
                false => (name, value.map(Toml::String), None),
            }
        };
        for (table, value) in [(&mut required, must), (&mut forbidden, must_not)] {
            let Some(value) = value else { continue };
            let known = table
                .entry(name.to_ascii_lowercase())
                .or_insert(value.clone());
            if *known != value {
                report.reject(
                    directive.line,
                    format!("only the first test of the header {name:?} is converted"),
                    "combine the tests in one regular expression in expect_headers",
                );
            }
        }
    }
    keys.set_table("expect_headers", required);
    keys.set_table("down_at_once_headers", forbidden);
}

fn read_body(scope: &Scope<'_>, keys: &mut KeyValues, report: &mut Report) {
    let Some(directive) = only(scope, "body", report) else {
        return;
    };
    match report.arguments(directive) {
        Some([modifier @ ("~" | "~*"), text]) => {
            let regex = convert_regex(directive, modifier, text, report);
            keys.set_optional("expect_body_regex", regex);
        }
        Some(["!~" | "!~*", _]) => report.reject(
            directive.line,
            "a negated body test is not converted",
            "set expect_body to text that only a healthy response contains",
        ),
        Some(_) => report.reject_argument(directive, &directive.args[0]),
        None => {}
    }
}

fn read_expect(directive: &Directive, report: &mut Report) -> Option<Toml> {
    if !matches!(directive.arg(0), "~" | "~*") || directive.args.len() == 1 {
        return report.value(directive, |text| Some(step("expect", &decode_hex(text))));
    }
    let [modifier, text] = report.arguments(directive)?;
    let regex = convert_regex(directive, modifier, text, report)?;
    Some(table("expect_regex", regex))
}

/// Replaces each `\xHH` in `text` with its byte.
fn decode_hex(text: &str) -> Vec<u8> {
    let mut rest = text.as_bytes();
    let mut bytes = Vec::new();
    while let Some((first, after)) = rest.split_first() {
        let digits = rest.strip_prefix(b"\\x").and_then(|it| it.get(..2));
        if let Some(byte) = digits.and_then(hex) {
            bytes.extend(byte);
            rest = &rest[4..];
        } else {
            bytes.push(*first);
            rest = after;
        }
    }
    bytes
}

/// Translates a PCRE pattern to the syntax of the regex crate, and rejects one that has no
/// translation.
fn convert_regex(
    directive: &Directive,
    modifier: &str,
    pcre: &str,
    report: &mut Report,
) -> Option<String> {
    let flags = if modifier == "~*" { "(?i)" } else { "" };
    let regex = format!("{flags}{}", from_pcre(pcre));
    if Pattern::new("expect_body_regex", &regex).is_ok() {
        return Some(regex);
    }
    report.reject(
        directive.line,
        format!("the regular expression {pcre:?} is not converted"),
        "add it in the syntax of Rust's regex crate, which has no look-around or backreferences",
    );
    None
}
