//! `watchfire why --at`: explains the state that an origin had on this server at an earlier time.

use watchfire_api::{HistorySpan, SpanKind, Why, WhyDetails};

use super::{
    HistoryLimits, format_field, format_runbook_field, format_span, format_spans,
    format_timeout_advice, format_transitions, op_display_name, owner_or_none,
};
use crate::cli::probe_history;
use crate::cli::span_events::{describe_state, format_length};
use crate::cli::text::{format_expiry_suffix, format_reason_suffix};
use crate::cli::time::format_timestamp;

/// Returns the lines that explain the verdict that the origin had at the Unix time `at_ms`.
pub(super) fn format_past_explanation(details: &WhyDetails, at_ms: u64) -> Vec<String> {
    let (why, last) = (&details.why, &details.why.deciding_check);
    let find = |kind| {
        details
            .spans
            .iter()
            .find(|it| it.kind == kind && it.contains(at_ms))
    };
    let (down, local) = (find(SpanKind::Down), find(SpanKind::LocalDown));
    let mut lines = format_verdict(why, at_ms, down, local);
    lines.push(format_field("owner", owner_or_none(&last.owner)));
    lines.extend(format_timeout_advice(last));
    lines.push(format_runbook_field(
        local.map_or(&last.reason, |it| &it.reason),
    ));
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
    lines.extend(probe_history::format_probe_history(
        &check,
        HistoryLimits::PAGE.probes,
    ));
    lines.extend(format_transitions(
        &why.history,
        &details.spans,
        HistoryLimits::PAGE.transitions,
    ));
    lines.extend(format_spans(
        &details.spans,
        HistoryLimits::PAGE.transitions,
    ));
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
    let mut lines = match local {
        Some(it) => vec![
            format!(
                "{} was {} at {at}: {}",
                why.origin,
                describe_state(it),
                it.reason
            ),
            format_field("since", &format_timestamp(it.began_ms)),
            format_field("in the POP", &format!("{}: {}", last.verdict, last.reason)),
        ],
        None if last.since_ms == 0 => {
            vec![format!("{} has no recorded verdict at {at}", why.origin)]
        }
        None => vec![
            format!(
                "{} was measured {} at {at}: {}",
                why.origin, last.verdict, last.reason
            ),
            format_field("since", &format_timestamp(last.since_ms)),
        ],
    };
    if let Some(it) = local.or(down) {
        lines.extend(it.ended_ms.map(|ms| {
            format_field(
                "until",
                &format!(
                    "{} ({})",
                    format_timestamp(ms),
                    format_length(it.began_ms, ms)
                ),
            )
        }));
        lines.extend(
            it.first_failure_ms
                .map(|ms| format_field("first failure", &format_timestamp(ms))),
        );
        let unknown = (it.reason == "bad_status").then_some("status unknown");
        lines.extend(
            it.detail
                .as_deref()
                .or(unknown)
                .map(|it| format_field("response", it)),
        );
    }
    lines
}
