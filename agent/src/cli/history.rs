//! `watchfire events` and `watchfire flapping`: list the recorded verdict transitions.

use std::time::Duration;

use clap::Args;
use watchfire_api::{AdminCall, EventsAnswer, EventsQuery, Flapping, FlappingAnswer, Record};

use super::client::ClientOptions;
use super::output::{Failure, print_json};
use super::text::{count_with_noun, format_columns, stdout_closes_within};
use super::time::parse_time_ms;
use crate::clock;

/// The interval at which `watchfire events --follow` polls the agent.
const FOLLOW_EVERY: Duration = Duration::from_millis(500);

#[derive(Args)]
#[command(after_help = "Examples:\n  \
                        watchfire events --since 2h\n  \
                        watchfire events --name 'shop-*' --follow")]
pub(super) struct EventsOptions {
    /// Show only transitions after TIME, which is a UTC time of day (03:12), a timestamp
    /// (2026-01-31T03:12:00Z) or a duration before now (2h)
    #[arg(long, value_name = "TIME", value_parser = parse_time_ms)]
    since: Option<u64>,
    /// Show only origins whose name matches the pattern GLOB, such as 'shop-*'
    #[arg(long, value_name = "GLOB")]
    name: Option<String>,
    /// Show at most this number of the newest transitions, from 1 to 1000
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Keep running and print new transitions as they occur
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Args)]
pub(super) struct FlappingOptions {
    /// Count the transitions after TIME, which is a UTC time of day (03:12), a timestamp
    /// (2026-01-31T03:12:00Z) or a duration before now (2h)
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_time_ms)]
    since: u64,
    #[command(flatten)]
    client: ClientOptions,
}

pub(super) fn run_events_command(options: &EventsOptions) -> Result<(), Failure> {
    let (mut after, mut since_ms) = (0, options.since.unwrap_or(0));
    let mut newest_ms = clock::wall_ms();
    let (mut is_following, mut is_reachable) = (false, true);
    loop {
        let call = AdminCall::Events(EventsQuery {
            after,
            since_ms,
            name: options.name.clone(),
            limit: Some(usize::from(options.limit)),
        });
        let answer = match options.client.send_request(&call) {
            Err(Failure::Error(error)) if is_following => {
                if std::mem::take(&mut is_reachable) {
                    errln!("waiting for the agent: {error}");
                }
                if stdout_closes_within(FOLLOW_EVERY) {
                    return Ok(());
                }
                continue;
            }
            answer => answer?,
        };
        let EventsAnswer { events, last } = serde_json::from_value(answer.clone())?;
        if !std::mem::replace(&mut is_reachable, true) || last < after {
            // The agent may have restarted, which resets its sequence numbers. Resume by timestamp.
            (after, since_ms) = (0, newest_ms + 1);
            continue;
        }
        if let Some(event) = events.last() {
            newest_ms = event.at_ms;
        }
        for (index, event) in events.iter().enumerate() {
            if options.client.format.json {
                // The response also has the labels, which `Record` lacks.
                print_json(&answer["events"][index])?;
            } else {
                outln!("{}", format_transition(event, true));
            }
        }
        if !options.follow {
            // Without this note, the user could mistake a truncated list for the complete one.
            if events.len() == usize::from(options.limit) && !options.client.format.json {
                errln!(
                    "note: the output is limited to the newest {}; use --limit to show up to 1000",
                    count_with_noun(events.len(), "transition")
                );
            }
            return Ok(());
        }
        (after, is_following) = (last, true);
        if stdout_closes_within(FOLLOW_EVERY) {
            return Ok(());
        }
    }
}

pub(super) fn run_flapping_command(options: &FlappingOptions) -> Result<(), Failure> {
    let since_ms = options.since;
    let answer = options
        .client
        .send_request(&AdminCall::Flapping(Flapping { since_ms }))?;
    if options.client.format.json {
        return print_json(&answer);
    }
    let FlappingAnswer { origins } = serde_json::from_value(answer)?;
    if origins.is_empty() {
        outln!(
            "no origin has changed its verdict more than once since {}",
            format_timestamp(since_ms)
        );
        return Ok(());
    }
    let mut rows = vec![["ORIGIN", "TRANSITIONS"].map(str::to_owned).to_vec()];
    rows.extend(
        origins
            .into_iter()
            .map(|it| vec![it.origin, it.transitions.to_string()]),
    );
    outln!("{}", format_columns(&rows).trim_end());
    Ok(())
}

/// Formats the transition `event` as one line of text. Includes the origin's name if `with_name` is
/// set.
pub(super) fn format_transition(event: &Record, with_name: bool) -> String {
    let name = if with_name {
        format!("{}  ", event.origin)
    } else {
        String::new()
    };
    let mut text = format!(
        "{}  {name}{} -> {}  {}  by {}",
        format_timestamp(event.since_ms),
        event.from,
        event.to,
        event.reason,
        event.owner
    );
    if let Some(member) = &event.reported_by {
        text.push_str(&format!("  (reported by {member})"));
    }
    if !event.opinions.is_empty() {
        let each = event.opinions.iter();
        let opinions: Vec<_> = each.map(|it| format!("{}: {}", it.node, it.said)).collect();
        text.push_str(&format!("  (second opinions: {})", opinions.join(", ")));
    }
    text
}

/// Formats the Unix time `ms`, in milliseconds, as a UTC timestamp.
pub(super) fn format_timestamp(ms: u64) -> String {
    clock::format_rfc3339_millis(ms)
}
