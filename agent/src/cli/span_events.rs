//! Presents the starts and the ends of this server's spans as events.

use clap::ValueEnum;
use serde::Serialize;
use watchfire_api::{HistorySpan, ServerHistory, SpanKind};

use super::time::format_timestamp;

/// A kind of event that `--kind` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(super) enum EventKind {
    All,
    Transition,
    Down,
    LocalDown,
    Avoided,
    Override,
    Frozen,
    Braked,
    NotRunning,
}

/// The start or the end of a span, or of a time without a record.
#[derive(Debug, Serialize)]
pub(super) struct SpanEvent {
    pub(super) at_ms: u64,
    /// `began` or `ended`.
    phase: &'static str,
    #[serde(flatten)]
    subject: Subject,
}

#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
enum Subject {
    Span(HistorySpan),
    Gap(Gap),
}

#[derive(Clone, Debug, Serialize)]
struct Gap {
    kind: &'static str,
    began_ms: u64,
    ended_ms: u64,
    interrupted: bool,
}

/// Returns the events in `history`, in no particular order.
pub(super) fn list_events(history: ServerHistory) -> Vec<SpanEvent> {
    let mut events = Vec::new();
    let mut add = |began_ms: u64, ended_ms: Option<u64>, subject: Subject| {
        for (phase, at_ms) in [("began", Some(began_ms)), ("ended", ended_ms)] {
            events.extend(at_ms.map(|at_ms| SpanEvent {
                at_ms,
                phase,
                subject: subject.clone(),
            }));
        }
    };
    for span in history.spans {
        add(span.began_ms, span.ended_ms, Subject::Span(span));
    }
    for [before, after] in history.periods.array_windows() {
        if !before.verdicts_only && !after.verdicts_only {
            let gap = Gap {
                kind: "not_running",
                began_ms: before.ended_ms,
                ended_ms: after.began_ms,
                interrupted: before.interrupted,
            };
            add(gap.began_ms, Some(gap.ended_ms), Subject::Gap(gap));
        }
    }
    events
}

impl SpanEvent {
    pub(super) const fn kind(&self) -> EventKind {
        let Subject::Span(span) = &self.subject else {
            return EventKind::NotRunning;
        };
        match span.kind {
            SpanKind::Down => EventKind::Down,
            SpanKind::LocalDown => EventKind::LocalDown,
            SpanKind::Avoided => EventKind::Avoided,
            SpanKind::Drained | SpanKind::ForcedDown | SpanKind::ForcedUp => EventKind::Override,
            SpanKind::Frozen => EventKind::Frozen,
            SpanKind::Braked => EventKind::Braked,
            _ => EventKind::All,
        }
    }

    /// Returns the origin's name, which is empty if the event concerns all origins.
    pub(super) fn origin(&self) -> &str {
        match &self.subject {
            Subject::Span(span) => &span.origin,
            Subject::Gap(_) => "",
        }
    }

    /// Returns a key that distinguishes this event from all others.
    pub(super) fn key(&self) -> String {
        let (kind, origin) = (self.kind(), self.origin());
        format!("{} {kind:?} {} {origin}", self.at_ms, self.phase)
    }

    pub(super) fn format_line(&self) -> String {
        let text = match (&self.subject, self.phase) {
            (Subject::Gap(gap), "began") if gap.interrupted => {
                "last record before this agent crashed, was killed or stalled".to_owned()
            }
            (Subject::Gap(_), "began") => "this agent stopped".to_owned(),
            (Subject::Gap(gap), _) => {
                let length = format_length(gap.began_ms, gap.ended_ms);
                format!("this agent is running again after {length}")
            }
            (Subject::Span(span), "began") if span.kind == SpanKind::Down => {
                format!("-> {}", describe_span(span))
            }
            (Subject::Span(span), "began") => describe_span(span),
            (Subject::Span(span), _) => {
                let has_expired = span.expires_ms == span.ended_ms;
                let expired = if has_expired { " (expired)" } else { "" };
                let length = format_length(span.began_ms, self.at_ms);
                format!("no longer {} after {length}{expired}", describe_state(span))
            }
        };
        let (time, origin) = (format_timestamp(self.at_ms), self.origin());
        let separator = if origin.is_empty() { "" } else { "  " };
        format!("{time}  {origin}{separator}{text}")
    }
}

/// Formats the time from `began_ms` to `ended_ms`.
pub(super) fn format_length(began_ms: u64, ended_ms: u64) -> String {
    match ended_ms.saturating_sub(began_ms) {
        ms @ ..60_000 => format!("{:.1} s", ms as f64 / 1_000.0),
        ms => humantime::format_duration(std::time::Duration::from_secs(ms / 1_000)).to_string(),
    }
}

pub(super) const fn describe_state(span: &HistorySpan) -> &'static str {
    match span.kind {
        SpanKind::LocalDown => "down on this server only",
        SpanKind::Avoided if span.local => "avoided on this server only",
        SpanKind::ForcedDown => "forced down",
        SpanKind::ForcedUp => "forced up",
        kind => kind.as_str(),
    }
}

/// Describes the state of `span`, its cause, and the member or operator that decided it.
pub(super) fn describe_span(span: &HistorySpan) -> String {
    let mut text = describe_state(span).to_owned();
    match span.reason.as_str() {
        "" | "operator" | "owner" => {}
        reason => text += &format!("  {reason}"),
    }
    text.extend(span.detail.iter().map(|detail| format!(" ({detail})")));
    text += &format!("  by {}", span.decided_by);
    let expiry = span.expires_ms.map(format_timestamp);
    text.extend(expiry.map(|time| format!("  until {time}")));
    text
}
