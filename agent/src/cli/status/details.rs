//! The lines of `watchfire status` about overrides, sources, configurations and gossip keys.

use watchfire_api::Status;
use watchfire_daemon::explanation::format_certificate_expiry;

use crate::cli::text::{count_with_noun, format_age};
use crate::cli::time::format_timestamp;

pub(super) fn describe(status: &Status) -> Vec<String> {
    let mut lines = Vec::new();
    add_overrides(status, &mut lines);
    add_config_generations(status, &mut lines);
    add_gossip_keys(status, &mut lines);
    add_origin_details(status, &mut lines);
    lines.push(format!(
        "replicated state digest {}, table {}",
        status.digest, status.table
    ));
    lines
}

/// Adds a summary of the active overrides, if there are any.
fn add_overrides(status: &Status, lines: &mut Vec<String>) {
    let overrides = &status.overrides;
    let active = overrides.in_force.iter().filter(|(_, count)| **count > 0);
    let by_op = Vec::from_iter(active.map(|(op, count)| format!("{count} {op}")));
    if by_op.is_empty() {
        return;
    }
    let expiry = overrides.next_end_ms.map(|ms| {
        let time = format_timestamp(ms / 1_000 * 1_000);
        format!(", and the next expiry is at {time}")
    });
    lines.push(format!(
        "active overrides: {}; the oldest was set {} ago{} (see `watchfire origin list`)",
        by_op.join(", "),
        overrides.oldest_ms.map_or_else(String::new, format_age),
        expiry.unwrap_or_default()
    ));
}

/// Adds the sources of origins other than files, the state of host name resolution, and the
/// earliest certificate expiry.
fn add_origin_details(status: &Status, lines: &mut Vec<String>) {
    if status.origins_added > 0 {
        lines.push(format!(
            "{} added to this agent at run time (see `watchfire origin added`)",
            count_with_noun(status.origins_added, "origin")
        ));
    }
    for it in &status.origin_sources {
        let answered = match it.answered_ms {
            Some(at_ms) => format!("last fetched {} ago", format_age(at_ms)),
            None => "no successful fetch since the agent started".to_owned(),
        };
        let origins = count_with_noun(it.origins, "origin");
        lines.push(format!("{origins} from {} ({answered})", it.source));
        if it.skipped > 0 {
            let targets = count_with_noun(it.skipped, "target");
            lines.push(format!("  {targets} skipped"));
        }
        for notice in &it.notices {
            lines.push(format!("  warning: {notice}"));
        }
    }
    let names = &status.names;
    if names.names > 0 {
        lines.push(format!(
            "{} ({} resolved only on demand), {} without an address, {} failing to resolve{}",
            count_with_noun(names.names, "host name"),
            names.idle,
            names.without_address,
            names.failing,
            match names.shown.join(", ") {
                none if none.is_empty() => String::new(),
                some => format!(": {some}"),
            }
        ));
    }
    if let Some((origin, ends_ms)) = status.certificates.iter().min_by_key(|it| it.1) {
        lines.push(format!(
            "earliest certificate expiry among the origins that this agent probes: {origin}, {}",
            format_certificate_expiry(*ends_ms)
        ));
    }
}

/// Adds how many members have the newest configuration, and which members still have an older
/// one.
fn add_config_generations(status: &Status, lines: &mut Vec<String>) {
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
        lines.push(text);
    }
    for older in all {
        lines.push(format!(
            "  older configuration {}: active on {}",
            older.digest,
            older.members.join(", ")
        ));
    }
}

/// Adds which members encrypt with each gossip key and which members accept it.
fn add_gossip_keys(status: &Status, lines: &mut Vec<String>) {
    let living = status.generations.iter().flat_map(|it| &it.members);
    let living: Vec<_> = living.map(String::as_str).collect();
    for it in &status.keys.known {
        lines.push(format!(
            "gossip key {}: used for encryption by {}, accepted by {}",
            it.key,
            describe_member_subset(&it.seals, &living),
            describe_member_subset(&it.opens, &living)
        ));
    }
    // Skip dead members that had no keys, because they have no outdated key to rejoin with.
    let dead = status.keys.dead.iter().filter(|(_, keys)| !keys.is_empty());
    for (name, keys) in dead {
        let keys: Vec<_> = keys.iter().map(u32::to_string).collect();
        lines.push(format!(
            "  {name} is dead (last known key IDs: {}); update its key file before it rejoins if \
             the keys have changed",
            keys.join(", ")
        ));
    }
}

/// Describes `subset` as a count out of `all` members. Lists either the members in the subset or
/// those outside it, whichever are fewer.
fn describe_member_subset(subset: &[String], all: &[&str]) -> String {
    let (count, of) = (subset.len(), count_with_noun(all.len(), "member"));
    let mut lacking = all.to_vec();
    lacking.retain(|name| !subset.iter().any(|it| it == *name));
    match count {
        0 => "no member".to_owned(),
        _ if lacking.is_empty() => format!("{count} of {of}"),
        _ if count <= lacking.len() => format!("{count} of {of} ({})", subset.join(", ")),
        _ => format!("{count} of {of} (all except {})", lacking.join(", ")),
    }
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
