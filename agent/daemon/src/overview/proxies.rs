//! Describes the probe rates, the integrations and the trials of this server.

use std::collections::BTreeMap;

use watchfire_api::{ReturnedServers, Status, TrialSummary};

use super::coverage;
use crate::phrases::{count_with_noun, format_age};

/// Returns one sentence per line. Each list has at most `limit` servers.
pub(super) fn describe(status: &Status, limit: usize) -> Vec<String> {
    // A small screen shows only the first lines, so the results come before the details.
    let mut lines = Vec::new();
    let mut details = Vec::new();
    let mut readers = Vec::new();
    for trial in &status.local.trials {
        lines.extend(describe_trial(trial));
        details.extend(trial.disagreements.iter().take(limit).map(|dispute| {
            format!(
                "  {}: the proxy's check {}, and the verdict is {}.",
                dispute.server, dispute.proxy, dispute.watchfire
            )
        }));
    }
    for proxy in &status.local.followed {
        if let Some(covered) = &proxy.coverage {
            let is_trial = proxy.state == "trial";
            let label = if is_trial { "Trial: " } else { "" };
            let count = coverage::describe_count(proxy, covered);
            lines.push(format!("{label}{count}."));
            if is_trial {
                let pools = covered.without_success.iter().take(limit);
                details.extend(pools.map(|pool| format!("  {pool}: no server answers the health path with a 2xx status; `watchfire why` shows the error or redirect.")));
            }
            let causes = coverage::describe_causes(covered, limit).into_iter();
            details.extend(causes.map(|cause| format!("  {cause}.")));
        }
    }
    for integration in &status.integrations {
        let remark = match (integration.standby, integration.dry_run) {
            (true, _) => ", and is not active",
            (_, true) => ", and steers nothing",
            _ => "",
        };
        let name = integration
            .name
            .strip_prefix("the ")
            .map_or_else(|| integration.name.clone(), |rest| format!("The {rest}"));
        let returned = integration.returned.iter().take(limit);
        lines.extend(returned.map(|returned| describe_return(&name, returned)));
        if !coverage::accounts_for(status, integration) {
            let servers = count_with_noun(integration.servers, "server");
            lines.push(format!(
                "{name} matches {} of {servers}{remark}.",
                integration.matched
            ));
        } else if integration.problem.is_none() {
            // A second count must not contradict the coverage above.
            let mut coverages = status.local.followed.iter().flat_map(|it| &it.coverage);
            let is_complete = coverages.all(|coverage| coverage.uncovered.is_empty());
            let (matched, servers) = (integration.matched, integration.servers);
            readers.push(if is_complete && remark.is_empty() {
                format!("{name} reads the table, and matches {matched} of {servers}.")
            } else {
                format!("{name} reads the table{remark}.")
            });
        }
    }
    if let Some(declared) = &status.local.declared {
        let pools = count_with_noun(declared.pools, "declared pool");
        lines.push(format!("The agent checks {pools}."));
    }
    lines.extend(details);
    lines.extend(describe_rates(status).unwrap_or_default());
    lines.extend(readers);
    lines
}

fn describe_return(integration: &str, returned: &ReturnedServers) -> String {
    let reason = match returned.reason.as_str() {
        "unavailable" => "the remaining servers are full or have been taken out",
        _ => "a remaining server is unusually late or failing",
    };
    format!(
        "{integration} has taken {} back into the pool {}, because {reason}.",
        count_with_noun(returned.servers, "server"),
        returned.pool
    )
}

fn describe_trial(trial: &TrialSummary) -> Vec<String> {
    if trial.compared == 0 {
        return vec!["Trial: no server has been compared yet.".to_owned()];
    }
    let mut lines = vec![
        format!(
            "Trial: {} compared for {}, with {}.",
            count_with_noun(trial.compared, "server"),
            format_age(trial.since_ms),
            count_with_noun(trial.disagreements.len(), "lasting disagreement")
        ),
        format!(
            "  Both sides saw {}; Watchfire was first in {}, and the proxy in {}.",
            count_with_noun(trial.failures, "failure"),
            trial.watchfire_first,
            trial.proxy_first
        ),
    ];
    if trial.avoidances > 0 {
        let lead_s =
            trial.avoidance_lead_ms as f64 / 1_000.0 / trial.avoidances_confirmed.max(1) as f64;
        lines.push(format!(
            "  {}; {} preceded the proxy's Down, by {lead_s:.1} s on average.",
            count_with_noun(trial.avoidances, "early avoidance"),
            trial.avoidances_confirmed
        ));
    }
    lines
}

/// Returns the probes per hour that this server's proxies send, and would send alone, or `None` if
/// no proxy is known. A proxy that reports no figures is assumed to have the `scheduled` checks.
fn own_probes(status: &Status, scheduled: f64) -> Option<[f64; 2]> {
    let mut by_kind = BTreeMap::<&str, [f64; 2]>::new();
    for integration in &status.integrations {
        if let (Some(kind), Some(probes)) = (&integration.kind, integration.own_probes)
            && probes.alone_per_hour > 0
        {
            let [running, alone] = by_kind.entry(kind).or_default();
            *running += probes.running_per_hour as f64;
            *alone += probes.alone_per_hour as f64;
        }
    }
    for proxy in &status.local.followed {
        let has_no_checks = proxy.kind == "nginx"
            || status.integrations.iter().any(|integration| {
                integration.kind.as_ref() == Some(&proxy.kind) && integration.own_probes.is_some()
            });
        let is_replaced = proxy.state == "steering" || proxy.kind == "envoy" && proxy.uses_module;
        let alone = if has_no_checks { 0.0 } else { scheduled };
        by_kind
            .entry(&proxy.kind)
            .or_insert([if is_replaced { 0.0 } else { alone }, alone]);
    }
    by_kind
        .into_values()
        .reduce(|sum, next| [sum[0] + next[0], sum[1] + next[1]])
}

/// Estimates the POP's probes, on the assumption that every live member has this server's proxies.
fn describe_rates(status: &Status) -> Option<Vec<String>> {
    let scheduled = status.local.scheduled_probes_per_hour? as f64;
    let foreign = status.local.foreign_probes_per_hour.unwrap_or(0) as f64;
    let planned =
        (scheduled + foreign) * 100.0 / f64::from(status.interval_stretch_percent.max(100));
    // The phases of the checks make the measurement vary by a few percent.
    let agents = match status.local.measured_probes_per_hour {
        Some(rate) if (rate as f64 - planned).abs() > 0.05 * planned => rate as f64,
        _ => planned,
    };
    let servers = super::problems::count_living_members(status);
    let Some([running, alone]) =
        own_probes(status, scheduled).map(|rates| rates.map(|rate| rate * servers as f64))
    else {
        return Some(vec![format!(
            "The POP's agents send {} probes/s.",
            format_rate(agents)
        )]);
    };
    let proxies = if servers == 1 {
        "proxy".to_owned()
    } else {
        format!("{servers} proxies")
    };
    let mut lines = vec![format!(
        "The POP sends {} probes/s; its {proxies} alone would send {}.",
        format_rate(agents + running),
        if alone > 0.0 {
            format!("about {}", format_rate(alone))
        } else {
            "none".to_owned()
        }
    )];
    if running > 0.0 {
        lines.push(format!(
            "  The proxies' own checks send {} of them, and Watchfire adds {}.",
            format_rate(running),
            format_rate(agents)
        ));
    } else if agents > 1.05 * alone {
        lines.push(format!(
            "  Watchfire adds {} probes/s.",
            format_rate(agents - alone)
        ));
    }
    Some(lines)
}

/// Formats a rate `per_hour` as a rate per second, with about two significant digits or more.
fn format_rate(per_hour: f64) -> String {
    match per_hour / 3_600.0 {
        rate @ 10.0.. => format!("{rate:.0}"),
        rate @ 1.0.. => format!("{rate:.1}"),
        rate => format!("{rate:.2}"),
    }
}
