//! `watchfire why`: explains the verdict of an origin. `watchfire top` shows the same text.

use clap::Args;
use watchfire_api::{AdminCall, Fact, Record, Why, WhyDetails, WhyQuery};

use super::client::ClientOptions;
use super::history::{format_timestamp, format_transition, parse_time_ms};
use super::output::{Failure, print_json};
use super::probe_history;
use super::text::{format_expiry_suffix, format_reason_suffix, runbook_reference};
use crate::clock;
use crate::explanation::{
    describe_timeout_advice, explain_verdict, op_display_name, owner_or_none,
};
use crate::overview::describe_dispute;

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
    /// Show the verdict at an earlier TIME, which is a UTC time of day (03:12), a timestamp
    /// (2026-01-31T03:12:00Z) or a duration before now (2h)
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
        let what = format!("the time {} is in the future", format_timestamp(at_ms));
        return Err(Failure::Error(format!(
            "{what}\n  help: omit --at to see the current verdict"
        )));
    }
    let call = AdminCall::Why(WhyQuery {
        origin: options.origin.clone(),
        at_ms: options.at,
    });
    let answer = options.client.send_request(&call)?;
    let details: WhyDetails = serde_json::from_value(answer.clone())?;
    let why = &details.why;
    let has_record = options.at.is_none() || !why.history.is_empty();
    if options.client.format.json {
        print_json(&answer)?;
    } else {
        let lines = match options.at {
            Some(at_ms) if has_record => format_past_explanation(why, at_ms),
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
        &why.decides,
        limits.probes,
    ));
    lines.extend(format_transitions(&why.history, limits.transitions));
    for dispute in &details.disputes {
        let (text, remedy) = describe_dispute(dispute);
        lines.extend([format!("DISPUTED: {text}"), format!("  help: {remedy}")]);
    }
    lines
}

/// Returns the lines that explain the verdict that the origin had at the Unix time `at_ms`.
fn format_past_explanation(why: &Why, at_ms: u64) -> Vec<String> {
    let last = &why.decides;
    let at = format_timestamp(at_ms);
    let mut lines = vec![
        format!(
            "{} was measured {} at {at}: {}",
            why.origin, last.verdict, last.reason
        ),
        format_field("since", &format_timestamp(last.since_ms)),
        format_field("owner", owner_or_none(&last.owner)),
    ];
    lines.extend(describe_timeout_advice(last).map(|fact| format_fact(&fact)));
    lines.push(format_field("runbook", &runbook_reference(&last.reason)));
    if let Some(it) = &why.operator {
        let by = format!(
            "{}, set by {} at {}{}{}",
            op_display_name(&it.op),
            it.who,
            format_timestamp(it.at_ms),
            format_expiry_suffix(it.until_ms),
            format_reason_suffix(&it.why)
        );
        lines.insert(1, format_field("OVERRIDE", &by));
    }
    if let Some(it) = &why.frozen {
        let by = format!(
            "by {} at {}{}{}: probe results did not change the tables",
            it.who,
            format_timestamp(it.at_ms),
            format_expiry_suffix(it.until_ms),
            format_reason_suffix(&it.why)
        );
        lines.insert(1, format_field("FROZEN", &by));
    }
    lines.extend(probe_history::format_probe_history(
        &why.decides,
        HistoryLimits::PAGE.probes,
    ));
    lines.extend(format_transitions(
        &why.history,
        HistoryLimits::PAGE.transitions,
    ));
    lines
}

fn format_fact(fact: &Fact) -> String {
    format_field(&fact.label, &fact.text)
}

fn format_field(what: &str, value: &str) -> String {
    format!("  {what:<13} {value}")
}

/// Returns the lines that list the last `max_count` transitions in `history`, newest first.
fn format_transitions(history: &[Record], max_count: usize) -> Vec<String> {
    let mut lines = Vec::new();
    if !history.is_empty() {
        lines.push(String::new());
        lines.push("recent transitions, newest first:".to_owned());
    }
    let newest = history.iter().rev().take(max_count);
    lines.extend(newest.map(|record| format!("  {}", format_transition(record, false))));
    lines
}
