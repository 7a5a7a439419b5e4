//! `watchfire why`: explains the verdict of an origin. `watchfire top` shows the same text.

mod past;

use clap::Args;
use watchfire_api::{
    AddressStatus, AdminCall, CheckWhy, HistorySpan, NameStatus, Record, SpanKind, Why, WhyDetails,
    WhyQuery,
};
use watchfire_host::per_address::ENTRIES;

use super::client::ClientOptions;
use super::history::{format_timestamp, format_transition};
use super::output::{Failure, print_json};
use super::probe_history;
use super::span_events::{describe_span, format_length};
use super::text::{
    count_with_noun, format_age, format_columns, format_expiry_suffix, format_reason_suffix,
    runbook_reference,
};
use super::time::parse_time_ms;
use crate::clock;
use crate::overview::{
    NO_ORIGIN_REACHABLE, UNMEASURED_LOCALLY, describe_dispute, describe_local_view, select_section,
};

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
    let is_covered = details.coverage.as_deref() != Some("none");
    let has_span = |at_ms| details.spans.iter().any(|it| it.contains(at_ms));
    let has_record = (options.at)
        .is_none_or(|at_ms| is_covered && (why.decides.since_ms > 0 || has_span(at_ms)));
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
    let mut lines = format_explanation(&details.why, &details.spans, limits);
    for dispute in &details.disputes {
        let (text, remedy) = describe_dispute(dispute);
        lines.extend([format!("DISPUTED: {text}"), format!("  help: {remedy}")]);
    }
    lines
}

fn format_explanation(why: &Why, spans: &[HistorySpan], limits: HistoryLimits) -> Vec<String> {
    let mut lines = format_headlines(why);
    let decides = &why.decides;
    let since = match decides.since_ms {
        0 => "no verdict yet".to_owned(),
        since_ms => format!("{} ago", format_age(since_ms)),
    };
    lines.push(format_field("since", &since));
    lines.push(format_field("owner", owner_or_none(&decides.owner)));
    match why.told_by.as_deref() {
        None => {}
        Some("added") => lines.push(format_field(
            "source",
            "added to this agent at run time (see `watchfire origin added`)",
        )),
        Some(url) => lines.push(format_field("source", url)),
    }
    if let Some(combine) = &why.combine {
        lines.extend(format_check_list(why, combine));
    }
    lines.push(format_field(
        "check",
        &format!("{} (ID {})", decides.definition, decides.check),
    ));
    if let Some(it) = &decides.resolved {
        lines.extend(format_dns_status(it));
    }
    let probed = match (decides.probed_here, decides.owner.as_str()) {
        (true, _) => "this agent",
        (false, "") => "no agent",
        (false, _) => "another agent",
    };
    lines.push(format_field("probed by", probed));
    if let Some(ends_ms) = decides.certificate_ends_ms {
        lines.push(format_field(
            "certificate",
            &format_certificate_expiry(ends_ms),
        ));
    }
    lines.push(format_field("owner ranking", &decides.ranks.join(", ")));
    if !decides.shared_with.is_empty() {
        lines.push(format_field("shared with", &decides.shared_with.join(", ")));
    }
    lines.extend(format_failure_reports(decides));
    lines.extend(format_timeout_advice(decides));
    lines.push(format_runbook_field(select_runbook_section(why)));
    lines.extend(probe_history::format_probe_history(decides, limits.probes));
    lines.extend(format_transitions(&why.history, spans, limits.transitions));
    lines.extend(format_spans(spans, limits.transitions));
    lines
}

/// Returns the first lines of an explanation: the origin's verdict, and any override, freeze or
/// brake that keeps the tables from showing the measured verdict.
fn format_headlines(why: &Why) -> Vec<String> {
    let mut lines = Vec::new();
    let decides = &why.decides;
    match &why.operator {
        Some(it) => {
            lines.push(format!(
                "{} is {}: override set by {} {} ago{}{}",
                why.origin,
                op_display_name(&it.op),
                it.who,
                format_age(it.at_ms),
                format_expiry_suffix(it.until_ms),
                format_reason_suffix(&it.why)
            ));
            if it.name != why.origin {
                let scope = format!("applies to all addresses of {}", it.name);
                lines.push(format_field("override", &scope));
            }
            lines.push(format_field(
                "measured",
                &format!("{}: {}", decides.verdict, decides.because),
            ));
        }
        None if !why.local.down.is_empty() => lines.push(format!(
            "{} is {} in the POP, but a check of it is down on this server",
            why.origin, decides.verdict
        )),
        None => lines.push(format!(
            "{} is {}: {}",
            why.origin, decides.verdict, decides.because
        )),
    }
    let local = describe_local_view(&why.local, usize::MAX).into_iter();
    lines.extend(local.map(|it| format_field(&it.label, &it.text)));
    lines.extend(describe_avoidance(&why.local));
    if let Some(it) = &why.frozen {
        let by = format!(
            "by {} {} ago{}{}: probe results do not change the tables",
            it.who,
            format_age(it.at_ms),
            format_expiry_suffix(it.until_ms),
            format_reason_suffix(&it.why)
        );
        lines.push(format_field("FROZEN", &by));
    }
    if decides.held {
        let held = "the owner is withholding new Down verdicts, because the POP's own uplink may \
                    have failed";
        lines.push(format_field("BRAKED", held));
    }
    lines
}

/// Returns one line for each of the origin's checks, and marks the check that determines the
/// verdict with `*`.
fn format_check_list(why: &Why, combine: &str) -> Vec<String> {
    let mut lines = vec![format_field(
        "checks",
        &format!("{combine} of these must pass (* determines the verdict):"),
    )];
    let rows = why.checks.iter().map(|it| {
        let decides = it.check == why.decides.check;
        vec![
            if decides { "   *" } else { "    " }.to_owned(),
            it.called.clone().unwrap_or_default(),
            it.verdict.clone(),
            match it.since_ms {
                0 => String::new(),
                since_ms => format!("for {}", format_age(since_ms)),
            },
            owner_or_none(&it.owner).to_owned(),
            it.because.clone(),
        ]
    });
    let table = format_columns(&rows.collect::<Vec<_>>());
    lines.extend(table.lines().map(str::to_owned));
    lines
}

fn format_field(what: &str, value: &str) -> String {
    format!("  {what:<13} {value}")
}

/// Returns the lines about recent failure reports and the probes that they triggered.
fn format_failure_reports(why: &CheckWhy) -> impl Iterator<Item = String> {
    let reported = why.reported.as_ref().map(|it| {
        let text = format!(
            "{} ago by this server's proxy, to {} ({} in the last {})",
            format_age(it.last_ms),
            it.prober,
            count_with_noun(it.count, "report"),
            format_age(it.first_ms)
        );
        format_field("reported", &text)
    });
    let triggered = why.triggered.as_ref().map(|it| {
        let outcome = match it.outcome.as_deref() {
            Some("pass") => "passed",
            Some(_) => "failed",
            None => "has no result",
        };
        let (at, by) = (format_age(it.at_ms), &it.reported_by);
        let text = format!("{at} ago by a report from {by}; the probe {outcome}");
        format_field("triggered", &text)
    });
    reported.into_iter().chain(triggered)
}

/// Returns the lines that explain why probes time out, if they do.
fn format_timeout_advice(why: &CheckWhy) -> impl Iterator<Item = String> {
    let lines = (why.timeout_advice.iter()).flat_map(|advice| advice.explanation.lines());
    let labels = std::iter::once("timeouts").chain(std::iter::repeat(""));
    labels
        .zip(lines)
        .map(|(label, line)| format_field(label, line))
}

/// Returns the section of the runbook for the state that decides the origin's entry on this server.
fn select_runbook_section(why: &Why) -> &str {
    let down = why.local.down.first();
    let states = [
        (why.operator.is_some(), "operator"),
        (down.is_some(), down.map_or("", select_section)),
        (why.local.cut_off, "WatchfireServerCutOff"),
        (!why.local.unreachable.is_empty(), NO_ORIGIN_REACHABLE),
        (!why.local.unmeasured.is_empty(), UNMEASURED_LOCALLY),
        (why.decides.held, "WatchfireBraked"),
    ];
    let state = states.into_iter().find(|it| it.0);
    state.map_or(&why.decides.reason, |it| it.1)
}

fn format_runbook_field(reason: &str) -> String {
    format_field("runbook", &runbook_reference(reason))
}

/// Returns the lines that describe a check's host name: its resolved addresses, how long they have
/// been unchanged, and any DNS errors.
fn format_dns_status(it: &NameStatus) -> Vec<String> {
    let address = it.address.as_deref().unwrap_or("none");
    let mut lines = vec![format_field(
        "address",
        &format!("{address} (host name {})", it.name),
    )];
    if !it.probed.is_empty() {
        let last = |at: &AddressStatus| match &at.reason {
            Some(reason) => format!("{} ({reason})", at.address),
            None => at.address.clone(),
        };
        let all: Vec<_> = it.probed.iter().map(last).collect();
        let counts = format!("{} of {} must pass", it.counts, all.join(", "));
        lines = vec![
            format_field("host name", &it.name),
            format_field("addresses", &counts),
        ];
    }
    if !it.addresses.is_empty() {
        let more = match it.left_out {
            0 => String::new(),
            more => format!(", and {more} more"),
        };
        let all = it.addresses.join(", ");
        let resolved = format!("{all}{more} (unchanged for {})", format_age(it.since_ms));
        lines.push(format_field("resolved to", &resolved));
    }
    if it.counts == "each" {
        let count = it.addresses.len() + it.backups.len() + it.left_out;
        let limit = match count > ENTRIES {
            true => format!("; only {ENTRIES} of the {count} addresses can have an entry"),
            false => String::new(),
        };
        let entries = format!("each permitted address has the entry ORIGIN/ADDRESS:PORT{limit}");
        lines.push(format_field("table entries", &entries));
    }
    if let Some(source) = &it.source {
        lines.push(format_field("resolved via", source));
    }
    if !it.backups.is_empty() {
        lines.push(format_field("backups", &it.backups.join(", ")));
    }
    if let Some(target) = &it.unresolved_target {
        lines.push(format_field("unresolved", target));
    }
    if let Some(since_ms) = it.missing_since_ms {
        let message = format!("DNS has returned no address for {}", format_age(since_ms));
        lines.push(format_field("not found", &message));
    }
    if let Some(why) = &it.failing {
        let message =
            format!("the last lookup failed, so any previous addresses remain in use: {why}");
        lines.push(format_field("resolver", &message));
    }
    lines
}

/// Formats the certificate expiry time `ends_ms`, with the number of days until or since then.
pub(super) fn format_certificate_expiry(ends_ms: u64) -> String {
    let days = (i128::from(ends_ms) - i128::from(crate::clock::wall_ms())) / 86_400_000;
    let (at, days) = (
        format_timestamp(ends_ms),
        count_with_noun(days.abs(), "day"),
    );
    match ends_ms < clock::wall_ms() {
        true => format!("expired {at} ({days} ago)"),
        false => format!("expires {at} (in {days})"),
    }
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

fn owner_or_none(owner: &str) -> &str {
    match owner {
        "" => "none",
        owner => owner,
    }
}

pub(super) fn op_display_name(op: &str) -> &str {
    match op {
        "drain" => "draining",
        op => op,
    }
}

/// The number of an origin's last avoidances that the text lists. `--json` lists all known ones.
const AVOIDANCES_SHOWN: usize = 5;

/// Returns the lines about the origin's early avoidance, and about its last avoidances.
fn describe_avoidance(local: &watchfire_api::LocalStatus) -> Vec<String> {
    let scope = |is_local| {
        if is_local {
            "on this server"
        } else {
            "in the whole POP"
        }
    };
    let mut lines = Vec::new();
    if let Some(avoided) = local.avoided.first() {
        let current = local
            .recent_avoidances
            .last()
            .filter(|last| last.ended_ms.is_none());
        let cause = current.map_or("probes have failed or are overdue", |current| {
            &current.cause
        });
        lines.push(format_field(
            "AVOIDED",
            &format!("{}, because {cause}", scope(avoided.local)),
        ));
    }
    match (local.has_avoidance, &local.avoidance_obstacle) {
        (Some(true), _) => lines.push(format_field("avoidance", "on")),
        (_, Some(cause)) => lines.push(format_field("avoidance", &format!("off, because {cause}"))),
        _ => {}
    }
    let ended = local
        .recent_avoidances
        .iter()
        .rev()
        .filter_map(|past| Some((past, past.ended_ms?)));
    lines.extend(ended.take(AVOIDANCES_SHOWN).map(|(past, ended_ms)| {
        let seconds = ended_ms.saturating_sub(past.began_ms) as f64 / 1_000.0;
        let age = format_age(past.began_ms);
        format_field(
            "avoided",
            &format!(
                "{age} ago for {seconds:.1} s {}: {}",
                scope(past.local),
                past.cause
            ),
        )
    }));
    lines
}
