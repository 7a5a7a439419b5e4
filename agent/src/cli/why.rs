//! `watchfire why`: explains the verdict of an origin. `watchfire top` shows the same text.

mod past;

use clap::Args;
use serde_json::value::RawValue;
use watchfire_api::{
    AdminCall, CheckWhy, Fact, HistorySpan, Record, SpanKind, WhyDetails, WhyQuery,
};
use watchfire_daemon::clock;
use watchfire_daemon::explanation::{
    describe_timeout_advice, explain_verdict, op_display_name, owner_or_none,
};
use watchfire_daemon::overview::describe_dispute;

use super::client::ClientOptions;
use super::history::format_transition;
use super::output::{Failure, print_json};
use super::probe_history;
use super::span_events::{describe_span, format_length};
use super::text::runbook_reference;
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
        let message = format!("the time {} is in the future", format_timestamp(at_ms));
        return Err(Failure::Error(format!(
            "{message}\n  help: omit --at to see the current verdict"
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
        let lines = match options.at {
            Some(at_ms) if has_record => past::format_past_explanation(&details, at_ms),
            Some(at_ms) if !is_covered => vec![format!(
                "this agent has no record of {} at {}, because it was not running or its history does not reach back that far\n  help: run the command on another server, or list the gaps with `watchfire events --kind not_running`",
                why.origin,
                format_timestamp(at_ms)
            )],
            Some(at_ms) if !why.history.is_empty() => vec![format!(
                "this agent has no record of a verdict for {} at {}",
                why.origin,
                format_timestamp(at_ms)
            )],
            Some(at_ms) => vec![format!(
                "this agent has no recorded verdict for {} at or before {}",
                why.origin,
                format_timestamp(at_ms)
            )],
            None => format_details(&details, HistoryLimits::PAGE),
        };
        for line in lines {
            outln!("{line}");
        }
    }
    if has_record {
        Ok(())
    } else {
        Err(Failure::Negative)
    }
}

/// Returns the lines that explain an origin's current verdict, with as much history as `limits`
/// allows.
pub(super) fn format_details(details: &WhyDetails, limits: HistoryLimits) -> Vec<String> {
    let why = &details.why;
    let explanation = explain_verdict(why);
    let mut lines = vec![explanation.headline];
    for fact in &explanation.facts {
        lines.extend(format_fact(fact).split('\n').map(str::to_owned));
    }
    lines.extend(probe_history::format_probe_history(
        &why.deciding_check,
        limits.probes,
    ));
    lines.extend(format_transitions(
        &why.history,
        &details.spans,
        limits.transitions,
    ));
    lines.extend(format_spans(&details.spans, limits.transitions));
    for dispute in &details.disputes {
        let (text, remedy) = describe_dispute(dispute);
        lines.extend([format!("DISPUTED: {text}"), format!("  help: {remedy}")]);
    }
    lines
}

fn format_timeout_advice(why: &CheckWhy) -> impl Iterator<Item = String> {
    describe_timeout_advice(why).map(|fact| format_fact(&fact))
}

fn format_runbook_field(section: &str) -> String {
    format_field("runbook", &runbook_reference(section))
}

fn format_fact(fact: &Fact) -> String {
    format_field(&fact.label, &fact.text)
}

fn format_field(message: &str, value: &str) -> String {
    format!("  {message:<13} {value}")
}

/// Returns the lines that list the last `max_count` transitions in `history`, newest first.
fn format_transitions(history: &[Record], spans: &[HistorySpan], max_count: usize) -> Vec<String> {
    let mut lines = Vec::new();
    if !history.is_empty() {
        lines.push(String::new());
        lines.push("recent transitions, newest first:".to_owned());
    }
    let newest = history.iter().rev().take(max_count);
    lines.extend(newest.map(|record| {
        let mut downs = spans
            .iter()
            .filter(|it| it.kind == SpanKind::Down && record.to == "down");
        let detail = downs
            .find(|it| it.began_ms == record.since_ms)
            .and_then(|it| it.detail.as_deref());
        format!("  {}", format_transition(record, detail, false))
    }));
    lines
}

/// Returns the lines that list the last `max_count` spans other than shared verdicts, newest first.
fn format_spans(spans: &[HistorySpan], max_count: usize) -> Vec<String> {
    let newest = spans
        .iter()
        .rev()
        .filter(|it| it.kind != SpanKind::Down)
        .take(max_count);
    let mut lines = Vec::from_iter(newest.map(|it| format!("  {}", format_span(it))));
    if !lines.is_empty() {
        lines.splice(
            ..0,
            [
                String::new(),
                "other routing changes on this server, newest first:".to_owned(),
            ],
        );
    }
    lines
}

fn format_span(span: &HistorySpan) -> String {
    let length = span
        .ended_ms
        .map(|ms| format!("  for {}", format_length(span.began_ms, ms)));
    format!(
        "{}  {}{}",
        format_timestamp(span.began_ms),
        describe_span(span),
        length.unwrap_or_default()
    )
}
