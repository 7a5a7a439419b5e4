//! `watchfire status`: prints the state of the running agent and of its POP.

use watchfire_api::{AdminCall, Status};

use super::client::ClientOptions;
use super::history::format_timestamp;
use super::output::{Failure, print_json};
use super::text::{
    count_with_noun, format_age, format_columns, format_expiry_suffix, format_reason_suffix,
};
use super::why::format_certificate_expiry;

pub(super) fn run_status_command(client: &ClientOptions) -> Result<(), Failure> {
    let answer = client.send_request(&AdminCall::Status)?;
    if client.format.json {
        return print_json(&answer);
    }
    let status: Status = serde_json::from_value(answer)?;
    print_agent_summary(&status);
    print_brake_and_evictions(&status);
    print_overrides(&status);
    outln!(
        "replicated state digest {}, table {}",
        status.digest,
        status.table
    );
    print_origin_details(&status);
    print_config_errors(&status);
    print_config_generations(&status);
    print_gossip_keys(&status);
    print_members(&status);
    print_latencies_and_counters(&status);
    Ok(())
}

/// Prints the agent's identity, its numbers of origins and checks, and a warning if it is
/// overloaded.
fn print_agent_summary(status: &Status) {
    outln!(
        "{} (ID {}){}, epoch {}, uptime {}, watchfire {}{}",
        status.node,
        status.node_id,
        (status.pop.as_ref()).map_or(String::new(), |pop| format!(" in POP {pop:?}")),
        status.epoch,
        humantime::format_duration(std::time::Duration::from_secs(status.uptime_s)),
        status.version,
        if status.draining { ", draining" } else { "" }
    );
    outln!(
        "{} ({} up, {} down, {} unknown{}), {}, {} probed by this agent (backend: {})",
        count_with_noun(status.origins, "origin"),
        status.up,
        status.down,
        status.unknown,
        match status.origins_draining {
            0 => String::new(),
            draining => format!(", {draining} draining"),
        },
        count_with_noun(status.checks, "check"),
        status.checks_probed,
        status.backend
    );
    if status.interval_stretch_percent >= watchfire_host::limits::OVERLOAD_PERCENT {
        outln!(
            "OVER CAPACITY: this agent has stretched its probe intervals to {}% of their \
             configured length",
            status.interval_stretch_percent
        );
    }
}

/// The maximum number of locally Down origins that the text output lists.
const LOCAL_DOWNS_LISTED: usize = 10;

/// Prints the state of the brake if it is engaged, this server's own view where it differs, and the
/// evictions of this agent and of other members.
fn print_brake_and_evictions(status: &Status) {
    if let Some(braked) = status.braked {
        outln!(
            "BRAKED for {}: this agent is withholding the Down verdict of {}. The POP's own \
             uplink may have failed, because many checks are failing at once or no reference \
             address responds (see [brake] in agent.toml).",
            humantime::format_duration(std::time::Duration::from_secs(braked.for_s)),
            count_with_noun(braked.held, "failing check")
        );
    }
    for (label, text) in super::text::describe_local_view(&status.local, LOCAL_DOWNS_LISTED) {
        outln!("{label}: {text}");
    }
    if let Some(evicted) = &status.evicted {
        outln!(
            "EVICTED from the POP by {} {} ago{}{}: the other members ignore this agent",
            evicted.who,
            format_age(evicted.at_ms),
            format_expiry_suffix(evicted.until_ms),
            format_reason_suffix(&evicted.why)
        );
    }
    for it in &status.evictions {
        outln!(
            "member {} was evicted by {} {} ago{}{}",
            it.name,
            it.who,
            format_age(it.at_ms),
            format_expiry_suffix(it.until_ms),
            format_reason_suffix(&it.why)
        );
    }
}

/// Prints the active freeze and a summary of the active overrides, if there are any.
fn print_overrides(status: &Status) {
    let overrides = &status.overrides;
    if let Some(frozen) = &overrides.frozen {
        outln!(
            "FROZEN by {} {} ago{}{}: probe results do not change the tables",
            frozen.who,
            format_age(frozen.at_ms),
            format_expiry_suffix(frozen.until_ms),
            format_reason_suffix(&frozen.why)
        );
    }
    let by_op: Vec<String> = overrides
        .in_force
        .iter()
        .filter(|(_, count)| **count > 0)
        .map(|(op, count)| format!("{count} {op}"))
        .collect();
    if by_op.is_empty() {
        return;
    }
    outln!(
        "active overrides: {}; the oldest was set {} ago{} (see `watchfire origin list`)",
        by_op.join(", "),
        overrides.oldest_ms.map_or_else(String::new, format_age),
        match overrides.next_end_ms {
            Some(ms) => format!(
                ", and the next expiry is at {}",
                format_timestamp(ms / 1_000 * 1_000)
            ),
            None => String::new(),
        }
    );
}

/// Prints the sources of origins other than files, the state of host name resolution, and the
/// earliest certificate expiry.
fn print_origin_details(status: &Status) {
    if status.origins_added > 0 {
        outln!(
            "{} added to this agent at run time (see `watchfire origin added`)",
            count_with_noun(status.origins_added, "origin")
        );
    }
    for it in &status.origin_sources {
        print_origin_source(&it.source, it.origins, it.answered_ms);
        if it.skipped > 0 {
            outln!("  {} skipped", count_with_noun(it.skipped, "target"));
        }
        for notice in &it.notices {
            outln!("  warning: {notice}");
        }
    }
    for warning in &status.outdated_snapshots {
        outln!("warning: {warning}");
    }
    // An agent of an earlier version reports only this field.
    if let (Some(it), []) = (&status.origins_remote, status.origin_sources.as_slice()) {
        print_origin_source(&it.url, it.origins, it.answered_ms);
    }
    let names = &status.names;
    if names.names > 0 {
        outln!(
            "{} ({} resolved only on demand), {} without an address, {} failing to resolve{}",
            count_with_noun(names.names, "host name"),
            names.idle,
            names.without_address,
            names.failing,
            match names.shown.join(", ") {
                none if none.is_empty() => String::new(),
                some => format!(": {some}"),
            }
        );
    }
    if let Some((origin, ends_ms)) = status.certificates.iter().min_by_key(|it| it.1) {
        outln!(
            "earliest certificate expiry among the origins that this agent probes: {origin}, {}",
            format_certificate_expiry(*ends_ms)
        );
    }
}

fn print_origin_source(source: &str, origins: usize, answered_ms: Option<u64>) {
    let answered = match answered_ms {
        Some(at_ms) => format!("last fetched {} ago", format_age(at_ms)),
        None => "no successful fetch since the agent started".to_owned(),
    };
    outln!(
        "{} from {source} ({answered})",
        count_with_noun(origins, "origin")
    );
}

/// Prints the errors of a rejected reload and of rejected origins files.
fn print_config_errors(status: &Status) {
    if let Some(error) = &status.config_error
        && status.files_held.is_empty()
    {
        outln!(
            "the last reload was rejected, so the configuration loaded {} ago remains active:\n\
             {error}",
            format_age(status.config_loaded_ms)
        );
    }
    for held in &status.files_held {
        let what = if held.has_last_good {
            "its last valid content remains active"
        } else {
            "none of its origins are active"
        };
        let since = format_age(held.since_ms);
        outln!(
            "{} has had an error for {since} ({what}):\n{}",
            held.file,
            held.why
        );
    }
}

/// Prints how many members have the newest configuration, and which members still have an older
/// one.
fn print_config_generations(status: &Status) {
    let living: usize = status.generations.iter().map(|it| it.members.len()).sum();
    let mut all = status.generations.iter();
    if let Some(newest) = all.next() {
        let behind = living - newest.members.len();
        let hold = newest.members.len();
        let mut text = format!(
            "configuration {}: active on {hold} of {}",
            newest.digest,
            count_with_noun(living, "member")
        );
        if hold < behind {
            // If only a minority has the newest configuration, name those members, because they
            // were probably the only ones changed.
            text.push_str(&format!(" ({})", newest.members.join(", ")));
        }
        if behind > 0 {
            text.push_str(&format!("; {behind} out of date for {} s", newest.for_s));
        }
        outln!("{text}");
    }
    for older in all {
        outln!(
            "  older configuration {}: active on {}",
            older.digest,
            older.members.join(", ")
        );
    }
}

/// Prints which members encrypt with each gossip key and which members accept it.
fn print_gossip_keys(status: &Status) {
    let living = status.generations.iter().flat_map(|it| &it.members);
    let living: Vec<_> = living.map(String::as_str).collect();
    for it in &status.keys.known {
        outln!(
            "gossip key {}: used for encryption by {}, accepted by {}",
            it.key,
            describe_member_subset(&it.seals, &living),
            describe_member_subset(&it.opens, &living)
        );
    }
    // Skip dead members that had no keys, because they have no outdated key to rejoin with.
    let dead = status.keys.dead.iter().filter(|(_, keys)| !keys.is_empty());
    for (name, keys) in dead {
        let keys: Vec<_> = keys.iter().map(u32::to_string).collect();
        outln!(
            "  {name} is dead (last known key IDs: {}); update its key file before it rejoins if \
             the keys have changed",
            keys.join(", ")
        );
    }
}

/// Describes `subset` as a count out of `all` members. Lists either the members in the subset or
/// those outside it, whichever are fewer.
fn describe_member_subset(subset: &[String], all: &[&str]) -> String {
    let (count, of) = (subset.len(), count_with_noun(all.len(), "member"));
    let lacking = all
        .iter()
        .filter(|name| !subset.iter().any(|it| it == *name));
    let lacking: Vec<_> = lacking.copied().collect();
    match count {
        0 => "no member".to_owned(),
        _ if lacking.is_empty() => format!("{count} of {of}"),
        _ if count <= lacking.len() => format!("{count} of {of} ({})", subset.join(", ")),
        _ => format!("{count} of {of} (all except {})", lacking.join(", ")),
    }
}

fn print_members(status: &Status) {
    let head = ["MEMBER", "ADDRESS", "STATE", "CAPACITY", "EPOCH", ""];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for member in &status.members {
        let mut remarks = Vec::new();
        if member.draining {
            remarks.push("draining");
        }
        if member.braked {
            remarks.push("braked");
        }
        if !member.prober_healthy {
            remarks.push("cannot probe");
        }
        rows.push(vec![
            member.name.clone(),
            member.addr.clone(),
            member.state.clone(),
            member.capacity.to_string(),
            member.epoch.to_string(),
            remarks.join(", "),
        ]);
    }
    outln!("\n{}", format_columns(&rows));
}

/// Prints the agent's latency percentiles and non-zero counters as two tables.
fn print_latencies_and_counters(status: &Status) {
    let mut rows = vec![
        ["LATENCY", "COUNT", "P50 (us)", "P99 (us)", "MAX (us)"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for (name, latency) in status
        .latencies
        .iter()
        .filter(|(_, latency)| latency.count > 0)
    {
        rows.push(vec![
            name.clone(),
            latency.count.to_string(),
            latency.p50_us.to_string(),
            latency.p99_us.to_string(),
            latency.max_us.to_string(),
        ]);
    }
    if rows.len() > 1 {
        outln!("{}", format_columns(&rows));
    }
    let mut rows = vec![
        ["COUNTER", "TOTAL SINCE START-UP"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for (name, count) in status.counters.iter().filter(|(_, count)| **count > 0) {
        rows.push(vec![name.clone(), count.to_string()]);
    }
    outln!("{}", format_columns(&rows).trim_end());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subset_description_names_the_smaller_group() {
        let all = ["a", "b", "c"];
        let of = |subset: &[&str]| {
            let subset: Vec<_> = subset.iter().map(|name| (*name).to_owned()).collect();
            describe_member_subset(&subset, &all)
        };
        assert_eq!(of(&["a", "b", "c"]), "3 of 3 members");
        assert_eq!(of(&["a", "c"]), "2 of 3 members (all except b)");
        assert_eq!(of(&["b"]), "1 of 3 members (b)");
        assert_eq!(of(&[]), "no member");
    }
}
