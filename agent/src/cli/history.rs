//! `watchfire events` and `watchfire flapping`: list the recorded changes of this server's routing.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};
use watchfire_api::{EventsAnswer, FlappingAnswer, Record, ServerHistory, fetch_route};
use watchfire_daemon::clock;

use super::client::ClientOptions;
use super::output::{Failure, print_json};
use super::similar_names::warn_if_unmatched;
use super::span_events::{EventKind, SpanEvent, format_length, list_events};
use super::text::{count_with_noun, format_table, stdout_closes_within};
use super::time::{PeriodOptions, format_timestamp, parse_end_time_ms, parse_time_ms};

/// The interval at which `watchfire events --follow` polls the agent.
const FOLLOW_EVERY: Duration = Duration::from_millis(500);

/// The time for which `--follow` looks back for spans, which can be recorded after their start or end.
const FOLLOW_OVERLAP_MS: u64 = 60_000;

#[derive(Args)]
#[command(after_help = "Examples:\n  \
                        watchfire events --since 2h\n  \
                        watchfire events --since '2026-01-31 3:00' --until '2026-01-31 4:00' --kind down\n  \
                        watchfire events --name 'shop-*' --follow")]
pub(super) struct EventsOptions {
    #[command(flatten)]
    period: PeriodOptions,
    /// Show only events of these kinds, separated by commas [default: all, or transition with --json]
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    kind: Vec<EventKind>,
    /// Show only origins whose name matches the pattern GLOB, such as 'shop-*'
    #[arg(long, value_name = "GLOB")]
    name: Option<String>,
    /// Show at most this number of the newest events, from 1 to 1000
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Keep running and print new events as they occur
    #[arg(long, conflicts_with = "until")]
    follow: bool,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Args)]
pub(super) struct FlappingOptions {
    /// Count the transitions after TIME, which is a date (2026-01-31), a time of day (3:12), both, or a
    /// duration before now (2h); a time is UTC unless an offset follows it (3:12+01:00)
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_time_ms)]
    since: u64,
    /// Count the transitions until TIME; a date without a time includes that whole day
    #[arg(long, value_name = "TIME", value_parser = parse_end_time_ms)]
    until: Option<u64>,
    #[command(flatten)]
    client: ClientOptions,
}

/// One line of the output.
enum Event {
    /// A transition, and its JSON, which also has the labels and the detail.
    Transition(Record, Value),
    Span(SpanEvent),
}

impl Event {
    /// Returns the order in which events are omitted at the limit, the lowest first.
    fn priority(&self) -> u8 {
        match self {
            Self::Transition(record, _) if record.from == "unknown" && record.to == "up" => 0,
            Self::Span(event) if event.kind() == EventKind::Avoided => 1,
            _ => 2,
        }
    }
}

/// Fetches the events that have not been printed yet.
struct EventReader<'a> {
    options: &'a EventsOptions,
    /// The sequence number and the time from which transitions are requested.
    after: u64,
    since_ms: u64,
    /// The time of the newest transition, from which the reader resumes after a restart of the agent.
    newest_ms: u64,
    /// The time from which spans are requested, and the keys of their events in the last response.
    spans_since_ms: u64,
    seen: HashSet<String>,
    is_following: bool,
}

impl EventsOptions {
    fn includes(&self, kind: EventKind) -> bool {
        match self.kind.as_slice() {
            [] => kind == EventKind::Transition || !self.client.format.json,
            kinds => kinds.contains(&kind) || kinds.contains(&EventKind::All),
        }
    }
}

impl EventReader<'_> {
    fn resume_after_restart(&mut self) {
        (self.after, self.since_ms) = (0, self.newest_ms + 1);
    }

    /// Returns the new events. Transitions are in the order of their arrival.
    fn fetch_events(&mut self) -> Result<Vec<Event>, Failure> {
        let (options, began_ms) = (self.options, clock::wall_ms());
        let socket = options.client.agent.resolve_socket_path()?;
        let mut query = json!({ "since_ms": self.spans_since_ms, "until_ms": options.period.until, "name": options.name });
        let mut history = ServerHistory::default();
        if !options.kind.is_empty() || !options.client.format.json {
            history = serde_json::from_value(fetch_route(&socket, "/v1/history", &query)?)?;
        }
        let mut events = Vec::new();
        while options.includes(EventKind::Transition) {
            (query["after"], query["since_ms"]) = (self.after.into(), self.since_ms.into());
            query["limit"] = options.limit.into();
            let mut answer = fetch_route(&socket, "/v1/events", &query)?;
            let page = EventsAnswer::deserialize(&answer)?;
            if page.last < self.after {
                self.resume_after_restart();
                continue;
            }
            self.after = page.last;
            self.newest_ms = page.events.last().map_or(self.newest_ms, |it| it.at_ms);
            for (index, record) in page.events.into_iter().enumerate() {
                events.push(Event::Transition(record, answer["events"][index].take()));
            }
            break;
        }
        events.extend(self.select_span_events(history, &events));
        let overlap_start_ms = began_ms.saturating_sub(FOLLOW_OVERLAP_MS);
        self.spans_since_ms = self.spans_since_ms.max(overlap_start_ms);
        Ok(events)
    }

    fn select_span_events(&mut self, history: ServerHistory, transitions: &[Event]) -> Vec<Event> {
        let options = self.options;
        let mut oldest_ms = HashMap::new();
        for event in transitions {
            if let Event::Transition(record, _) = event {
                oldest_ms.entry(&*record.origin).or_insert(record.since_ms);
            }
        }
        // A Down outlasts its transitions in the history, and then stands in for them.
        let is_following = self.is_following;
        let is_redundant = |event: &SpanEvent| {
            let oldest_ms = oldest_ms.get(event.origin());
            event.kind() == EventKind::Down
                && options.includes(EventKind::Transition)
                && (is_following || oldest_ms.is_some_and(|it| *it <= event.at_ms))
        };
        let period = self.spans_since_ms..=options.period.until.unwrap_or(u64::MAX);
        let mut events = list_events(history);
        events.retain(|it| period.contains(&it.at_ms));
        let seen = std::mem::replace(&mut self.seen, events.iter().map(SpanEvent::key).collect());
        events.retain(|it| {
            options.includes(it.kind()) && !is_redundant(it) && !seen.contains(&it.key())
        });
        events.sort_by_key(|it| it.at_ms);
        events.into_iter().map(Event::Span).collect()
    }
}

/// Prints the newest `limit` of `events`, in which the transitions precede the other events.
fn print_events(options: &EventsOptions, events: Vec<Event>) -> Result<(), Failure> {
    // The transitions keep their order, even if their owners' clocks differ.
    let mut latest_ms = 0;
    let with_position = |(index, event): (usize, Event)| match &event {
        Event::Transition(record, _) => {
            latest_ms = record.since_ms.max(latest_ms);
            ((latest_ms, index), event)
        }
        Event::Span(span) => ((span.at_ms, index), event),
    };
    let mut events = Vec::from_iter(events.into_iter().enumerate().map(with_position));
    events.sort_by_key(|(position, event)| (event.priority(), *position));
    events.drain(..events.len().saturating_sub(options.limit.into()));
    events.sort_by_key(|it| it.0);
    let mut down_since_ms = HashMap::new();
    for (_, event) in &events {
        match event {
            Event::Transition(_, value) if options.client.format.json => print_json(value)?,
            Event::Span(event) if options.client.format.json => print_json(&json!(event))?,
            Event::Transition(record, value) => {
                let mut line = format_transition(record, value["detail"].as_str(), true);
                if let Some(began_ms) = down_since_ms.remove(&record.origin) {
                    line += &format!("  (down for {})", format_length(began_ms, record.since_ms));
                }
                down_since_ms
                    .extend((record.to == "down").then_some((&record.origin, record.since_ms)));
                outln!("{line}");
            }
            Event::Span(event) => outln!("{}", event.format_line()),
        }
    }
    Ok(())
}

pub(super) fn run_events_command(options: &EventsOptions) -> Result<(), Failure> {
    let (since_ms, _) = options.period.validate()?;
    let mut reader = EventReader {
        options,
        after: 0,
        since_ms,
        newest_ms: clock::wall_ms(),
        spans_since_ms: since_ms,
        seen: HashSet::new(),
        is_following: false,
    };
    let events = reader.fetch_events()?;
    let has_origin = events
        .iter()
        .any(|it| !matches!(it, Event::Span(it) if it.origin().is_empty()));
    let (count, limit) = (events.len(), usize::from(options.limit));
    print_events(options, events)?;
    let name = options.name.as_deref().filter(|_| !has_origin);
    let is_unmatched = name.is_some_and(|name| warn_if_unmatched(&options.client, name));
    if options.follow {
        return follow_events(reader);
    }
    // Without these notes, the user could mistake a truncated list for the complete one, or silence for a failure.
    if count >= limit && !options.client.format.json {
        errln!(
            "note: the output is limited to {}, and omits first verdicts, avoidances and older events in that order; use --limit to show up to 1000, or select with --until, --kind or --name",
            count_with_noun(limit, "event")
        );
    } else if count == 0 && !is_unmatched && !options.client.format.json {
        errln!("note: this agent has recorded no matching event");
    }
    Ok(())
}

fn follow_events(mut reader: EventReader<'_>) -> Result<(), Failure> {
    let mut is_reachable = true;
    reader.is_following = true;
    while !stdout_closes_within(FOLLOW_EVERY) {
        match reader.fetch_events() {
            Err(Failure::Error(error)) => {
                if std::mem::take(&mut is_reachable) {
                    errln!("waiting for the agent: {error}");
                }
                // The agent may be restarting, which resets its sequence numbers.
                reader.resume_after_restart();
            }
            events => {
                is_reachable = true;
                print_events(reader.options, events?)?;
            }
        }
    }
    Ok(())
}

pub(super) fn run_flapping_command(options: &FlappingOptions) -> Result<(), Failure> {
    let (since, until) = (Some(options.since), options.until);
    let (since_ms, until_ms) = PeriodOptions { since, until }.validate()?;
    let query = json!({ "since_ms": since_ms, "until_ms": until_ms });
    let socket = options.client.agent.resolve_socket_path()?;
    let answer = fetch_route(&socket, "/v1/flapping", &query)?;
    if options.client.format.json {
        return print_json(&answer);
    }
    let FlappingAnswer { origins } = serde_json::from_value(answer)?;
    if origins.is_empty() {
        outln!(
            "no origin has changed its verdict more than once since {}{}",
            format_timestamp(since_ms),
            until_ms.map_or_else(String::new, |ms| format!(" until {}", format_timestamp(ms)))
        );
        return Ok(());
    }
    let rows = origins.into_iter();
    let rows = rows.map(|it| vec![it.origin, it.transitions.to_string()]);
    outln!("{}", format_table(&["ORIGIN", "TRANSITIONS"], rows));
    Ok(())
}

/// Formats the transition `event` and its `detail` as one line of text. Includes the origin's name if
/// `with_name` is set.
pub(super) fn format_transition(event: &Record, detail: Option<&str>, with_name: bool) -> String {
    let name = with_name.then(|| format!("{}  ", event.origin));
    let name = name.unwrap_or_default();
    let detail = detail.map_or_else(String::new, |it| format!(" ({it})"));
    let mut text = format!(
        "{}  {name}{} -> {}  {}{detail}  by {}",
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
        let opinions: Vec<_> = each.map(|it| format!("{}: {}", it.node, it.vote)).collect();
        text.push_str(&format!("  (second opinions: {})", opinions.join(", ")));
    }
    text
}
