//! The `wait` step, which waits for a condition and records since when the condition has held.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use crate::action::Until;
use crate::analysis::span::TimeSpan;
use crate::clock::{self, Micros, SECOND};
use crate::journal::ParsedLogs;
use crate::lab::{LOG_LAG, Lab, Wait};
use crate::values::Length;

/// The time after a scenario action during which probes do not count towards the peak probe rate. A
/// newly started POP must first probe every origin.
const STARTUP_PERIOD: Micros = 10 * SECOND;

pub(super) fn wait_for_condition(
    lab: &mut Lab,
    name: &str,
    until: Until,
    within: Length,
) -> Result<()> {
    let last_action_at = lab.last_action_at;
    let mut loading = lab.agents.running_indices();
    let since = lab.wait_until(within.0, |lab| {
        let since = match until {
            Until::Loaded => all_loaded_at(lab, &mut loading),
            Until::Joined => all_joined_since(lab),
            Until::Reloaded => all_reloaded_since(lab),
            Until::Calm => converged_since(lab),
            Until::Tables => tables_correct_at(lab),
        };
        Ok(since.map_or(Wait::Pending, Wait::Done))
    })?;
    match since {
        Some(since) => {
            let took = clock::seconds(since.saturating_sub(last_action_at));
            lab.record_metric(name, "s", took);
            let later =
                clock::seconds(since.saturating_sub(lab.condition_met_at.max(last_action_at)));
            lab.record_metric(name, "later_s", later);
            lab.condition_met_at = since;
            lab.log(format!("{name}: after {took:.2} s"));
            if until == Until::Calm {
                record_agent_agreement(lab, name);
            }
        }
        None => {
            let state = lab.describe_pop();
            lab.log(format!("{name}: not within {within}: {state}"));
            if until == Until::Calm {
                let unrest = describe_unconverged_checks(lab);
                lab.log(format!("{name}: of the checks {unrest}"));
            }
            lab.missed = Some(format!("{name} was not reached within {within}"));
        }
    }
    record_peak_probe_rate(lab, name, last_action_at)
}

/// Queries every running agent through its admin socket, and records whether the agents agree on
/// the live members and on the digest of the replicated state.
fn record_agent_agreement(lab: &mut Lab, name: &str) {
    let running = lab.agents.running_indices();
    let mut digests = BTreeSet::new();
    let (mut least, mut silent) = (usize::MAX, 0);
    for &agent in &running {
        let Ok(status) = lab.agents.query_json(agent, "status") else {
            silent += 1;
            continue;
        };
        digests.insert(status["digest"].as_str().unwrap_or_default().to_owned());
        let members = status["members"].as_array().into_iter().flatten();
        let alive = members.filter(|member| member["state"] == "alive").count();
        least = least.min(alive);
    }
    lab.record_metric(name, "silent_agents", f64::from(silent));
    lab.record_metric(name, "digests", digests.len() as f64);
    if !digests.is_empty() {
        lab.record_metric(name, "missing_members", running.len() as f64 - least as f64);
    }
}

/// Records the peak probe rate during the wait, relative to the steady-state rate. The first ten
/// seconds after `last_action_at` are excluded, because a new POP must first probe every origin.
fn record_peak_probe_rate(lab: &mut Lab, name: &str, last_action_at: Micros) -> Result<()> {
    lab.wait_for_access_log()?;
    let span = TimeSpan {
        from: last_action_at + STARTUP_PERIOD,
        to: clock::now() - LOG_LAG,
    };
    let seconds = if span.to > span.from {
        lab.access_log().probes_per_second(span)
    } else {
        Vec::new()
    };
    let calm = lab.scenario.pop.checks as f64 / clock::seconds(lab.check_interval());
    let worst = seconds.into_iter().max().unwrap_or(0) as f64 / calm;
    lab.record_metric(name, "worst_second_after_ten", worst);
    Ok(())
}

/// Removes the last agent from `loading` if it has loaded all origins, and returns the current time
/// once none is left. One query per call keeps the load of the queries low.
fn all_loaded_at(lab: &Lab, loading: &mut Vec<usize>) -> Option<Micros> {
    loading.pop_if(|agent| {
        let status = lab.agents.query_json(*agent, "status");
        status.is_ok_and(|status| status["checks"].as_u64() >= Some(lab.scenario.pop.checks as u64))
    });
    loading.is_empty().then(clock::now)
}

/// Returns the time since which every running agent has seen every other join, or `None` if one has
/// not yet.
pub(super) fn all_joined_since(lab: &Lab) -> Option<Micros> {
    let running = lab.agents.running_indices();
    let record = lab.journal.lock_parsed_logs();
    let mut since = lab.last_action_at;
    for &by in &running {
        let view = &record.views[by];
        for &of in running.iter().filter(|&&of| of != by) {
            since = since.max(view.member[of]?);
        }
    }
    Some(since)
}

/// Returns the time by which every running agent had reloaded its configuration after the last
/// action, or `None` if one has not yet.
fn all_reloaded_since(lab: &Lab) -> Option<Micros> {
    let record = lab.journal.lock_parsed_logs();
    let mut running = lab.agents.running_indices().into_iter();
    running.try_fold(lab.last_action_at, |since, agent| {
        let at = record.views[agent].reloaded;
        (at >= lab.last_action_at).then_some(since.max(at))
    })
}

/// Returns the time at which the POP converged: all agents have joined, no member is suspected, and
/// each check has one prober. Returns `None` until that has held for an interval.
fn converged_since(lab: &Lab) -> Option<Micros> {
    let mut since = all_joined_since(lab)?;
    let running = lab.agents.running_indices();
    let interval = lab.check_interval();
    let configured = configured_origins(lab);
    let record = lab.journal.lock_parsed_logs();
    for &by in &running {
        let view = &record.views[by];
        if !view.suspects.is_empty() {
            return None;
        }
        since = since.max(view.changed.min(clock::now()));
    }
    let now = clock::now() - LOG_LAG;
    for origin in configured {
        since = since.max(current_prober_since(lab, &record, &running, origin).ok()?);
    }
    // A second prober of a check would appear in the log within one interval.
    (since + interval <= now).then_some(since)
}

/// Returns the origins that are currently in the agents' origins files. The observer's lock is
/// released on return, before the caller locks the log reader.
fn configured_origins(lab: &Lab) -> Vec<usize> {
    let board = lab.observer.lock_observations();
    (0..lab.scenario.pop.checks)
        .filter(|&origin| board.truth[origin].configured)
        .collect()
}

/// Returns the time since which the same agent has been probing `origin`, or the reason why no
/// agent counts as its prober.
fn current_prober_since(
    lab: &Lab,
    record: &ParsedLogs,
    running: &[usize],
    origin: usize,
) -> Result<Micros, &'static str> {
    let last = record.last[origin].ok_or("never probed")?;
    // The latest probe may be overdue by an eighth of an interval plus the probe timeout.
    let interval = lab.check_interval();
    let late = interval + interval / 8 + clock::to_micros(lab.scenario.pop.timeout.0);
    // After a reload, probes that still use the old check definition do not count.
    let changed = record.changed.as_ref().map(|all| all.contains(&origin));
    if !running.contains(&usize::from(last.agent)) || record.has_restarted(last) {
        Err("last probed by an agent that has ended")
    } else if changed.is_some_and(|changed| changed != last.changed) {
        Err("still probed as it was before")
    } else if last.last + late < clock::now() - LOG_LAG {
        Err("not probed for more than an interval")
    } else {
        Ok(last.since)
    }
}

/// Describes the checks that do not have one stable prober yet. For each cause, the text gives the
/// number of checks and one example.
fn describe_unconverged_checks(lab: &Lab) -> String {
    let now = clock::now() - LOG_LAG;
    let running = lab.agents.running_indices();
    let configured = configured_origins(lab);
    let record = lab.journal.lock_parsed_logs();
    let mut states: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for origin in configured {
        let state = match current_prober_since(lab, &record, &running, origin) {
            Err(state) => state,
            Ok(since) if since + lab.check_interval() > now => "new to their prober",
            Ok(_) => continue,
        };
        states.entry(state).or_insert((0, origin)).0 += 1;
    }
    let descriptions = states.iter().map(|(state, &(count, origin))| {
        let by = record.last[origin].map_or_else(String::new, |last| {
            let ago = clock::seconds(now.saturating_sub(last.last));
            format!(", by n{} {ago:.1} s ago", last.agent)
        });
        format!("{count} {state} (origin {origin}{by})")
    });
    let descriptions: Vec<String> = descriptions.collect();
    if descriptions.is_empty() {
        "none is in the way".to_owned()
    } else {
        descriptions.join(", ")
    }
}

/// Returns the current time if all tables were correct at their last full scan, and otherwise
/// `None`.
fn tables_correct_at(lab: &Lab) -> Option<Micros> {
    let right = lab.observer.lock_observations().are_all_tables_correct();
    right.then(clock::now)
}
