//! `watchfire why --at`: explains the state that an origin had on this server at an earlier time.

use watchfire_api::{HistorySpan, SpanKind, Why, WhyDetails};
use watchfire_daemon::explanation::{describe_timeout_advice, op_display_name, owner_or_none};

use super::{HistoryLimits, format_field, format_history, format_span};
use crate::cli::span_events::{describe_state, format_length};
use crate::cli::text::{format_expiry_suffix, format_reason_suffix, runbook_reference};
use crate::cli::time::format_timestamp;

/// Returns the lines that explain the verdict that the origin had at the Unix time `at_ms`.
pub(super) fn format_past_explanation(details: &WhyDetails, at_ms: u64) -> Vec<String> {
    let (why, last) = (&details.why, &details.why.deciding_check);
    let active = details.spans.iter().filter(|it| it.contains(at_ms));
    let find = |kind| active.clone().find(|it| it.kind == kind);
    let (down, local) = (find(SpanKind::Down), find(SpanKind::LocalDown));
    let mut lines = format_verdict(why, at_ms, down, local);
    lines.push(format_field("owner", owner_or_none(&last.owner)));
    lines.extend(describe_timeout_advice(last).map(|it| format_field(&it.label, &it.text)));
    let section = local.map_or(&last.reason, |it| &it.reason);
    lines.push(format_field("runbook", &runbook_reference(section)));
    if details.coverage.as_deref() == Some("partial") {
        lines.push(format_field(
            "no record",
            "local verdicts, avoidances and stops of the agent may be missing for that time",
        ));
    }
    for (kind, label) in [(SpanKind::Avoided, "AVOIDED"), (SpanKind::Braked, "BRAKED")] {
        if let Some(it) = find(kind) {
            lines.insert(1, format_field(label, &format_span(it)));
        }
    }
    if let Some(it) = &why.active_override {
        let by = format!(
            "{}, set by {} at {}{}{}",
            op_display_name(&it.op),
            it.author,
            format_timestamp(it.at_ms),
            format_expiry_suffix(it.until_ms),
            format_reason_suffix(&it.reason)
        );
        lines.insert(1, format_field("OVERRIDE", &by));
    }
    if let Some(it) = &why.frozen {
        let by = format!(
            "by {} at {}{}{}: probe results did not change the tables",
            it.author,
            format_timestamp(it.at_ms),
            format_expiry_suffix(it.until_ms),
            format_reason_suffix(&it.reason)
        );
        lines.insert(1, format_field("FROZEN", &by));
    }
    let mut check = last.clone();
    check.owner = details.present_owner.clone().unwrap_or_default();
    lines.extend(format_history(details, &check, HistoryLimits::PAGE));
    lines
}

/// Returns the lines about the verdict at `at_ms`, given the shared and the local Down of that time.
fn format_verdict(
    why: &Why,
    at_ms: u64,
    down: Option<&HistorySpan>,
    local: Option<&HistorySpan>,
) -> Vec<String> {
    let (last, at) = (&why.deciding_check, format_timestamp(at_ms));
    let (origin, verdict, reason) = (&why.origin, &last.verdict, &last.reason);
    let mut lines = match local {
        Some(it) => vec![
            format!("{origin} was {} at {at}: {}", describe_state(it), it.reason),
            format_field("since", &format_timestamp(it.began_ms)),
            format_field("in the POP", &format!("{verdict}: {reason}")),
        ],
        None if last.since_ms == 0 => vec![format!("{origin} has no recorded verdict at {at}")],
        None => vec![
            format!("{origin} was measured {verdict} at {at}: {reason}"),
            format_field("since", &format_timestamp(last.since_ms)),
        ],
    };
    if let Some(it) = local.or(down) {
        if let Some(ms) = it.ended_ms {
            let (time, length) = (format_timestamp(ms), format_length(it.began_ms, ms));
            lines.push(format_field("until", &format!("{time} ({length})")));
        }
        if let Some(ms) = it.first_failure_ms {
            lines.push(format_field("first failure", &format_timestamp(ms)));
        }
        let unknown = (it.reason == "bad_status").then_some("status unknown");
        if let Some(response) = it.detail.as_deref().or(unknown) {
            lines.push(format_field("response", response));
        }
    }
    lines
}
