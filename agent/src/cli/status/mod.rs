//! `watchfire status`: prints what needs attention, and then the state of the agent and of its POP.

mod details;

use clap::Args;
use watchfire_api::{AdminCall, Overview, Problem, Screen, ScreenQuery, Status};
use watchfire_daemon::overview::summarize;
use watchfire_table::TableVerdict;

use super::client::ClientOptions;
use super::output::{Failure, print_json};
use super::text::{MANUAL_DIR, count_with_noun, format_table, list_member_conditions};
use super::transcript::escape_for_terminal;

/// The size of the screen that the output fits without `--all`, excluding the shell's prompt.
const ROWS: usize = 23;
const COLUMNS: usize = 80;
/// The number of lines about the proxies that problems cannot displace.
const PROXY_LINES: usize = 5;

#[derive(Args)]
pub(super) struct Options {
    /// List every problem and every member, and add probe latencies and counters
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    client: ClientOptions,
}

pub(super) fn run_status_command(Options { all, client }: &Options) -> Result<(), Failure> {
    if client.format.json {
        return print_json(&client.fetch::<serde_json::Value>(&AdminCall::Status)?);
    }
    let mut status: Status = client.fetch(&AdminCall::StatusWithOverview)?;
    let overview = match status.local.overview.take() {
        Some(overview) if !all => overview,
        // The agent's summary lists only the first problems of each kind, but its counts are the most recent.
        own => {
            let all = summarize_all_rows(&status, client)?;
            let origins = own.map_or(all.origins, |own| own.origins);
            Overview { origins, ..all }
        }
    };
    let found = &overview.problems;
    let problems = Vec::from_iter(found.iter().map(format_problem));
    let mut summary = Vec::new();
    if found.iter().any(|it| !it.section.is_empty()) {
        summary.push(format!(
            "The [sections] are in {MANUAL_DIR}/operations/runbook.md.\n"
        ));
    }
    add_agent_summary(&status, overview.origins, &mut summary);
    let mut proxies = overview.proxies.iter().map(escape_for_terminal);
    summary.extend(proxies.by_ref().take(PROXY_LINES));
    let mut details = Vec::from_iter(proxies.chain(details::describe(&status)));
    details.push(format_members(&status));
    if !all {
        outln!("{}", fit_to_screen(problems, summary, details).join("\n"));
        return Ok(());
    }
    outln!("{}\n", [problems, summary, details].concat().join("\n"));
    outln!("member ID {}\n", status.node_id);
    print_latencies_and_counters(&status);
    Ok(())
}

fn summarize_all_rows(status: &Status, client: &ClientOptions) -> Result<Overview, Failure> {
    let screen: Screen = client.fetch(&AdminCall::Screen(ScreenQuery::default()))?;
    let groups = screen.pop.local.groups.iter().map(String::as_str).collect();
    let mut overview = summarize(status, screen.origins.iter(), &groups, usize::MAX);
    overview.origins[TableVerdict::Up as usize] += screen.left_out;
    Ok(overview)
}

fn format_problem(problem: &Problem) -> String {
    let mut lines = problem.text.lines().map(escape_for_terminal);
    let mut text = format!("{}: {}", problem.label, lines.next().unwrap_or_default());
    if !problem.section.is_empty() {
        text += &format!(" [{}]", problem.section);
    }
    lines.fold(text, |text, line| text + "\n" + &line)
}

/// Returns `summary`, preceded by the `problems` and followed by the `details` that fit beside it.
fn fit_to_screen(problems: Vec<String>, summary: Vec<String>, details: Vec<String>) -> Vec<String> {
    let rows = |text: &String| -> usize {
        let widths = text.split('\n').map(|line| line.chars().count());
        widths.map(|width| width.div_ceil(COLUMNS).max(1)).sum()
    };
    let mut free = ROWS.saturating_sub(summary.iter().map(rows).sum::<usize>() + 1);
    let mut is_complete = true;
    let mut fits = |text: &String| {
        let rest = free.checked_sub(rows(text));
        (free, is_complete) = (rest.unwrap_or(free), is_complete && rest.is_some());
        rest.is_some()
    };
    // A problem that is too long for the screen keeps the start of its first line.
    let start =
        |text: &str| String::from_iter(text.chars().take_while(|it| *it != '\n').take(2 * COLUMNS));
    let problems = problems
        .into_iter()
        .filter_map(|it| [it.clone(), start(&it)].into_iter().find(&mut fits));
    let mut lines = [problems.collect(), summary].concat();
    lines.extend(details.into_iter().filter(fits));
    lines.extend((!is_complete).then(|| "`watchfire status --all` shows the rest.".to_owned()));
    lines
}

fn add_agent_summary(
    status: &Status,
    [unknown, up, down, draining]: [usize; 4],
    lines: &mut Vec<String>,
) {
    let alive = status.members.iter().filter(|it| it.state == "alive");
    lines.push(format!(
        "{}{}, uptime {}, watchfire {}{}, {}",
        status.node,
        (status.pop.as_ref()).map_or(String::new(), |pop| format!(" in POP {pop:?}")),
        humantime::format_duration(std::time::Duration::from_secs(status.uptime_s)),
        status.version,
        if status.draining { ", draining" } else { "" },
        count_with_noun(alive.count(), "live member"),
    ));
    lines.push(format!(
        "{} ({up} up, {down} down, {unknown} unknown{}), {}, {} probed by this agent (backend: {})",
        count_with_noun(unknown + up + down + draining, "origin"),
        match draining {
            0 => String::new(),
            draining => format!(", {draining} draining"),
        },
        count_with_noun(status.checks, "check"),
        status.checks_probed,
        status.backend
    ));
}

fn format_members(status: &Status) -> String {
    let head = ["MEMBER", "ADDRESS", "STATE", "CAPACITY", "EPOCH", ""];
    let rows = status.members.iter().map(|member| {
        vec![
            member.name.clone(),
            member.addr.clone(),
            member.state.clone(),
            member.capacity.to_string(),
            member.epoch.to_string(),
            list_member_conditions(member).join(", "),
        ]
    });
    format!("\n{}", format_table(&head, rows))
}

/// Prints the agent's latency percentiles and non-zero counters as two tables.
fn print_latencies_and_counters(status: &Status) {
    let measured = status.latencies.iter().filter(|(_, it)| it.count > 0);
    let rows = Vec::from_iter(measured.map(|(name, it)| {
        let numbers = [it.count, it.p50_us, it.p99_us, it.max_us].map(|it| it.to_string());
        std::iter::once(name.clone())
            .chain(numbers)
            .collect::<Vec<_>>()
    }));
    if !rows.is_empty() {
        let head = ["LATENCY", "COUNT", "P50 (us)", "P99 (us)", "MAX (us)"];
        outln!("{}\n", format_table(&head, rows));
    }
    let head = ["COUNTER", "TOTAL SINCE START-UP"];
    let counters = status.counters.iter().filter(|(_, count)| **count > 0);
    let rows = counters.map(|(name, count)| vec![name.clone(), count.to_string()]);
    outln!("{}", format_table(&head, rows));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_amount_of_text_fits_the_screen_and_starts_with_a_problem() {
        for (count, length) in [(1, 5_000), (3, 70), (40, 200), (500, 10)] {
            let texts = |letter: &str| vec![letter.repeat(length); count];
            let lines = fit_to_screen(texts("p"), vec!["summary".to_owned()], texts("d"));
            let rows: usize = lines.iter().map(|it| it.len().div_ceil(COLUMNS)).sum();
            assert!(rows <= ROWS && lines[0].starts_with('p'), "{lines:?}");
            assert!(lines.contains(&"summary".to_owned()));
            assert_eq!(lines.last().unwrap().contains("--all"), count != 3);
        }
    }
}
