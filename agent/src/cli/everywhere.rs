//! `watchfire check NAME --everywhere`: probes an origin once from every member of the POP.

use watchfire_api::{AdminCall, MemberProbeResult, OriginQuery, call_agent};

use super::client::AgentAddress;
use super::output::{Failure, Format, negative_unless, print_json};
use super::text::format_columns;

/// Requests a probe of the origin `name` from every member through `agent`, and prints the results.
pub(super) fn check_from_all_members(
    name: &str,
    agent: &AgentAddress,
    format: Format,
) -> Result<(), Failure> {
    let origin = name.to_owned();
    let call = AdminCall::Query(OriginQuery { origin });
    let answer: serde_json::Value = call_agent(&agent.resolve_socket_path()?, &call)?;
    let seen: Vec<MemberProbeResult> = serde_json::from_value(answer.clone())?;
    if format.json {
        print_json(&answer)?;
    } else {
        let rows: Vec<Vec<String>> = seen.iter().map(format_result_row).collect();
        outln!("{}", format_columns(&rows).trim_end());
    }
    negative_unless(seen.iter().all(|it| it.outcome.as_deref() == Some("pass")))
}

fn format_result_row(seen: &MemberProbeResult) -> Vec<String> {
    let outcome = match seen.outcome.as_deref() {
        Some("pass") if seen.degraded => "degraded",
        Some("not_measured") => "not measured",
        Some(outcome) => outcome,
        None => "no reply",
    };
    let total = seen.total_us.map_or_else(String::new, |us| {
        format!("{:.3} ms", f64::from(us) / 1_000.0)
    });
    let mut because = seen.explanation.clone();
    because.extend(seen.status.map(|status| format!(" (status {status})")));
    if seen.is_owner {
        because.push_str("; this member is the owner");
    }
    let who = [Some(seen.member.clone()), seen.check.clone()];
    let message = [outcome.to_owned(), total, because];
    who.into_iter().flatten().chain(message).collect()
}
