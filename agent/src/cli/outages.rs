//! `watchfire outages`: lists the outages of the whole POP, and summarizes the downtime.

use clap::Args;
use watchfire_api::{Outage, OutageGroup, OutageReport, OutageSummary, OutagesQuery, SpanKind};
use watchfire_daemon::clock;
use watchfire_daemon::limits::OUTAGES_PER_RESPONSE;
use watchfire_daemon::outages::LISTED_PER_GROUP;

use super::client::ClientOptions;
use super::output::{Failure, print_json};
use super::similar_names::warn_if_unmatched;
use super::text::{count_with_noun, format_table};
use super::time::PeriodOptions;

/// The number of rows of a summary without `--all`.
const SUMMARY_ROWS: usize = 10;

/// The number of servers or gaps that one line names.
const NAMED: usize = 3;

#[derive(Args)]
#[command(after_help = "Examples:\n  \
                        watchfire outages --since 12h\n  \
                        watchfire outages --since '2027-01-04 3:00' --until '2027-01-04 4:00'\n  \
                        watchfire outages --name 'shop/*' --json\n\n\
                        The exit status is 0 even if there are outages or a member does not \
                        answer.")]
pub(super) struct Options {
    #[command(flatten)]
    period: PeriodOptions,
    /// Show only origins whose name matches the pattern GLOB, such as 'shop/*'
    #[arg(long, value_name = "GLOB")]
    name: Option<String>,
    /// Read only this server's history, and send no request to other members
    #[arg(long)]
    local: bool,
    /// List every outage of a group and every row of the summary, up to 10,000 of each
    #[arg(long)]
    all: bool,
    /// Skip the first N outages, to page through a long list with --all and a fixed --until
    #[arg(long, value_name = "N")]
    offset: Option<usize>,
    #[command(flatten)]
    client: ClientOptions,
}

pub(super) fn run_outages_command(options: &Options) -> Result<(), Failure> {
    let mut query = OutagesQuery::default();
    (query.since_ms, query.until_ms) = options.period.validate()?;
    (query.name, query.local) = (options.name.clone(), options.local);
    query.limit = options.all.then_some(OUTAGES_PER_RESPONSE);
    query.offset = options.offset;
    let socket = options.client.agent.resolve_socket_path()?;
    let report = watchfire_api::fetch_outages(&socket, &query)?;
    if let Some(name) = &options.name
        && report.outages.is_empty()
    {
        warn_if_unmatched(&options.client, name);
    }
    if options.client.format.json {
        return print_json(&report);
    }
    let lists_all = options.all || options.offset.is_some();
    outln!("{}", format_report(&report, lists_all).trim_end());
    Ok(())
}

fn format_report(report: &OutageReport, lists_all: bool) -> String {
    let mut parts = vec![format_coverage(report)];
    if !report.outages.is_empty() {
        parts.push(format_outages(report, lists_all));
    } else if !report.recorded.is_empty() && report.outages_omitted == 0 {
        parts.push("No outage was recorded.\n".to_owned());
    }
    let rows = if lists_all { usize::MAX } else { SUMMARY_ROWS };
    if !report.pools.is_empty() {
        parts.push(format_summary("pool", &report.pools, 0, rows));
    }
    if !report.origins.is_empty() {
        let omitted = report.origins_omitted;
        parts.push(format_summary("origin", &report.origins, omitted, rows));
    }
    parts.join("\n")
}

/// Describes the recorded period, and the members whose histories are missing or incomplete.
fn format_coverage(report: &OutageReport) -> String {
    let recorded_ms = report.recorded.iter().map(|it| it.end_ms - it.start_ms);
    let mut text = match (report.recorded.first(), report.recorded.last()) {
        (Some(first), Some(last)) => format!(
            "Recorded from {} to {} UTC ({}) by {}.\n",
            format_time(first.start_ms),
            format_time(last.end_ms),
            format_duration(recorded_ms.sum()),
            join_names(&report.servers)
        ),
        _ => "There is no record of this period.\n".to_owned(),
    };
    let gaps = report.recorded.array_windows().map(|[before, after]| {
        let (start_ms, end_ms) = (before.end_ms, after.start_ms);
        let duration = format_duration(end_ms - start_ms);
        format!("{duration} from {}", format_time(start_ms))
    });
    let gaps: Vec<_> = gaps.collect();
    if !gaps.is_empty() {
        text += &format!("Not recorded: {}.\n", join_names(&gaps));
    }
    let mut unanswered = Vec::from_iter(&report.unanswered);
    unanswered.sort_by_key(|member| &member.detail);
    for members in unanswered.chunk_by(|a, b| a.detail == b.detail) {
        let names = Vec::from_iter(members.iter().map(|it| it.name.as_str()));
        let (names, detail) = (names.join(", "), &members[0].detail);
        text += &format!("No answer from {names}: {detail}.\n");
    }
    if !unanswered.is_empty() {
        text +=
            "The list lacks their local outages, and the status codes that only they recorded.\n";
    }
    if !report.truncated.is_empty() {
        text += &format!(
            "The history of {} is incomplete for this period, so outages and downtime may be missing.\n",
            join_names(&report.truncated)
        );
    }
    text
}

fn format_outages(report: &OutageReport, lists_all: bool) -> String {
    let head = "START (UTC),DURATION,ORIGIN,STATE,SERVERS,DETECTION,CAUSE";
    let mut rows = Vec::new();
    let mut members = vec![Vec::new(); report.groups.len()];
    for outage in &report.outages {
        if let Some(members) = outage.group.and_then(|index| members.get_mut(index)) {
            members.push(outage);
        }
    }
    let mut listed = 0;
    for outage in &report.outages {
        let Some(index) = outage.group.filter(|index| *index < members.len()) else {
            rows.push(format_outage(outage, ""));
            listed += 1;
            continue;
        };
        let (group, mut members) = (&report.groups[index], std::mem::take(&mut members[index]));
        if members.is_empty() {
            continue;
        }
        let ongoing = members.iter().copied().find(|it| it.end_ms.is_none());
        if !lists_all {
            members.truncate(LISTED_PER_GROUP);
        }
        rows.push(format_group(group, ongoing.unwrap_or(outage)));
        rows.extend(members.iter().map(|it| format_outage(it, "  ")));
        if group.outages > members.len() {
            let more = format!("  and {} more", group.outages - members.len());
            rows.push(vec![String::new(), String::new(), more]);
        }
        listed += group.outages;
    }
    let mut text = format_table(&Vec::from_iter(head.split(',')), rows) + "\n";
    let older = (report.outages.len() + report.outages_omitted).saturating_sub(listed);
    if older > 0 {
        let older = count_with_noun(older, "other outage");
        text += &format!("Not listed: {older}; use --all, --offset, --until or --name.\n");
    }
    text
}

fn format_outage(outage: &Outage, indent: &str) -> Vec<String> {
    let mut duration = format_duration(outage.duration_ms);
    if outage.end_ms.is_none() {
        duration += ", ongoing";
    } else if outage.end_unrecorded {
        duration += " or more";
    }
    let mut cause = outage.cause.clone();
    cause.extend(outage.operator.iter().map(|it| format!(" by {it}")));
    cause.extend(outage.detail.iter().map(|it| format!(": {it}")));
    vec![
        format_time(outage.start_ms),
        duration,
        format!("{indent}{}", outage.origin),
        format_kind(&outage.kind),
        format_servers(outage),
        outage.detection_ms.map_or("-".to_owned(), format_duration),
        cause.replace(char::is_control, " "),
    ]
}

/// Returns the row above the outages of `group`, which affected the same servers as `member`.
fn format_group(group: &OutageGroup, member: &Outage) -> Vec<String> {
    let now_ms = member.start_ms + member.duration_ms;
    let end_ms = group.end_ms.unwrap_or(now_ms);
    let suffix = group.end_ms.map_or(", ongoing", |_| "");
    vec![
        format_time(group.start_ms),
        format_duration(end_ms.saturating_sub(group.start_ms)) + suffix,
        format!("{} together:", group.outages),
        format_kind(&group.kind),
        format_servers(member),
        String::new(),
        group.cause.clone(),
    ]
}

fn format_kind(kind: &str) -> String {
    match kind == SpanKind::LocalDown.as_str() {
        true => "down locally".to_owned(),
        false => kind.replace('_', " "),
    }
}

fn format_servers(outage: &Outage) -> String {
    match outage.all_servers {
        true => "all".to_owned(),
        false => join_names(&outage.servers),
    }
}

/// Formats the first `limit` summaries of pools or origins, as `noun` specifies.
fn format_summary(noun: &str, all: &[OutageSummary], omitted: usize, limit: usize) -> String {
    let is_pool = noun == "pool";
    let head: &[&str] = match is_pool {
        true => &["POOL", "OUTAGES", "DOWNTIME", "AVAILABILITY", "DEGRADED"],
        false => &["ORIGIN", "OUTAGES", "DOWNTIME", "AVAILABILITY"],
    };
    let rows = all.iter().take(limit).map(|it| {
        let mut row = vec![
            it.name.clone(),
            it.outages.to_string(),
            format_duration(it.downtime_ms),
            // Rounding down keeps any downtime from reading as 100%.
            format!("{:.3}%", (it.availability * 1e5).floor() / 1e3),
        ];
        row.extend(is_pool.then(|| format_duration(it.degraded_ms)));
        row
    });
    let mut text = format_table(head, rows) + "\n";
    let more = all.len().saturating_sub(limit) + omitted;
    if more > 0 {
        let more = count_with_noun(more, &format!("more {noun}"));
        text += &format!("Not listed: {more}; use --all or --name.\n");
    }
    text
}

fn join_names(names: &[String]) -> String {
    match names.len().saturating_sub(NAMED) {
        0 | 1 => names.join(", "),
        more => format!("{} and {more} more", names[..NAMED].join(", ")),
    }
}

fn format_time(ms: u64) -> String {
    let text = clock::format_rfc3339_seconds(ms).replace('T', " ");
    text.trim_end_matches('Z').to_owned()
}

fn format_duration(ms: u64) -> String {
    let s = ms / 1_000;
    match s {
        _ if ms == 0 => "0s".to_owned(),
        0 => format!("{ms}ms"),
        1..60 => format!("{s}.{}s", ms % 1_000 / 100),
        60..3_600 => format!("{}m {}s", s / 60, s % 60),
        3_600..86_400 => format!("{}h {}m", s / 3_600, s % 3_600 / 60),
        _ => format!("{}d {}h", s / 86_400, s % 86_400 / 3_600),
    }
}
