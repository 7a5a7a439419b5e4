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
    pub(super) subject: Subject,
}

#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Subject {
    Span(HistorySpan),
    Gap {
        kind: &'static str,
        began_ms: u64,
        ended_ms: u64,
        interrupted: bool,
    },
}

/// Returns the events in `history`, in no particular order.
pub(super) fn list_events(history: ServerHistory) -> impl Iterator<Item = SpanEvent> {
    let recorded = history
        .periods
        .array_windows()
        .filter(|[before, after]| !before.verdicts_only && !after.verdicts_only);
    let gaps = Vec::from_iter(recorded.map(|[before, after]| {
        let (began_ms, ended_ms, interrupted) =
            (before.ended_ms, after.began_ms, before.interrupted);
        (
            began_ms,
            Some(ended_ms),
            Subject::Gap {
                kind: "not_running",
                began_ms,
                ended_ms,
                interrupted,
            },
        )
    }));
    let spans = history
        .spans
        .into_iter()
        .map(|it| (it.began_ms, it.ended_ms, Subject::Span(it)));
    spans.chain(gaps).flat_map(|(began_ms, ended_ms, subject)| {
        let end = ended_ms.map(|at_ms| SpanEvent {
            at_ms,
            phase: "ended",
            subject: subject.clone(),
        });
        [SpanEvent {
            at_ms: began_ms,
            phase: "began",
            subject,
        }]
        .into_iter()
        .chain(end)
    })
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
            Subject::Gap { .. } => "",
        }
    }

    /// Returns a key that distinguishes this event from all others.
    pub(super) fn key(&self) -> String {
        format!(
            "{} {:?} {} {}",
            self.at_ms,
            self.kind(),
            self.phase,
            self.origin()
        )
    }

    pub(super) fn format_line(&self) -> String {
        let text = match (&self.subject, self.phase) {
            (
                Subject::Gap {
                    interrupted: true, ..
                },
                "began",
            ) => "last record before this agent crashed, was killed or stalled".to_owned(),
            (Subject::Gap { .. }, "began") => "this agent stopped".to_owned(),
            (
                Subject::Gap {
                    began_ms, ended_ms, ..
                },
                _,
            ) => {
                format!(
                    "this agent is running again after {}",
                    format_length(*began_ms, *ended_ms)
                )
            }
            (Subject::Span(span), "began") if span.kind == SpanKind::Down => {
                format!("-> {}", describe_span(span))
            }
            (Subject::Span(span), "began") => describe_span(span),
            (Subject::Span(span), _) => {
                let expired = if span.expires_ms == span.ended_ms {
                    " (expired)"
                } else {
                    ""
                };
                let length = format_length(span.began_ms, self.at_ms);
                format!("no longer {} after {length}{expired}", describe_state(span))
            }
        };
        let separator = if self.origin().is_empty() { "" } else { "  " };
        format!(
            "{}  {}{separator}{text}",
            format_timestamp(self.at_ms),
            self.origin()
        )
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
    text.extend(
        span.expires_ms
            .map(|ms| format!("  until {}", format_timestamp(ms))),
    );
    text
}
