//! `watchfire status`: prints the state of the running agent and of its POP.

use watchfire_api::{AdminCall, Status};

use super::answer::{Failure, print_json};
use super::asking::AgentQuery;
use super::history::time;
use super::text::{ago, because, columns, counted, until};
use super::why::ends;

pub(super) fn status(asking: &AgentQuery) -> Result<(), Failure> {
    let answer = asking.ask(&AdminCall::Status)?;
    if asking.format.json {
        return print_json(&answer);
    }
    let status: Status = serde_json::from_value(answer)?;
    say_agent(&status);
    log_held_back(&status);
    say_overrides(&status);
    say!(
        "replicated state digest {}, table {}",
        status.digest,
        status.table
    );
    say_origins(&status);
    say_refused(&status);
    say_generations(&status);
    say_keys(&status);
    say_members(&status);
    say_numbers(&status);
    Ok(())
}

/// Which agent it is, and what it does.
fn say_agent(status: &Status) {
    say!(
        "{} (ID {}), epoch {}, uptime {}, watchfire {}{}",
        status.node,
        status.node_id,
        status.epoch,
        humantime::format_duration(std::time::Duration::from_secs(status.uptime_s)),
        status.version,
        if status.draining { ", draining" } else { "" }
    );
    say!(
        "{} ({} up, {} down, {} unknown{}), {}, {} probed by this agent (backend: {})",
        counted(status.origins, "origin"),
        status.up,
        status.down,
        status.unknown,
        match status.origins_draining {
            0 => String::new(),
            draining => format!(", {draining} draining"),
        },
        counted(status.checks, "check"),
        status.checks_probed,
        status.backend
    );
    if status.interval_stretch_percent >= watchfire_host::limits::OVERLOAD_PERCENT {
        say!(
            "OVER CAPACITY: this agent has stretched its probe intervals to {}% of their \
             configured length",
            status.interval_stretch_percent
        );
    }
}

/// What keeps verdicts from changing, or members from being heard.
fn log_held_back(status: &Status) {
    if let Some(braked) = status.braked {
        say!(
            "BRAKED for {}: this agent is withholding the Down verdict of {}. The POP's own \
             uplink may have failed, because many checks are failing at once or no reference \
             address responds (see [brake] in agent.toml).",
            humantime::format_duration(std::time::Duration::from_secs(braked.for_s)),
            counted(braked.held, "failing check")
        );
    }
    if let Some(evicted) = &status.evicted {
        say!(
            "EVICTED from the POP by {} {} ago{}{}: the other members ignore this agent",
            evicted.who,
            ago(evicted.at_ms),
            until(evicted.until_ms),
            because(&evicted.why)
        );
    }
    for it in &status.evictions {
        say!(
            "member {} was evicted by {} {} ago{}{}",
            it.name,
            it.who,
            ago(it.at_ms),
            until(it.until_ms),
            because(&it.why)
        );
    }
}

/// What operators decided, if they did.
fn say_overrides(status: &Status) {
    let overrides = &status.overrides;
    if let Some(frozen) = &overrides.frozen {
        say!(
            "FROZEN by {} {} ago{}{}: probe results do not change the tables",
            frozen.who,
            ago(frozen.at_ms),
            until(frozen.until_ms),
            because(&frozen.why)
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
    say!(
        "active overrides: {}; the oldest was set {} ago{} (see `watchfire origin list`)",
        by_op.join(", "),
        overrides.oldest_ms.map_or_else(String::new, ago),
        match overrides.next_end_ms {
            Some(ms) => format!(", and the next expiry is at {}", time(ms / 1_000 * 1_000)),
            None => String::new(),
        }
    );
}

/// Where origins come from beside files, and what is known of their names and certificates.
fn say_origins(status: &Status) {
    if status.origins_added > 0 {
        say!(
            "{} added to this agent at run time (see `watchfire origin added`)",
            counted(status.origins_added, "origin")
        );
    }
    for it in &status.origin_sources {
        say_source(&it.source, it.origins, it.answered_ms);
        if it.skipped > 0 {
            say!("  {} skipped", counted(it.skipped, "target"));
        }
        for notice in &it.notices {
            say!("  warning: {notice}");
        }
    }
    // An agent of an earlier version reports only this field.
    if let (Some(it), []) = (&status.origins_remote, status.origin_sources.as_slice()) {
        say_source(&it.url, it.origins, it.answered_ms);
    }
    let names = &status.names;
    if names.names > 0 {
        say!(
            "{} ({} resolved only on demand), {} without an address, {} failing to resolve{}",
            counted(names.names, "host name"),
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
        say!(
            "earliest certificate expiry among the origins that this agent probes: {origin}, {}",
            ends(*ends_ms)
        );
    }
}

fn say_source(source: &str, origins: usize, answered_ms: Option<u64>) {
    let answered = match answered_ms {
        Some(at_ms) => format!("last fetched {} ago", ago(at_ms)),
        None => "no successful fetch since the agent started".to_owned(),
    };
    say!("{} from {source} ({answered})", counted(origins, "origin"));
}

/// What is written and is not in force.
fn say_refused(status: &Status) {
    if let Some(error) = &status.config_error
        && status.files_held.is_empty()
    {
        say!(
            "the last reload was rejected, so the configuration loaded {} ago remains active:\n\
             {error}",
            ago(status.config_loaded_ms)
        );
    }
    for held in &status.files_held {
        let what = if held.has_last_good {
            "its last valid content remains active"
        } else {
            "none of its origins are active"
        };
        let since = ago(held.since_ms);
        say!(
            "{} has had an error for {since} ({what}):\n{}",
            held.file,
            held.why
        );
    }
}

/// Who holds which configuration and, for each that is behind, its name.
fn say_generations(status: &Status) {
    let living: usize = status.generations.iter().map(|it| it.members.len()).sum();
    let mut all = status.generations.iter();
    if let Some(newest) = all.next() {
        let behind = living - newest.members.len();
        let hold = newest.members.len();
        let mut text = format!(
            "configuration {}: active on {hold} of {}",
            newest.digest,
            counted(living, "member")
        );
        if hold < behind {
            // More likely than that all the others are behind: these were changed alone.
            text.push_str(&format!(" ({})", newest.members.join(", ")));
        }
        if behind > 0 {
            text.push_str(&format!("; {behind} out of date for {} s", newest.for_s));
        }
        say!("{text}");
    }
    for older in all {
        say!(
            "  older configuration {}: active on {}",
            older.digest,
            older.members.join(", ")
        );
    }
}

/// Who seals and opens with which key.
fn say_keys(status: &Status) {
    let living = status.generations.iter().flat_map(|it| &it.members);
    let living: Vec<_> = living.map(String::as_str).collect();
    for it in &status.keys.known {
        say!(
            "gossip key {}: used for encryption by {}, accepted by {}",
            it.key,
            share(&it.seals, &living),
            share(&it.opens, &living)
        );
    }
    // Who had none has nothing to come back with.
    let dead = status.keys.dead.iter().filter(|(_, keys)| !keys.is_empty());
    for (name, keys) in dead {
        let keys: Vec<_> = keys.iter().map(u32::to_string).collect();
        say!(
            "  {name} is dead (last known key IDs: {}); update its key file before it rejoins if \
             the keys have changed",
            keys.join(", ")
        );
    }
}

/// How many of all, and the names of the fewer: those that are among them or those that are
/// not.
fn share(some: &[String], all: &[&str]) -> String {
    let (count, of) = (some.len(), counted(all.len(), "member"));
    let lacking = all.iter().filter(|name| !some.iter().any(|it| it == *name));
    let lacking: Vec<_> = lacking.copied().collect();
    match count {
        0 => "no member".to_owned(),
        _ if lacking.is_empty() => format!("{count} of {of}"),
        _ if count <= lacking.len() => format!("{count} of {of} ({})", some.join(", ")),
        _ => format!("{count} of {of} (all except {})", lacking.join(", ")),
    }
}

fn say_members(status: &Status) {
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
    say!("\n{}", columns(&rows));
}

/// Latencies and counters.
fn say_numbers(status: &Status) {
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
        say!("{}", columns(&rows));
    }
    let mut rows = vec![
        ["COUNTER", "TOTAL SINCE START-UP"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for (name, count) in status.counters.iter().filter(|(_, count)| **count > 0) {
        rows.push(vec![name.clone(), count.to_string()]);
    }
    say!("{}", columns(&rows).trim_end());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fewer_are_named() {
        let all = ["a", "b", "c"];
        let of = |some: &[&str]| {
            let some: Vec<_> = some.iter().map(|name| (*name).to_owned()).collect();
            share(&some, &all)
        };
        assert_eq!(of(&["a", "b", "c"]), "3 of 3 members");
        assert_eq!(of(&["a", "c"]), "2 of 3 members (all except b)");
        assert_eq!(of(&["b"]), "1 of 3 members (b)");
        assert_eq!(of(&[]), "no member");
    }
}
