//! `watchfire why`: explains the verdict of an origin. `watchfire top` shows the same text.

use clap::Args;
use watchfire_api::{AddressStatus, AdminCall, CheckWhy, NameStatus, Record, Why, WhyAsked};
use watchfire_host::per_address::ENTRIES;

use super::answer::{Failure, print_json};
use super::asking::AgentQuery;
use super::history::{line, moment, time};
use super::probes;
use super::text::{ago, because, columns, counted, runbook_section, until};
use crate::clock;

#[derive(Args)]
#[command(after_help = "Examples:\n  \
                        watchfire why shop-1\n  \
                        watchfire why shop-1 --at 03:12\n\n\
                        Exit status:\n  \
                        0  the verdict was explained\n  \
                        1  the agent has no record of the origin at the time given with --at\n  \
                        2  the request was rejected, or the agent is unreachable")]
pub(super) struct WhyOptions {
    /// Name of the origin, as defined in the origins file
    origin: String,
    /// Show the verdict at an earlier TIME, which is a UTC time of day (03:12), a timestamp
    /// (2026-01-31T03:12:00Z) or a duration before now (2h)
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Option<u64>,
    #[command(flatten)]
    asking: AgentQuery,
}

/// How much of what is kept is told, the newest of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Most {
    pub(super) transitions: usize,
    pub(super) probes: usize,
}

impl Most {
    /// What fits a page; `--json` has all.
    const PAGE: Self = Self {
        transitions: 10,
        probes: 5,
    };

    /// All of it.
    pub(super) const ALL: Self = Self {
        transitions: usize::MAX,
        probes: usize::MAX,
    };
}

pub(super) fn why(options: &WhyOptions) -> Result<(), Failure> {
    if let Some(at_ms) = options.at.filter(|at_ms| *at_ms > clock::wall_ms()) {
        let what = format!("the time {} is in the future", time(at_ms));
        return Err(Failure::Error(format!(
            "{what}\n  help: omit --at to see the current verdict"
        )));
    }
    let verb = AdminCall::Why(WhyAsked {
        origin: options.origin.clone(),
        at_ms: options.at,
    });
    let answer = options.asking.ask(&verb)?;
    let why: Why = serde_json::from_value(answer.clone())?;
    let is_kept = options.at.is_none() || !why.history.is_empty();
    if options.asking.format.json {
        print_json(&answer)?;
    } else {
        let lines = match options.at {
            Some(at_ms) if is_kept => then(&why, at_ms),
            Some(at_ms) => vec![format!(
                "this agent has no recorded verdict for {} at or before {}",
                why.origin,
                time(at_ms)
            )],
            None => story(&why, Most::PAGE),
        };
        for line in lines {
            say!("{line}");
        }
    }
    if is_kept { Ok(()) } else { Err(Failure::No) }
}

/// What there is to tell of an origin now.
pub(super) fn story(why: &Why, most: Most) -> Vec<String> {
    let mut lines = headlines(why);
    let decides = &why.decides;
    let since = match decides.since_ms {
        0 => "no verdict yet".to_owned(),
        since_ms => format!("{} ago", ago(since_ms)),
    };
    lines.push(fact("since", &since));
    lines.push(fact("owner", or_nobody(&decides.owner)));
    match why.told_by.as_deref() {
        None => {}
        Some("added") => lines.push(fact(
            "source",
            "added to this agent at run time (see `watchfire origin added`)",
        )),
        Some(url) => lines.push(fact("source", url)),
    }
    if let Some(combine) = &why.combine {
        lines.extend(each(why, combine));
    }
    lines.push(fact(
        "check",
        &format!("{} (ID {})", decides.definition, decides.check),
    ));
    if let Some(it) = &decides.resolved {
        lines.extend(name(it));
    }
    let probed = match (decides.probed_here, decides.owner.as_str()) {
        (true, _) => "this agent",
        (false, "") => "no agent",
        (false, _) => "another agent",
    };
    lines.push(fact("probed by", probed));
    if let Some(ends_ms) = decides.certificate_ends_ms {
        lines.push(fact("certificate", &ends(ends_ms)));
    }
    lines.push(fact("owner ranking", &decides.ranks.join(", ")));
    if !decides.shared_with.is_empty() {
        lines.push(fact("shared with", &decides.shared_with.join(", ")));
    }
    lines.extend(reports(decides));
    lines.extend(timeouts(decides));
    lines.push(runbook(&decides.reason));
    lines.extend(probes::story(decides, most.probes));
    lines.extend(transitions(&why.history, most.transitions));
    lines
}

/// What tables show, and whatever keeps them from showing what is measured.
fn headlines(why: &Why) -> Vec<String> {
    let mut lines = Vec::new();
    let decides = &why.decides;
    match &why.operator {
        Some(it) => {
            lines.push(format!(
                "{} is {}: override set by {} {} ago{}{}",
                why.origin,
                shown_as(&it.op),
                it.who,
                ago(it.at_ms),
                until(it.until_ms),
                because(&it.why)
            ));
            if it.name != why.origin {
                let scope = format!("applies to all addresses of {}", it.name);
                lines.push(fact("override", &scope));
            }
            lines.push(fact(
                "measured",
                &format!("{}: {}", decides.verdict, decides.because),
            ));
        }
        None => lines.push(format!(
            "{} is {}: {}",
            why.origin, decides.verdict, decides.because
        )),
    }
    if let Some(it) = &why.frozen {
        let by = format!(
            "by {} {} ago{}{}: probe results do not change the tables",
            it.who,
            ago(it.at_ms),
            until(it.until_ms),
            because(&it.why)
        );
        lines.push(fact("FROZEN", &by));
    }
    if decides.held {
        let held = format!(
            "the owner is withholding new Down verdicts, because the POP's own uplink may have \
             failed (see {})",
            runbook_section("WatchfireBraked")
        );
        lines.push(fact("BRAKED", &held));
    }
    lines
}

/// Each of an origin's checks, the one that decides marked.
fn each(why: &Why, combine: &str) -> Vec<String> {
    let mut lines = vec![fact(
        "checks",
        &format!("{combine} of these must pass (* determines the verdict):"),
    )];
    let rows = why.checks.iter().map(|it| {
        let decides = it.check == why.decides.check;
        vec![
            if decides { "   *" } else { "    " }.to_owned(),
            it.called.clone().unwrap_or_default(),
            it.verdict.clone(),
            match it.since_ms {
                0 => String::new(),
                since_ms => format!("for {}", ago(since_ms)),
            },
            or_nobody(&it.owner).to_owned(),
            it.because.clone(),
        ]
    });
    let table = columns(&rows.collect::<Vec<_>>());
    lines.extend(table.lines().map(str::to_owned));
    lines
}

/// What was known at a moment that has passed; nothing if nothing is kept of it.
fn then(why: &Why, at_ms: u64) -> Vec<String> {
    let last = &why.decides;
    let at = time(at_ms);
    let mut lines = vec![
        format!(
            "{} was measured {} at {at}: {}",
            why.origin, last.verdict, last.reason
        ),
        fact("since", &time(last.since_ms)),
        fact("owner", or_nobody(&last.owner)),
    ];
    lines.extend(timeouts(last));
    lines.push(runbook(&last.reason));
    if let Some(it) = &why.operator {
        let by = format!(
            "{}, set by {} at {}{}{}",
            shown_as(&it.op),
            it.who,
            time(it.at_ms),
            until(it.until_ms),
            because(&it.why)
        );
        lines.insert(1, fact("OVERRIDE", &by));
    }
    if let Some(it) = &why.frozen {
        let by = format!(
            "by {} at {}{}{}: probe results did not change the tables",
            it.who,
            time(it.at_ms),
            until(it.until_ms),
            because(&it.why)
        );
        lines.insert(1, fact("FROZEN", &by));
    }
    lines.extend(probes::story(&why.decides, Most::PAGE.probes));
    lines.extend(transitions(&why.history, Most::PAGE.transitions));
    lines
}

fn fact(what: &str, value: &str) -> String {
    format!("  {what:<13} {value}")
}

/// Returns the lines about recent failure reports and the probes that they triggered.
fn reports(why: &CheckWhy) -> impl Iterator<Item = String> {
    let reported = why.reported.as_ref().map(|it| {
        let text = format!(
            "{} ago by this server's proxy, to {} ({} in the last {})",
            ago(it.last_ms),
            it.prober,
            counted(it.count, "report"),
            ago(it.first_ms)
        );
        fact("reported", &text)
    });
    let triggered = why.triggered.as_ref().map(|it| {
        let outcome = match it.outcome.as_deref() {
            Some("pass") => "passed",
            Some(_) => "failed",
            None => "has no result",
        };
        let (at, by) = (ago(it.at_ms), &it.reported_by);
        let text = format!("{at} ago by a report from {by}; the probe {outcome}");
        fact("triggered", &text)
    });
    reported.into_iter().chain(triggered)
}

/// Returns the lines that explain why probes time out, if they do.
fn timeouts(why: &CheckWhy) -> impl Iterator<Item = String> {
    let lines = (why.timeout_advice.iter()).flat_map(|advice| advice.explanation.lines());
    let labels = std::iter::once("timeouts").chain(std::iter::repeat(""));
    labels.zip(lines).map(|(label, line)| fact(label, line))
}

fn runbook(reason: &str) -> String {
    fact("runbook", &runbook_section(reason))
}

/// A name, where it is, and since when.
fn name(it: &NameStatus) -> Vec<String> {
    let address = it.address.as_deref().unwrap_or("none");
    let mut lines = vec![fact(
        "address",
        &format!("{address} (host name {})", it.name),
    )];
    if !it.probed.is_empty() {
        let last = |at: &AddressStatus| match &at.reason {
            Some(reason) => format!("{} ({reason})", at.address),
            None => at.address.clone(),
        };
        let all: Vec<_> = it.probed.iter().map(last).collect();
        let counts = format!("{} of {} must pass", it.counts, all.join(", "));
        lines = vec![fact("host name", &it.name), fact("addresses", &counts)];
    }
    if !it.addresses.is_empty() {
        let more = match it.left_out {
            0 => String::new(),
            more => format!(", and {more} more"),
        };
        let all = it.addresses.join(", ");
        let resolved = format!("{all}{more} (unchanged for {})", ago(it.since_ms));
        lines.push(fact("resolved to", &resolved));
    }
    if it.counts == "each" {
        let count = it.addresses.len() + it.backups.len() + it.left_out;
        let limit = match count > ENTRIES {
            true => format!("; only {ENTRIES} of the {count} addresses can have an entry"),
            false => String::new(),
        };
        let entries = format!("each permitted address has the entry ORIGIN/ADDRESS:PORT{limit}");
        lines.push(fact("table entries", &entries));
    }
    if let Some(source) = &it.source {
        lines.push(fact("resolved via", source));
    }
    if !it.backups.is_empty() {
        lines.push(fact("backups", &it.backups.join(", ")));
    }
    if let Some(target) = &it.unresolved_target {
        lines.push(fact("unresolved", target));
    }
    if let Some(since_ms) = it.missing_since_ms {
        let said = format!("DNS has returned no address for {}", ago(since_ms));
        lines.push(fact("not found", &said));
    }
    if let Some(why) = &it.failing {
        let said =
            format!("the last lookup failed, so any previous addresses remain in use: {why}");
        lines.push(fact("resolver", &said));
    }
    lines
}

/// When a certificate ends, and in how many days.
pub(super) fn ends(ends_ms: u64) -> String {
    let days = (i128::from(ends_ms) - i128::from(crate::clock::wall_ms())) / 86_400_000;
    let (at, days) = (time(ends_ms), counted(days.abs(), "day"));
    match ends_ms < clock::wall_ms() {
        true => format!("expired {at} ({days} ago)"),
        false => format!("expires {at} (in {days})"),
    }
}

/// The last transitions, the newest first.
fn transitions(history: &[Record], most: usize) -> Vec<String> {
    let mut lines = Vec::new();
    if !history.is_empty() {
        lines.push(String::new());
        lines.push("recent transitions, newest first:".to_owned());
    }
    let newest = history.iter().rev().take(most);
    lines.extend(newest.map(|record| format!("  {}", line(record, false))));
    lines
}

fn or_nobody(owner: &str) -> &str {
    match owner {
        "" => "none",
        owner => owner,
    }
}

pub(super) fn shown_as(op: &str) -> &str {
    match op {
        "drain" => "draining",
        op => op,
    }
}
