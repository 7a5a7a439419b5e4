//! `watchfire why`: explains the verdict of an origin. `watchfire top` shows the same text.

mod past;

use clap::Args;
use serde_json::value::RawValue;
use watchfire_api::{AdminCall, CheckWhy, HistorySpan, Record, SpanKind, WhyDetails, WhyQuery};
use watchfire_daemon::clock;
use watchfire_daemon::explanation::explain_verdict;
use watchfire_daemon::overview::describe_dispute;

use super::client::ClientOptions;
use super::history::format_transition;
use super::output::{Failure, negative_unless, print_json};
use super::probe_history::format_probe_history;
use super::span_events::{describe_span, format_length};
use super::time::{format_timestamp, parse_time_ms};

#[derive(Args)]
#[command(after_help = "Examples:\n  \
                        watchfire why shop-1\n  \
                        watchfire why shop-1 --at 03:12\n\n\
                        Exit status:\n  \
                        0  the verdict was explained\n  \
                        1  the agent has no record of the origin at the time given with --at\n  \
                        2  the request was rejected, or the agent is unreachable")]
pub(super) struct WhyOptions {
    /// Name of the origin; a part of a name or of an address lists the origins that contain it
    origin: String,
    /// Show the state at an earlier TIME, which is a date (2026-01-31), a time of day (3:12), both, or
    /// a duration before now (2h); a time is UTC unless an offset follows it (3:12+01:00)
    #[arg(long, value_name = "TIME", value_parser = parse_time_ms)]
    at: Option<u64>,
    #[command(flatten)]
    client: ClientOptions,
}

/// The maximum numbers of recent transitions and probes that an explanation lists.
#[derive(Clone, Copy, Debug)]
pub(super) struct HistoryLimits {
    pub(super) transitions: usize,
    pub(super) probes: usize,
}

impl HistoryLimits {
    /// The limits for text output, which fit on one page. `--json` prints the full history.
    const PAGE: Self = Self {
        transitions: 10,
        probes: 5,
    };

    /// The limits that include the entire recorded history.
    pub(super) const ALL: Self = Self {
        transitions: usize::MAX,
        probes: usize::MAX,
    };
}

pub(super) fn run_why_command(options: &WhyOptions) -> Result<(), Failure> {
    if let Some(at_ms) = options.at.filter(|at_ms| *at_ms > clock::wall_ms()) {
        return Err(Failure::Error(format!(
            "the time {} is in the future\n  help: omit --at to see the current verdict",
            format_timestamp(at_ms)
        )));
    }
    let call = AdminCall::Why(WhyQuery {
        origin: options.origin.clone(),
        at_ms: options.at,
    });
    let answer: Box<RawValue> = options.client.fetch(&call)?;
    let details: WhyDetails = serde_json::from_str(answer.get())?;
    let why = &details.why;
    let is_covered = details.coverage.as_deref() != Some("none");
    let has_span = |at_ms| details.spans.iter().any(|it| it.contains(at_ms));
    let has_record = (options.at)
        .is_none_or(|at_ms| is_covered && (why.deciding_check.since_ms > 0 || has_span(at_ms)));
    if options.client.format.json {
        print_json(&answer)?;
    } else {
        let origin = &why.origin;
        let at = options.at.map(format_timestamp).unwrap_or_default();
        let lines = match options.at {
            Some(at_ms) if has_record => past::format_past_explanation(&details, at_ms),
            Some(_) if !is_covered => vec![format!(
                "this agent has no record of {origin} at {at}, because it was not running or its history does not reach back that far\n  help: run the command on another server, or list the gaps with `watchfire events --kind not_running`"
            )],
            Some(_) if !why.history.is_empty() => vec![format!(
                "this agent has no record of a verdict for {origin} at {at}"
            )],
            Some(_) => vec![format!(
                "this agent has no recorded verdict for {origin} at or before {at}"
            )],
            None => format_details(&details, HistoryLimits::PAGE),
        };
        outln!("{}", lines.join("\n"));
    }
    negative_unless(has_record)
}

/// Returns the lines that explain an origin's current verdict, with as much history as `limits`
/// allows.
pub(super) fn format_details(details: &WhyDetails, limits: HistoryLimits) -> Vec<String> {
    let why = &details.why;
    let explanation = explain_verdict(why);
    let mut lines = vec![explanation.headline];
    for fact in &explanation.facts {
        let field = format_field(&fact.label, &fact.text);
        lines.extend(field.split('\n').map(str::to_owned));
    }
    lines.extend(format_history(details, &why.deciding_check, limits));
    for dispute in &details.disputes {
        let (text, remedy) = describe_dispute(dispute);
        lines.extend([format!("DISPUTED: {text}"), format!("  help: {remedy}")]);
    }
    lines
}

/// Returns the lines about the recent probes of `check`, and about the origin's transitions and spans.
fn format_history(details: &WhyDetails, check: &CheckWhy, limits: HistoryLimits) -> Vec<String> {
    let (history, spans) = (&details.why.history, &details.spans);
    let mut lines = format_probe_history(check, limits.probes);
    lines.extend(format_transitions(history, spans, limits.transitions));
    lines.extend(format_spans(spans, limits.transitions));
    lines
}

fn format_field(message: &str, value: &str) -> String {
    format!("  {message:<13} {value}")
}

/// Returns the lines that list the last `max_count` transitions in `history`, newest first.
fn format_transitions(history: &[Record], spans: &[HistorySpan], max_count: usize) -> Vec<String> {
    let format = |record: &Record| {
        let mut downs = spans.iter().filter(|it| it.kind == SpanKind::Down);
        let down = downs.find(|it| record.to == "down" && it.began_ms == record.since_ms);
        format_transition(record, down.and_then(|it| it.detail.as_deref()), false)
    };
    let newest = history.iter().rev().take(max_count).map(format);
    format_section("recent transitions, newest first:", newest)
}

/// Returns the lines that list the last `max_count` spans other than shared verdicts, newest first.
fn format_spans(spans: &[HistorySpan], max_count: usize) -> Vec<String> {
    let others = spans.iter().filter(|it| it.kind != SpanKind::Down);
    let newest = others.rev().take(max_count).map(format_span);
    format_section(
        "other routing changes on this server, newest first:",
        newest,
    )
}

/// Returns an empty line, `heading` and the indented `items`, or nothing if there are no items.
fn format_section(heading: &str, items: impl Iterator<Item = String>) -> Vec<String> {
    let mut lines = Vec::from_iter(items.map(|item| format!("  {item}")));
    if !lines.is_empty() {
        lines.splice(..0, [String::new(), heading.to_owned()]);
    }
    lines
}

fn format_span(span: &HistorySpan) -> String {
    let mut text = format!(
        "{}  {}",
        format_timestamp(span.began_ms),
        describe_span(span)
    );
    let length = span.ended_ms.map(|ms| format_length(span.began_ms, ms));
    text.extend(length.map(|length| format!("  for {length}")));
    text
}
