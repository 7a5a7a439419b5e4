//! `watchfire origin`, `freeze` and `unfreeze`: override or freeze verdicts across the POP.

use std::collections::BTreeSet;
use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::time::Duration;

use clap::{Args, Subcommand};
use glob::Pattern;
use serde_json::json;
use watchfire_api::{AdminCall, Done, OverrideRequest, OverrideStatus, OverridesQuery};
use watchfire_core::limits::NAMES_PER_DECISION;

use super::answer::{Failure, print_json};
use super::asking::AgentQuery;
use super::text::{ago, columns, counted};
use super::why::shown_as;
use super::{added, report};
use crate::clock;

#[derive(Subcommand)]
pub(super) enum OriginVerb {
    /// Mark origins as Down on all servers, regardless of probe results.
    ///
    /// Proxies stop using an origin that is Down. The agents continue to probe the origin, and
    /// `watchfire why` shows the measured verdict.
    Down(Decide),
    /// Mark origins as Up on all servers, regardless of probe results.
    ///
    /// Proxies use an origin that is marked as Up even if its probes fail. The agents continue to
    /// probe the origin, and `watchfire why` shows the measured verdict.
    Up(Decide),
    /// Mark origins as draining on all servers, regardless of probe results.
    ///
    /// Proxies send no new requests to a draining origin, but requests in progress can complete.
    Drain(Decide),
    /// Remove overrides, so that probe results determine the verdicts again.
    Auto(Auto),
    /// List the active overrides.
    List(ListOverrides),
    /// Add an origin to the local agent, or replace an origin that was added earlier.
    ///
    /// The agent saves the origin in its state directory, so the origin persists across restarts.
    /// Added origins are not copied to other agents. Run `watchfire origin add` on every server
    /// that needs the origin.
    Add(added::Add),
    /// Remove an origin that was added with `watchfire origin add`.
    ///
    /// This subcommand affects only the local agent. To remove an origin that is defined in an
    /// origins file, edit that file instead.
    Remove(added::Remove),
    /// List the origins that were added to the local agent with `watchfire origin add`.
    Added(AgentQuery),
    /// Report failed requests to origins, so that they are probed immediately.
    ///
    /// A report only brings the next probe forward, and the probes still decide the verdict. The
    /// local agent must have a `[reports]` section. The agents drop repeated reports about the same
    /// origin, so success does not guarantee a probe.
    Report(report::Report),
}

/// What is said with a decision, and to whom.
#[derive(Args)]
pub(super) struct Attribution {
    /// Record TEXT as the reason for this action, for other operators to read
    #[arg(long, value_name = "TEXT", default_value = "")]
    why: String,
    #[command(flatten)]
    pub(super) asking: AgentQuery,
}

/// How a decision is made.
#[derive(Args)]
pub(super) struct DecisionOptions {
    /// List the origins that would be affected, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt that appears when more than one origin is affected
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    words: Attribution,
}

#[derive(Args)]
#[command(
    after_help = "An override normally reaches all servers within a second, and it persists \
                  across restarts of the agents. A new override for an origin replaces the \
                  previous one. To remove an override, run `watchfire origin auto`.\n\n\
                  Examples:\n  \
                  watchfire origin drain shop-1 --for 2h --why \"replacing disks\"\n  \
                  watchfire origin down 'shop-*' --dry-run\n\n\
                  Exit status:\n  \
                  0  the override was applied, or the dry run succeeded\n  \
                  1  you declined the confirmation prompt\n  \
                  2  the request was rejected, or the agent is unreachable"
)]
pub(super) struct Decide {
    /// Origin names, or patterns such as 'shop-*'
    ///
    /// A pattern matches only the origins that exist when you run the command. An exact name is
    /// accepted even if the origin is not configured yet, and the override applies once the origin
    /// is added.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Remove the override automatically after the duration TIME, such as 30m or 2h (by default,
    /// the override does not expire)
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    lasts: Option<Duration>,
    #[command(flatten)]
    manner: DecisionOptions,
}

#[derive(Args)]
pub(super) struct Auto {
    /// Origin names, or patterns such as 'shop-*' that are matched against the active overrides
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    manner: DecisionOptions,
}

#[derive(Args)]
pub(super) struct ListOverrides {
    /// Also list each origin's most recent override if that override has expired or was removed
    #[arg(long)]
    ended: bool,
    #[command(flatten)]
    asking: AgentQuery,
}

#[derive(Args)]
#[command(after_help = "Example:\n  watchfire freeze --for 1h --why \"carrier maintenance\"")]
pub(super) struct Freeze {
    /// End the freeze automatically after the duration TIME, such as 30m or 2h (by default, the
    /// freeze does not expire)
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    lasts: Option<Duration>,
    #[command(flatten)]
    words: Attribution,
}

#[derive(Args)]
pub(super) struct Unfreeze {
    #[command(flatten)]
    words: Attribution,
}

/// Names that are shown before an operator is asked.
const SHOWN: usize = 100;

pub(super) fn run(verb: &OriginVerb) -> Result<(), Failure> {
    match verb {
        OriginVerb::Down(options) => decide("down", &options.names, options.lasts, &options.manner),
        OriginVerb::Up(options) => decide("up", &options.names, options.lasts, &options.manner),
        OriginVerb::Drain(options) => {
            decide("drain", &options.names, options.lasts, &options.manner)
        }
        OriginVerb::Auto(options) => decide("auto", &options.names, None, &options.manner),
        OriginVerb::List(options) => list(options),
        OriginVerb::Add(options) => added::add(options),
        OriginVerb::Remove(options) => added::remove(options),
        OriginVerb::Added(asking) => added::list(asking),
        OriginVerb::Report(options) => report::run(options),
    }
}

pub(super) fn freeze(options: &Freeze) -> Result<(), Failure> {
    let done = wish(&options.words, "freeze", &[], options.lasts)?;
    if options.words.asking.format.json {
        return print_json(&done);
    }
    say!("the POP is frozen{}", until(&done));
    warn(&done);
    Ok(())
}

pub(super) fn unfreeze(options: &Unfreeze) -> Result<(), Failure> {
    let done = wish(&options.words, "auto", &[], None)?;
    if options.words.asking.format.json {
        return print_json(&done);
    }
    say!("the POP is no longer frozen");
    warn(&done);
    Ok(())
}

fn decide(
    op: &str,
    asked: &[String],
    lasts: Option<Duration>,
    manner: &DecisionOptions,
) -> Result<(), Failure> {
    let names = expand(op, asked, &manner.words.asking)?;
    let what = describe(op, names.len(), lasts);
    let json = manner.words.asking.format.json;
    if manner.dry_run {
        if json {
            return print_json(&json!({ "dry_run": true, "op": op, "names": names }));
        }
        say!("dry run: would {what}:");
        show(&names, usize::MAX);
        return Ok(());
    }
    if names.len() > 1 && !manner.yes {
        confirm(&what, &names)?;
    }
    let mut done: Vec<Done> = Vec::new();
    for part in names.chunks(NAMES_PER_DECISION) {
        let part = wish(&manner.words, op, part, lasts);
        let part = part.map_err(|error| after(error, done.len() * NAMES_PER_DECISION));
        done.push(part?);
    }
    if json {
        return print_json(&json!({ "op": op, "names": names, "decisions": done }));
    }
    let Some(first) = done.first() else {
        return Ok(());
    };
    let subject = match names.as_slice() {
        [name] => name.clone(),
        names => counted(names.len(), "origin"),
    };
    match op {
        "auto" => say!("{subject}: override removed"),
        op => say!("{subject}: marked as {}{}", shown_as(op), until(first)),
    }
    for done in &done {
        warn(done);
    }
    Ok(())
}

/// Describes an override of `count` origins, such as "mark 2 origins as down for 1h".
fn describe(op: &str, count: usize, lasts: Option<Duration>) -> String {
    let origins = counted(count, "origin");
    let duration = lasts.map_or_else(String::new, |lasts| {
        format!(" for {}", humantime::format_duration(lasts))
    });
    match op {
        "auto" => format!("remove the override of {origins}"),
        op => format!("mark {origins} as {}{duration}", shown_as(op)),
    }
}

/// An error that came when part of a long list was decided already.
fn after(error: Failure, decided: usize) -> Failure {
    match error {
        Failure::Error(error) if decided > 0 => Failure::Error(format!(
            "{error}\n  \
             note: the change was already applied to the first {decided} origins"
        )),
        other => other,
    }
}

fn list(options: &ListOverrides) -> Result<(), Failure> {
    let ended = options.ended;
    let answer = options
        .asking
        .ask(&AdminCall::Overrides(OverridesQuery { ended }))?;
    if options.asking.format.json {
        return print_json(&json!({ "overrides": answer }));
    }
    let all: Vec<OverrideStatus> = serde_json::from_value(answer)?;
    if all.is_empty() {
        say!("no overrides");
        return Ok(());
    }
    let head = ["ORIGIN", "OVERRIDE", "SINCE", "UNTIL", "BY", "WHY"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for it in all {
        let mut op = it.op;
        if !it.in_force && op != "auto" {
            op += " (ended)";
        }
        let name = match it.name.as_str() {
            "" => "(entire POP)".to_owned(),
            name if it.known_here => name.to_owned(),
            name => format!("{name} (not configured on this agent)"),
        };
        let since = format!("{} ago", ago(it.at_ms));
        let until = it.until_ms.map_or_else(|| "-".to_owned(), when);
        rows.push(vec![name, op, since, until, it.who, it.why]);
    }
    say!("{}", columns(&rows).trim_end());
    Ok(())
}

/// The names that are meant. A pattern is expanded here and now; what is added
/// to the configuration later is not part of the decision.
fn expand(op: &str, asked: &[String], asking: &AgentQuery) -> Result<Vec<String>, Failure> {
    let is_pattern = |name: &&String| name.contains(['*', '?', '[']);
    let mut known: Vec<String> = Vec::new();
    if asked.iter().any(|name| is_pattern(&name)) {
        let mut names = Vec::new();
        if op != "auto" {
            names = serde_json::from_value(asking.ask(&AdminCall::Origins)?)?;
        }
        let overrides = asking.ask(&AdminCall::Overrides(OverridesQuery { ended: false }))?;
        let overrides: Vec<OverrideStatus> = serde_json::from_value(overrides)?;
        names.extend(overrides.into_iter().map(|it| it.name));
        known = names;
        known.retain(|name| !name.is_empty());
    }
    let mut names = BTreeSet::new();
    for name in asked {
        if !is_pattern(&name) || known.contains(name) {
            names.insert(name.clone());
            continue;
        }
        let pattern = Pattern::new(name).map_err(|error| {
            Failure::Error(format!(
                "invalid pattern \"{name}\": {error}\n  \
                 help: * matches any text and ? matches one character; write [*] to match a \
                 literal asterisk"
            ))
        })?;
        let before = names.len();
        let mut fits = known
            .iter()
            .filter(|known| pattern.matches(known))
            .peekable();
        let any = fits.peek().is_some();
        names.extend(fits.cloned());
        if !any && names.len() == before {
            let (of, list) = match op {
                "auto" => ("active override", "origin list"),
                _ => ("origin on this agent", "table dump"),
            };
            return Err(Failure::Error(format!(
                "no {of} matches \"{name}\"\n  \
                 help: run `watchfire {list}` to see the names"
            )));
        }
    }
    Ok(names.into_iter().collect())
}

pub(super) fn wish(
    words: &Attribution,
    op: &str,
    names: &[String],
    lasts: Option<Duration>,
) -> Result<Done, Failure> {
    let for_ms = lasts.map(|lasts| u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX));
    if for_ms == Some(0) {
        return Err(Failure::Error(
            "the duration given with --for must be at least 1ms".into(),
        ));
    }
    let verb = AdminCall::Decide(OverrideRequest {
        op: op.to_owned(),
        names: names.to_vec(),
        for_ms,
        why: words.why.clone(),
    });
    Ok(serde_json::from_value(words.asking.ask(&verb)?)?)
}

fn confirm(what: &str, names: &[String]) -> Result<(), Failure> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Err(Failure::Error(format!(
            "confirmation is required to {what}, but standard input is not a terminal\n  \
             help: preview the affected origins with --dry-run, then confirm with --yes"
        )));
    }
    show(names, SHOWN);
    write!(std::io::stderr(), "This will {what}. Continue? [y/N] ")?;
    let mut line = String::new();
    stdin.lock().read_line(&mut line)?;
    match line.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::No),
    }
}

fn show(names: &[String], most: usize) {
    for name in names.iter().take(most) {
        say!("  {name}");
    }
    if names.len() > most {
        say!("  and {} more", names.len() - most);
    }
}

pub(super) fn until(done: &Done) -> String {
    done.until_ms
        .map_or_else(String::new, |ms| format!(" until {}", when(ms)))
}

pub(super) fn when(ms: u64) -> String {
    clock::seconds_in_words(ms)
}

pub(super) fn warn(done: &Done) {
    if let Some(warning) = &done.warning {
        say_to_stderr!("warning: {warning}");
    }
    if !done.unknown_here.is_empty() {
        let names = done.unknown_here.join(", ");
        say_to_stderr!(
            "warning: the change was saved, but these origins are not configured on \
             this server: {names}"
        );
    }
    if done.until_ms.is_some() && done.clocks < watchfire_core::overrides::CLOCKS {
        say_to_stderr!(
            "warning: the expiry time is based on only {}; the POP needs at least 3 to detect a \
             wrong clock",
            counted(done.clocks, "server clock")
        );
    }
}
