//! Explains the current verdict of an origin, in the same words for `watchfire why`, `watchfire top`
//! and the status page. This module does no IO.

use watchfire_api::{AddressStatus, CheckWhy, Explanation, Fact, NameStatus, Why, WhyDetails};
use watchfire_host::per_address::ENTRIES;

use crate::clock;
use crate::overview::{
    NO_ORIGIN_REACHABLE, UNMEASURED_LOCALLY, describe_action, describe_dispute,
    describe_local_view, select_section,
};
use crate::phrases::{count_with_noun, format_age, format_columns, runbook_reference};

/// Explains the current verdict in `details`, including the disputes about it.
pub(crate) fn explain_details(details: &WhyDetails) -> Explanation {
    let mut explanation = explain_verdict(&details.why);
    let disputes = details.disputes.iter().map(describe_dispute);
    let disputes =
        disputes.map(|(text, remedy)| Fact::new("DISPUTED", format!("{text}; {remedy}")));
    explanation.facts.extend(disputes);
    explanation
}

/// Explains the current verdict of the origin in `why`, without its probes, transitions and disputes.
pub fn explain_verdict(why: &Why) -> Explanation {
    let mut facts = describe_exceptions(why);
    let decides = &why.deciding_check;
    let since = match decides.since_ms {
        0 => "no verdict yet".to_owned(),
        since_ms => format!("{} ago", format_age(since_ms)),
    };
    facts.push(Fact::new("since", since));
    facts.push(Fact::new("owner", owner_or_none(&decides.owner)));
    facts.extend(why.told_by.as_deref().map(|source| match source {
        "added" => Fact::new(
            "source",
            "added to this agent at run time (see `watchfire origin added`)",
        ),
        url => Fact::new("source", url),
    }));
    if let Some(combine) = &why.combine {
        facts.push(describe_check_list(why, combine));
    }
    let check = format!("{} (ID {})", decides.definition, decides.check);
    facts.push(Fact::new("check", check));
    facts.extend(decides.resolved.iter().flat_map(describe_dns_status));
    let probed = match (decides.probed_here, decides.owner.as_str()) {
        (true, _) => "this agent",
        (false, "") => "no agent",
        (false, _) => "another agent",
    };
    facts.push(Fact::new("probed by", probed));
    if let Some(ends_ms) = decides.certificate_ends_ms {
        facts.push(Fact::new("certificate", format_certificate_expiry(ends_ms)));
    }
    facts.push(Fact::new("owner ranking", decides.ranks.join(", ")));
    if !decides.shared_with.is_empty() {
        facts.push(Fact::new("shared with", decides.shared_with.join(", ")));
    }
    facts.extend(describe_failure_reports(decides));
    facts.extend(describe_timeout_advice(decides));
    let section = select_runbook_section(why);
    facts.push(Fact::new("runbook", runbook_reference(section)));
    let headline = format_headline(why);
    Explanation { headline, facts }
}

/// Returns the sentence that states the origin's verdict on this server.
fn format_headline(why: &Why) -> String {
    let (origin, decides) = (&why.origin, &why.deciding_check);
    let (verdict, explanation) = (&decides.verdict, &decides.explanation);
    match (&why.active_override, &why.held_verdict) {
        (Some(it), _) => {
            let (op, action) = (op_display_name(&it.op), describe_action(it));
            format!("{origin} is {op}: override set {action}")
        }
        (_, Some(held)) if held != verdict => {
            format!("{origin} is {held} (held), although its probes say {verdict}: {explanation}")
        }
        _ if !why.local.down.is_empty() => {
            format!("{origin} is {verdict} in the POP, but a check of it is down on this server")
        }
        _ => format!("{origin} is {verdict}: {explanation}"),
    }
}

/// Returns the states that keep this server's table from showing the measured verdict, such as an
/// override, a local Down or the brake.
fn describe_exceptions(why: &Why) -> Vec<Fact> {
    let mut facts = Vec::new();
    let decides = &why.deciding_check;
    if let Some(it) = &why.active_override {
        if it.name != why.origin {
            let scope = format!("applies to all addresses of {}", it.name);
            facts.push(Fact::new("override", scope));
        }
        let measured = format!("{}: {}", decides.verdict, decides.explanation);
        facts.push(Fact::new("measured", measured));
    }
    let local = describe_local_view(&why.local, usize::MAX).into_iter();
    facts.extend(local.map(|it| Fact::new(&it.label, it.text)));
    facts.extend(describe_avoidance(&why.local));
    if let Some(it) = &why.frozen {
        let by = describe_action(it) + ": probe results do not change the tables";
        facts.push(Fact::new("FROZEN", by));
    }
    if decides.held {
        let held = "the owner is withholding new Down verdicts, because the POP's own uplink may \
                    have failed";
        facts.push(Fact::new("BRAKED", held));
    }
    facts
}

/// Returns a fact with one line for each of the origin's checks, and marks the check that determines the
/// verdict with `*`.
fn describe_check_list(why: &Why, combine: &str) -> Fact {
    let rows = why.checks.iter().map(|it| {
        let decides = it.check == why.deciding_check.check;
        vec![
            if decides { "   *" } else { "    " }.to_owned(),
            it.check_name.clone().unwrap_or_default(),
            it.verdict.clone(),
            match it.since_ms {
                0 => String::new(),
                since_ms => format!("for {}", format_age(since_ms)),
            },
            owner_or_none(&it.owner).to_owned(),
            it.explanation.clone(),
        ]
    });
    let table = format_columns(&rows.collect::<Vec<_>>());
    let text = format!(
        "{combine} of these must pass (* determines the verdict):\n{}",
        table.trim_end()
    );
    Fact::new("checks", text)
}

/// Returns the facts about recent failure reports and the probes that they triggered.
fn describe_failure_reports(why: &CheckWhy) -> impl Iterator<Item = Fact> {
    let reported = why.reported.as_ref().map(|it| {
        let text = format!(
            "{} ago by this server's proxy, to {} ({} in the last {})",
            format_age(it.last_ms),
            it.prober,
            count_with_noun(it.count, "report"),
            format_age(it.first_ms)
        );
        Fact::new("reported", text)
    });
    let triggered = why.triggered.as_ref().map(|it| {
        let outcome = match it.outcome.as_deref() {
            Some("pass") => "passed",
            Some(_) => "failed",
            None => "has no result",
        };
        let (at, by) = (format_age(it.at_ms), &it.reported_by);
        let text = format!("{at} ago by a report from {by}; the probe {outcome}");
        Fact::new("triggered", text)
    });
    reported.into_iter().chain(triggered)
}

/// Returns the facts that explain why probes time out, if they do.
pub fn describe_timeout_advice(why: &CheckWhy) -> impl Iterator<Item = Fact> {
    let lines = (why.timeout_advice.iter()).flat_map(|advice| advice.explanation.lines());
    let labels = std::iter::once("timeouts").chain(std::iter::repeat(""));
    labels
        .zip(lines)
        .map(|(label, line)| Fact::new(label, line))
}

/// Returns the section of the runbook for the state that decides the origin's entry on this server.
fn select_runbook_section(why: &Why) -> &str {
    let down = why.local.down.first();
    let states = [
        (why.active_override.is_some(), "operator"),
        (down.is_some(), down.map_or("", select_section)),
        (why.local.cut_off, "WatchfireServerCutOff"),
        (!why.local.unreachable.is_empty(), NO_ORIGIN_REACHABLE),
        (!why.local.unmeasured.is_empty(), UNMEASURED_LOCALLY),
        (why.deciding_check.held, "WatchfireBraked"),
    ];
    let state = states.into_iter().find(|it| it.0);
    state.map_or(&why.deciding_check.reason, |it| it.1)
}

/// Returns the facts that describe a check's host name: its resolved addresses, how long they have
/// been unchanged, and any DNS errors.
fn describe_dns_status(it: &NameStatus) -> Vec<Fact> {
    let address = it.address.as_deref().unwrap_or("none");
    let address = format!("{address} (host name {})", it.name);
    let mut facts = vec![Fact::new("address", address)];
    if !it.probed.is_empty() {
        let last = |at: &AddressStatus| match &at.reason {
            Some(reason) => format!("{} ({reason})", at.address),
            None => at.address.clone(),
        };
        let all: Vec<_> = it.probed.iter().map(last).collect();
        let counts = format!("{} of {} must pass", it.counts, all.join(", "));
        facts = vec![
            Fact::new("host name", &it.name),
            Fact::new("addresses", counts),
        ];
    }
    if !it.addresses.is_empty() {
        let more = match it.left_out {
            0 => String::new(),
            more => format!(", and {more} more"),
        };
        let all = it.addresses.join(", ");
        let resolved = format!("{all}{more} (unchanged for {})", format_age(it.since_ms));
        facts.push(Fact::new("resolved to", resolved));
    }
    if it.counts == "each" {
        let count = it.addresses.len() + it.backups.len() + it.left_out;
        let limit = match count > ENTRIES {
            true => format!("; only {ENTRIES} of the {count} addresses can have an entry"),
            false => String::new(),
        };
        let entries = format!("each permitted address has the entry ORIGIN/ADDRESS:PORT{limit}");
        facts.push(Fact::new("table entries", entries));
    }
    if let Some(source) = &it.source {
        facts.push(Fact::new("resolved via", source));
    }
    if !it.backups.is_empty() {
        facts.push(Fact::new("backups", it.backups.join(", ")));
    }
    if let Some(target) = &it.unresolved_target {
        facts.push(Fact::new("unresolved", target));
    }
    if let Some(since_ms) = it.missing_since_ms {
        let message = format!("DNS has returned no address for {}", format_age(since_ms));
        facts.push(Fact::new("not found", message));
    }
    if let Some(why) = &it.failing {
        let message =
            format!("the last lookup failed, so any previous addresses remain in use: {why}");
        facts.push(Fact::new("resolver", message));
    }
    facts
}

/// Formats the certificate expiry time `ends_ms`, with the number of days until or since then.
pub fn format_certificate_expiry(ends_ms: u64) -> String {
    let days = (i128::from(ends_ms) - i128::from(clock::wall_ms())) / 86_400_000;
    let at = clock::format_rfc3339_millis(ends_ms);
    let days = count_with_noun(days.abs(), "day");
    match ends_ms < clock::wall_ms() {
        true => format!("expired {at} ({days} ago)"),
        false => format!("expires {at} (in {days})"),
    }
}

pub fn owner_or_none(owner: &str) -> &str {
    match owner {
        "" => "none",
        owner => owner,
    }
}

pub fn op_display_name(op: &str) -> &str {
    match op {
        "drain" => "draining",
        op => op,
    }
}

/// The number of an origin's last avoidances that the text lists. `--json` lists all known ones.
const AVOIDANCES_SHOWN: usize = 5;

/// Returns the facts about the origin's early avoidance, and about its last avoidances.
fn describe_avoidance(local: &watchfire_api::LocalStatus) -> Vec<Fact> {
    let scope = |is_local| match is_local {
        true => "on this server",
        false => "in the whole POP",
    };
    let mut facts = Vec::new();
    if let Some(avoided) = local.avoided.first() {
        let cause = match local.recent_avoidances.last() {
            Some(current) if current.ended_ms.is_none() => current.cause.as_str(),
            _ => "probes have failed or are overdue",
        };
        let text = format!("{}, because {cause}", scope(avoided.local));
        facts.push(Fact::new("AVOIDED", text));
    }
    match (local.has_avoidance, &local.avoidance_obstacle) {
        (Some(true), _) => facts.push(Fact::new("avoidance", "on")),
        (_, Some(cause)) => facts.push(Fact::new("avoidance", format!("off, because {cause}"))),
        _ => {}
    }
    let recent = local.recent_avoidances.iter().rev();
    let ended = recent.filter_map(|past| Some((past, past.ended_ms?)));
    for (past, ended_ms) in ended.take(AVOIDANCES_SHOWN) {
        let seconds = ended_ms.saturating_sub(past.began_ms) as f64 / 1_000.0;
        let (age, scope) = (format_age(past.began_ms), scope(past.local));
        let text = format!("{age} ago for {seconds:.1} s {scope}: {}", past.cause);
        facts.push(Fact::new("avoided", text));
    }
    facts
}
