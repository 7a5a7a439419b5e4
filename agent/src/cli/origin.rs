//! `watchfire origin`, `freeze` and `unfreeze`: override or freeze verdicts across the POP.

use std::collections::BTreeSet;
use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::time::Duration;

use clap::{Args, Subcommand};
use glob::Pattern;
use serde_json::json;
use watchfire_api::{AdminCall, OverrideRequest, OverrideResponse, OverrideStatus, OverridesQuery};
use watchfire_core::limits::NAMES_PER_OVERRIDE;
use watchfire_daemon::clock;
use watchfire_daemon::explanation::op_display_name;

use super::client::ClientOptions;
use super::output::{Failure, print_json};
use super::text::{count_with_noun, format_age, format_expiry_suffix, format_table};
use super::{added_origins, report};

#[derive(Subcommand)]
pub(super) enum OriginCommand {
    /// Mark origins as Down on all servers, regardless of probe results.
    ///
    /// Proxies stop using an origin that is Down. The agents continue to probe the origin, and
    /// `watchfire why` shows the measured verdict.
    Down(OverrideOptions),
    /// Mark origins as Up on all servers, regardless of probe results.
    ///
    /// Proxies use an origin that is marked as Up even if its probes fail. The agents continue to
    /// probe the origin, and `watchfire why` shows the measured verdict.
    Up(OverrideOptions),
    /// Mark origins as draining on all servers, regardless of probe results.
    ///
    /// Proxies balance no new requests to a draining origin, and requests in progress can complete.
    /// HAProxy keeps sending it the requests of its sticky sessions; `origin down` moves those too.
    Drain(OverrideOptions),
    /// Remove overrides, so that probe results determine the verdicts again.
    Auto(Auto),
    /// List the active overrides.
    List(ListOverrides),
    /// Add an origin to the local agent, or replace an origin that was added earlier.
    ///
    /// The agent saves the origin in its state directory, so the origin persists across restarts.
    /// Added origins are not copied to other agents. Run `watchfire origin add` on every server
    /// that needs the origin.
    Add(added_origins::Add),
    /// Remove an origin that was added with `watchfire origin add`.
    ///
    /// This subcommand affects only the local agent. To remove an origin that is defined in an
    /// origins file, edit that file instead.
    Remove(added_origins::Remove),
    /// List the origins that were added to the local agent with `watchfire origin add`.
    Added(ClientOptions),
    /// Report failed requests to origins, so that they are probed immediately.
    ///
    /// A report only brings the next probe forward, and the probes still decide the verdict. The
    /// local agent must have a `[reports]` section. The agents drop repeated reports about the same
    /// origin, so success does not guarantee a probe.
    Report(report::Report),
}

/// The reason to record with an override, and the agent to send the override to.
#[derive(Args)]
pub(super) struct Attribution {
    /// Record TEXT as the reason for this action, for other operators to read
    #[arg(long, value_name = "TEXT", default_value = "")]
    why: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

impl Attribution {
    /// Prints the agent's response `done` as JSON, or else calls `print_text` and prints the
    /// warnings in `done`.
    pub(super) fn print_response(
        &self,
        done: &OverrideResponse,
        print_text: impl FnOnce(),
    ) -> Result<(), Failure> {
        if self.client.format.json {
            return print_json(done);
        }
        print_text();
        print_override_warnings(done);
        Ok(())
    }
}

/// The options that preview or confirm an override of origins.
#[derive(Args)]
pub(super) struct ConfirmOptions {
    /// List the origins that would be affected, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt that appears when more than one origin is affected
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    attribution: Attribution,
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
pub(super) struct OverrideOptions {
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
    decision: ConfirmOptions,
}

#[derive(Args)]
pub(super) struct Auto {
    /// Origin names, or patterns such as 'shop-*' that are matched against the active overrides
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    decision: ConfirmOptions,
}

#[derive(Args)]
pub(super) struct ListOverrides {
    /// Also list each origin's most recent override if that override has expired or was removed
    #[arg(long)]
    ended: bool,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Args)]
#[command(after_help = "Example:\n  watchfire freeze --for 1h --why \"carrier maintenance\"")]
pub(super) struct Freeze {
    /// End the freeze automatically after the duration TIME, such as 30m or 2h (by default, the
    /// freeze does not expire)
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    lasts: Option<Duration>,
    #[command(flatten)]
    attribution: Attribution,
}

/// The maximum number of origin names that are listed before the confirmation prompt.
const MAX_PROMPT_NAMES: usize = 100;

pub(super) fn run_origin_command(subcommand: &OriginCommand) -> Result<(), Failure> {
    match subcommand {
        OriginCommand::Down(it) => override_origins("down", &it.names, it.lasts, &it.decision),
        OriginCommand::Up(it) => override_origins("up", &it.names, it.lasts, &it.decision),
        OriginCommand::Drain(it) => override_origins("drain", &it.names, it.lasts, &it.decision),
        OriginCommand::Auto(it) => override_origins("auto", &it.names, None, &it.decision),
        OriginCommand::List(options) => list_overrides(options),
        OriginCommand::Add(options) => added_origins::add_origin(options),
        OriginCommand::Remove(options) => added_origins::remove_added_origin(options),
        OriginCommand::Added(client) => added_origins::list_added_origins(client),
        OriginCommand::Report(options) => report::send_failure_reports(options),
    }
}

pub(super) fn run_freeze_command(Freeze { lasts, attribution }: &Freeze) -> Result<(), Failure> {
    let done = send_override(attribution, "freeze", &[], *lasts)?;
    let expiry = format_expiry_suffix(done.until_ms);
    attribution.print_response(&done, || outln!("the POP is frozen{expiry}"))
}

pub(super) fn run_unfreeze_command(attribution: &Attribution) -> Result<(), Failure> {
    let done = send_override(attribution, "auto", &[], None)?;
    attribution.print_response(&done, || outln!("the POP is no longer frozen"))
}

fn override_origins(
    op: &str,
    patterns: &[String],
    lasts: Option<Duration>,
    decision: &ConfirmOptions,
) -> Result<(), Failure> {
    let names = expand_name_patterns(op, patterns, &decision.attribution.client)?;
    let message = describe_override(op, names.len(), lasts);
    let json = decision.attribution.client.format.json;
    if decision.dry_run {
        if json {
            return print_json(&json!({ "dry_run": true, "op": op, "names": names }));
        }
        outln!("dry run: would {message}:");
        print_names(&names, usize::MAX);
        return Ok(());
    }
    if names.len() > 1 && !decision.yes {
        prompt_for_confirmation(&message, &names)?;
    }
    let mut done: Vec<OverrideResponse> = Vec::new();
    for part in names.chunks(NAMES_PER_OVERRIDE) {
        let applied = done.len() * NAMES_PER_OVERRIDE;
        let response = send_override(&decision.attribution, op, part, lasts);
        done.push(response.map_err(|error| add_partial_success_note(error, applied))?);
    }
    if json {
        return print_json(&json!({ "op": op, "names": names, "decisions": done }));
    }
    // Each batch repeats a warning about the agent.
    let mut warnings = BTreeSet::new();
    for done in &mut done {
        done.warning
            .take_if(|warning| !warnings.insert(warning.clone()));
    }
    let Some(first) = done.first() else {
        return Ok(());
    };
    let subject = match names.as_slice() {
        [name] => name.clone(),
        names => count_with_noun(names.len(), "origin"),
    };
    let expiry = format_expiry_suffix(first.until_ms);
    match op {
        "auto" => outln!("{subject}: override removed"),
        op => outln!("{subject}: marked as {}{expiry}", op_display_name(op)),
    }
    done.iter().for_each(print_override_warnings);
    Ok(())
}

/// Describes an override of `count` origins, such as "mark 2 origins as down for 1h".
fn describe_override(op: &str, count: usize, lasts: Option<Duration>) -> String {
    let origins = count_with_noun(count, "origin");
    let duration = lasts.map_or_else(String::new, |lasts| {
        format!(" for {}", humantime::format_duration(lasts))
    });
    match op {
        "auto" => format!("remove the override of {origins}"),
        op => format!("mark {origins} as {}{duration}", op_display_name(op)),
    }
}

/// Appends a note to `error` if the override was already applied to `decided` origins in earlier
/// batches.
fn add_partial_success_note(error: Failure, decided: usize) -> Failure {
    match error {
        Failure::Error(error) if decided > 0 => Failure::Error(format!(
            "{error}\n  \
             note: the change was already applied to the first {decided} origins"
        )),
        other => other,
    }
}

fn list_overrides(ListOverrides { ended, client }: &ListOverrides) -> Result<(), Failure> {
    let call = AdminCall::Overrides(OverridesQuery { ended: *ended });
    let answer: serde_json::Value = client.fetch(&call)?;
    if client.format.json {
        return print_json(&json!({ "overrides": answer }));
    }
    let all: Vec<OverrideStatus> = serde_json::from_value(answer)?;
    if all.is_empty() {
        outln!("no overrides");
        return Ok(());
    }
    let head = ["ORIGIN", "OVERRIDE", "SINCE", "UNTIL", "BY", "WHY"];
    let rows = all.into_iter().map(|it| {
        let mut op = it.op.clone();
        if !it.in_force && op != "auto" {
            op += " (ended)";
        }
        let name = match it.name.as_str() {
            "" => "(entire POP)".to_owned(),
            name if it.known_here => name.to_owned(),
            name => format!("{name} (not configured on this agent)"),
        };
        [vec![name, op], format_override_cells(it)].concat()
    });
    outln!("{}", format_table(&head, rows));
    Ok(())
}

/// Returns the cells of the columns SINCE, UNTIL, BY and WHY.
pub(super) fn format_override_cells(status: OverrideStatus) -> Vec<String> {
    let since = format!("{} ago", format_age(status.at_ms));
    let until = status.until_ms.map(clock::format_rfc3339_seconds);
    let until = until.unwrap_or_else(|| "-".to_owned());
    vec![since, until, status.author, status.reason]
}

/// Returns the sorted origin names that `patterns` select. Names without wildcards are kept as they
/// are.
///
/// Patterns are expanded only once, so the override does not cover origins that are configured
/// later.
fn expand_name_patterns(
    op: &str,
    patterns: &[String],
    client: &ClientOptions,
) -> Result<Vec<String>, Failure> {
    let is_pattern = |name: &&String| name.contains(['*', '?', '[']);
    let mut known: Vec<String> = Vec::new();
    if patterns.iter().any(|name| is_pattern(&name)) {
        if op != "auto" {
            known = client.fetch(&AdminCall::Origins)?;
        }
        let overrides: Vec<OverrideStatus> =
            client.fetch(&AdminCall::Overrides(OverridesQuery { ended: false }))?;
        known.extend(overrides.into_iter().map(|it| it.name));
        known.retain(|name| !name.is_empty());
    }
    let mut names = BTreeSet::new();
    for name in patterns {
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
        let matching = Vec::from_iter(known.iter().filter(|it| pattern.matches(it)).cloned());
        if matching.is_empty() {
            let (of, list) = match op {
                "auto" => ("active override", "origin list"),
                _ => ("origin on this agent", "table dump"),
            };
            return Err(Failure::Error(format!(
                "no {of} matches \"{name}\"\n  \
                 help: run `watchfire {list}` to see the names"
            )));
        }
        names.extend(matching);
    }
    Ok(names.into_iter().collect())
}

/// Sends the override operation `op` for `names` to the agent, and returns the agent's response.
/// The override expires after `lasts`, if that is set.
pub(super) fn send_override(
    attribution: &Attribution,
    op: &str,
    names: &[String],
    lasts: Option<Duration>,
) -> Result<OverrideResponse, Failure> {
    let for_ms = lasts.map(|lasts| u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX));
    if for_ms == Some(0) {
        return Err("the duration given with --for must be at least 1ms".into());
    }
    let call = AdminCall::Override(OverrideRequest {
        op: op.to_owned(),
        names: names.to_vec(),
        for_ms,
        reason: attribution.why.clone(),
    });
    attribution.client.fetch(&call)
}

fn prompt_for_confirmation(message: &str, names: &[String]) -> Result<(), Failure> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Err(Failure::Error(format!(
            "confirmation is required to {message}, but standard input is not a terminal\n  \
             help: preview the affected origins with --dry-run, then confirm with --yes"
        )));
    }
    print_names(names, MAX_PROMPT_NAMES);
    write!(std::io::stderr(), "This will {message}. Continue? [y/N] ")?;
    let mut line = String::new();
    stdin.lock().read_line(&mut line)?;
    match line.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::Negative),
    }
}

fn print_names(names: &[String], limit: usize) {
    for name in names.iter().take(limit) {
        outln!("  {name}");
    }
    if names.len() > limit {
        outln!("  and {} more", names.len() - limit);
    }
}

fn print_override_warnings(done: &OverrideResponse) {
    if let Some(warning) = &done.warning {
        errln!("warning: {warning}");
    }
    if !done.unknown_here.is_empty() {
        let names = done.unknown_here.join(", ");
        errln!(
            "warning: the change was saved, but these origins are not configured on \
             this server: {names}"
        );
    }
    if done.until_ms.is_some() && done.clocks < watchfire_core::overrides::MIN_CLOCKS {
        errln!(
            "warning: the expiry time is based on only {}; the POP needs at least 3 to detect a \
             wrong clock",
            count_with_noun(done.clocks, "server clock")
        );
    }
}
