//! `watchfire check NAME --everywhere`: probes an origin once from every member of the POP.

use std::path::Path;

use watchfire_api::{AdminCall, MemberProbeResult, OriginQuery, call_agent};
use watchfire_config::AgentConfig;

use super::client::default_socket;
use super::output::{Failure, Format, print_json};
use super::text::format_columns;

/// Requests a probe of the origin `name` from every member, and prints the results. The request
/// goes to the agent that `config` describes, or to the default agent.
pub(super) fn check_from_all_members(
    name: &str,
    config: Option<&Path>,
    format: Format,
) -> Result<(), Failure> {
    let socket = match config {
        Some(file) => AgentConfig::load(file)?.admin_socket,
        None => default_socket(),
    };
    let call = AdminCall::Query(OriginQuery {
        origin: name.to_owned(),
    });
    let answer: serde_json::Value = call_agent(&socket, &call)?;
    let seen: Vec<MemberProbeResult> = serde_json::from_value(answer.clone())?;
    if format.json {
        print_json(&answer)?;
    } else {
        let rows: Vec<Vec<String>> = seen.iter().map(format_result_row).collect();
        outln!("{}", format_columns(&rows).trim_end());
    }
    let all_pass = seen.iter().all(|it| it.outcome.as_deref() == Some("pass"));
    if all_pass {
        Ok(())
    } else {
        Err(Failure::Negative)
    }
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
    if let Some(status) = seen.status {
        because.push_str(&format!(" (status {status})"));
    }
    if seen.is_owner {
        because.push_str("; this member is the owner");
    }
    let who = [Some(seen.member.clone()), seen.check.clone()];
    let message = [outcome.to_owned(), total, because];
    who.into_iter().flatten().chain(message).collect()
}
