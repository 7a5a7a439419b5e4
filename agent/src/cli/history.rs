//! `watchfire events` and `watchfire flapping`: list the recorded verdict transitions.

use std::time::Duration;

use clap::Args;
use watchfire_api::{AdminCall, EventsAnswer, EventsQuery, Flapping, FlappingAnswer, Record};

use super::answer::{Failure, print_json};
use super::asking::AgentQuery;
use super::text::{columns, counted, stdout_closes_within};
use crate::clock;

/// From one question to the next while following.
const FOLLOW_EVERY: Duration = Duration::from_millis(500);

#[derive(Args)]
#[command(after_help = "Examples:\n  \
                        watchfire events --since 2h\n  \
                        watchfire events --name 'shop-*' --follow")]
pub(super) struct EventsOptions {
    /// Show only transitions after TIME, which is a UTC time of day (03:12), a timestamp
    /// (2026-01-31T03:12:00Z) or a duration before now (2h)
    #[arg(long, value_name = "TIME", value_parser = moment)]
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
    asking: AgentQuery,
}

#[derive(Args)]
pub(super) struct FlappingOptions {
    /// Count the transitions after TIME, which is a UTC time of day (03:12), a timestamp
    /// (2026-01-31T03:12:00Z) or a duration before now (2h)
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = moment)]
    since: u64,
    #[command(flatten)]
    asking: AgentQuery,
}

pub(super) fn events(options: &EventsOptions) -> Result<(), Failure> {
    let (mut after, mut since_ms) = (0, options.since.unwrap_or(0));
    let mut newest_ms = clock::wall_ms();
    let (mut is_following, mut is_there) = (false, true);
    loop {
        let verb = AdminCall::Events(EventsQuery {
            after,
            since_ms,
            name: options.name.clone(),
            limit: Some(usize::from(options.limit)),
        });
        let answer = match options.asking.ask(&verb) {
            Err(Failure::Error(error)) if is_following => {
                if std::mem::take(&mut is_there) {
                    say_to_stderr!("waiting for the agent: {error}");
                }
                if stdout_closes_within(FOLLOW_EVERY) {
                    return Ok(());
                }
                continue;
            }
            answer => answer?,
        };
        let EventsAnswer { events, last } = serde_json::from_value(answer)?;
        if !std::mem::replace(&mut is_there, true) || last < after {
            // An agent that starts counts anew.
            (after, since_ms) = (0, newest_ms + 1);
            continue;
        }
        if let Some(event) = events.last() {
            newest_ms = event.at_ms;
        }
        for event in &events {
            if options.asking.format.json {
                print_json(event)?;
            } else {
                say!("{}", line(event, true));
            }
        }
        if !options.follow {
            // People would take what they see for all there is.
            if events.len() == usize::from(options.limit) && !options.asking.format.json {
                say_to_stderr!(
                    "note: the output is limited to the newest {}; use --limit to show up to 1000",
                    counted(events.len(), "transition")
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

pub(super) fn flapping(options: &FlappingOptions) -> Result<(), Failure> {
    let since_ms = options.since;
    let answer = options
        .asking
        .ask(&AdminCall::Flapping(Flapping { since_ms }))?;
    if options.asking.format.json {
        return print_json(&answer);
    }
    let FlappingAnswer { origins } = serde_json::from_value(answer)?;
    if origins.is_empty() {
        say!(
            "no origin has changed its verdict more than once since {}",
            time(since_ms)
        );
        return Ok(());
    }
    let mut rows = vec![["ORIGIN", "TRANSITIONS"].map(str::to_owned).to_vec()];
    rows.extend(
        origins
            .into_iter()
            .map(|it| vec![it.origin, it.transitions.to_string()]),
    );
    say!("{}", columns(&rows).trim_end());
    Ok(())
}

/// One transition for people.
pub(super) fn line(event: &Record, with_name: bool) -> String {
    let name = if with_name {
        format!("{}  ", event.origin)
    } else {
        String::new()
    };
    let mut text = format!(
        "{}  {name}{} -> {}  {}  by {}",
        time(event.since_ms),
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
        let said: Vec<_> = each.map(|it| format!("{}: {}", it.node, it.said)).collect();
        text.push_str(&format!("  (second opinions: {})", said.join(", ")));
    }
    text
}

/// A time for people, UTC.
pub(super) fn time(ms: u64) -> String {
    clock::millis_in_words(ms)
}

/// A moment, milliseconds since 1970: a time of the day (the last such), a date with
/// one, or so long ago.
pub(super) fn moment(text: &str) -> Result<u64, String> {
    moment_at(text, clock::wall_ms())
}

fn moment_at(text: &str, now_ms: u64) -> Result<u64, String> {
    const DAY_MS: u64 = 86_400_000;
    let ms_of = |time: std::time::SystemTime| {
        let since = time
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    };
    if let Ok(ago) = humantime::parse_duration(text) {
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        return Ok(now_ms.saturating_sub(ago));
    }
    if let Ok(time) = humantime::parse_rfc3339_weak(text) {
        return Ok(ms_of(time));
    }
    let seconds = if text.matches(':').count() == 1 {
        ":00"
    } else {
        ""
    };
    let of_day =
        humantime::parse_rfc3339_weak(&format!("1970-01-01T{text}{seconds}Z")).map_err(|_| {
            "expected a UTC time of day (03:12), a timestamp (2026-01-31T03:12:00Z) or a duration \
             before now (2h)"
                .to_owned()
        })?;
    let today = now_ms - now_ms % DAY_MS + ms_of(of_day);
    Ok(if today > now_ms {
        today.saturating_sub(DAY_MS)
    } else {
        today
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_read_as_people_write_them() {
        let now = moment_at("2026-01-31T03:00:00Z", 0).unwrap();
        assert_eq!(moment_at("2h", now), Ok(now - 7_200_000));
        assert_eq!(moment_at("02:30", now), Ok(now - 1_800_000));
        // Not yet today.
        assert_eq!(moment_at("03:30", now), Ok(now + 1_800_000 - 86_400_000));
        assert_eq!(moment_at("02:59:59", now), Ok(now - 1_000));
        assert!(moment_at("yesterday", now).unwrap_err().contains("2h"));
    }
}
