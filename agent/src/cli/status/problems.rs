//! The states that need attention, with which `watchfire status` begins.

use std::time::Duration;

use watchfire_api::{OverrideStatus, Rows, Status};
use watchfire_table::{Flags, TableVerdict};

use crate::cli::text::{
    Problem, count_with_noun, describe_dispute, describe_local_view, format_age,
    format_expiry_suffix, format_reason_suffix,
};

/// Returns the problems in `status`, the most far-reaching first. `origins` has the table's entries.
/// At most `limit` origins, files or members of each kind are listed.
pub(super) fn find<'a>(status: &Status, origins: &'a Rows, limit: usize) -> Vec<Problem<'a>> {
    let mut problems = find_in_agent(status);
    problems.extend(find_in_overrides(status));
    problems.extend(describe_local_view(&status.local, limit));
    let mut add = |label, section, mut all: Vec<Problem<'a>>, total: usize| {
        all.truncate(limit);
        if let rest @ 1.. = total.saturating_sub(all.len()) {
            let text = format!("{rest} more, which `watchfire status --all` lists");
            all.push(Problem::new(label, text, section));
        }
        problems.extend(all);
    };
    let files = Vec::from_iter(status.files_held.iter().map(|it| {
        let active = match it.has_last_good {
            true => "its last valid content remains active",
            false => "none of its origins are active",
        };
        let text = format!(
            "{}\n  {active}; rejected for {}",
            it.why,
            format_age(it.since_ms)
        );
        Problem::new("REJECTED", text, "WatchfireConfigRefused")
    }));
    add("REJECTED", "", files, status.files_held.len());
    let disputes = status
        .integrations
        .iter()
        .flat_map(|integration| &integration.disputes);
    let disputes = Vec::from_iter(disputes.map(describe_dispute).map(|(text, remedy)| {
        Problem::new(
            "DISPUTED",
            format!("{text}\n  help: {remedy}"),
            "WatchfireCheckDisputed",
        )
    }));
    let count = disputes.len();
    add("DISPUTED", "", disputes, count);
    let members = Vec::from_iter(status.members.iter().filter_map(|it| {
        let (state, section) = match &*it.state {
            "dead" => ("is dead", "WatchfireAgentGone"),
            "alive" if !it.prober_healthy => ("cannot probe", "WatchfireProberUnhealthy"),
            _ => return None,
        };
        Some(Problem::new(
            "MEMBER",
            format!("{} {state}", it.name),
            section,
        ))
    }));
    let count = members.len();
    add("MEMBER", "", members, count);
    for (label, verdict) in [
        ("DOWN", TableVerdict::Down),
        ("UNKNOWN", TableVerdict::Unknown),
    ] {
        let is_local = |name: &str| status.local.down.iter().any(|it| it.origin == name);
        let rows = origins
            .iter()
            .filter(|it| it.verdict == verdict && it.reason != "not_yet");
        let mut rows = Vec::from_iter(rows.filter(|it| !is_local(it.name)));
        rows.sort_by_key(|it| (it.flags.contains(Flags::FORCED), it.name));
        let all = Vec::from_iter(rows.iter().take(limit).map(|it| {
            let age = (it.since_ms > 0).then(|| format!(" for {}", format_age(it.since_ms)));
            Problem::new(
                label,
                format!("{}{}", it.name, age.unwrap_or_default()),
                it.reason,
            )
        }));
        add(label, "", all, rows.len());
    }
    let snapshots = status.outdated_snapshots.iter();
    problems.extend(snapshots.map(|it| Problem::new("OUTDATED", it.clone(), "")));
    problems
}

/// Returns the problems of this agent and of its proxies' integrations.
fn find_in_agent(status: &Status) -> Vec<Problem<'static>> {
    let mut problems = Vec::new();
    let mut add = |label, text, section| problems.push(Problem::new(label, text, section));
    if let Some(braked) = status.braked {
        let time = humantime::format_duration(Duration::from_secs(braked.for_s));
        let held = count_with_noun(braked.held, "failing check");
        let text = format!("the POP's uplink may have failed; holding {held} for {time}");
        add("BRAKED", text, "WatchfireBraked");
    }
    for it in status
        .sync_processes
        .iter()
        .filter(|it| it.state != "working")
    {
        let state = match (&*it.state, &it.problem) {
            ("stopped", _) => "was stopped".to_owned(),
            ("failing", Some(problem)) => format!("fails: {problem}"),
            _ => format!("has been silent for {} s", it.heartbeat_age_s),
        };
        let text = format!("the sync process for {} {state}", it.socket);
        add("SYNC", text, "WatchfireSyncFailing");
    }
    for it in &status.integrations {
        if let Some(problem) = &it.problem {
            add(
                "PROXY",
                format!("{} does not read the table: {problem}", it.name),
                "",
            );
        }
    }
    if let Some(cause) = &status.prober_ailment {
        add(
            "PROBING",
            format!("this agent cannot probe: {cause}"),
            "WatchfireProberUnhealthy",
        );
    }
    if status.interval_stretch_percent >= watchfire_host::limits::OVERLOAD_PERCENT {
        let text = format!(
            "probe intervals are stretched to {}%",
            status.interval_stretch_percent
        );
        add("OVER CAPACITY", text, "WatchfireIntervalsStretched");
    }
    let is_live = |state: &str| matches!(state, "alive" | "suspect");
    if status.joins_others
        && status
            .members
            .iter()
            .filter(|it| is_live(&it.state))
            .count()
            < 2
    {
        add(
            "ALONE",
            "this agent has no contact with another member".to_owned(),
            "WatchfireMembersMissing",
        );
    }
    if let Some(error) = status
        .config_error
        .as_ref()
        .filter(|_| status.files_held.is_empty())
    {
        let age = format_age(status.config_loaded_ms);
        let text = format!("{error}\n  the configuration loaded {age} ago remains active");
        add("REJECTED", text, "WatchfireConfigRefused");
    }
    problems
}

/// Returns the operators' actions that hide failures or exclude members.
fn find_in_overrides(status: &Status) -> Vec<Problem<'static>> {
    let mut problems = Vec::new();
    let mut add = |label, text, section| problems.push(Problem::new(label, text, section));
    if let Some(it) = &status.evicted {
        add(
            "EVICTED",
            format!(
                "the other members ignore this agent; evicted {}",
                describe(it)
            ),
            "",
        );
    }
    for it in &status.evictions {
        add(
            "EVICTED",
            format!("member {} was evicted {}", it.name, describe(it)),
            "",
        );
    }
    if let Some(it) = &status.overrides.frozen {
        add(
            "FROZEN",
            format!(
                "probe results do not change the tables; frozen {}",
                describe(it)
            ),
            "",
        );
    }
    if let count @ 1.. = status.origins_forced_over_down {
        let text = format!(
            "`origin up` keeps {} in use",
            count_with_noun(count, "failing origin")
        );
        add("OVERRIDE", text, "WatchfireDownHidden");
    }
    problems
}

/// Returns the author, the age, the expiry and the reason of an operator's action.
fn describe(it: &OverrideStatus) -> String {
    let (expiry, reason) = (
        format_expiry_suffix(it.until_ms),
        format_reason_suffix(&it.why),
    );
    format!("by {} {} ago{expiry}{reason}", it.who, format_age(it.at_ms))
}
