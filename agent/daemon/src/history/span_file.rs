//! Persists the spans, the recorded periods and the overrides in `NODE.spans`.
//!
//! The file has one JSON value per line. Changes are appended, and a full file is replaced with a
//! snapshot. The first line has a fixed length, and is overwritten with the end of the current period.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use watchfire_api::{RecordedPeriod, SpanKind};

use super::spans::{Class, Notes, Span, SpanLog};
use super::{OverrideRecord, Shared};
use crate::limits::{SPAN_FILE_BYTES, STORED_OVERRIDE_BYTES};

/// The length of the first line, without its newline.
const HEADER_BYTES: usize = 127;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Current(RecordedPeriod),
    Period(RecordedPeriod),
    Horizons([u64; 3]),
    Override(OverrideRecord),
    #[serde(rename = "s")]
    Span(StoredSpan),
}

/// A span as an array, which is half the size of an object.
#[derive(Deserialize, Serialize)]
struct StoredSpan(
    u64,
    Class,
    SpanKind,
    String,
    /// The start, the duration, and the time from the first failure to the start.
    (u64, Option<u64>, Option<u64>),
    /// The reason, the detail and the deciding member.
    (String, Option<String>, String),
    /// 1 for `is_local`, plus 2 for `follows_eviction`.
    u8,
);

impl From<&Span> for Line {
    fn from(span: &Span) -> Self {
        let (notes, began_ms) = (Notes::clone(&span.notes), span.began_ms);
        let duration_ms = span.ended_ms.map(|it| it.saturating_sub(began_ms));
        let delay_ms = span.first_failure_ms.map(|it| began_ms.saturating_sub(it));
        Self::Span(StoredSpan(
            span.id,
            span.class,
            notes.kind,
            span.origin.to_string(),
            (began_ms, duration_ms, delay_ms),
            (notes.reason, notes.detail, notes.decided_by),
            u8::from(notes.is_local) + 2 * u8::from(span.follows_eviction),
        ))
    }
}

impl From<StoredSpan> for Span {
    fn from(StoredSpan(id, class, kind, origin, times, texts, flags): StoredSpan) -> Self {
        let ((began_ms, duration_ms, delay_ms), (reason, detail, decided_by)) = (times, texts);
        let is_local = flags & 1 != 0;
        Self {
            id,
            class,
            origin: origin.into(),
            notes: Arc::new(Notes {
                kind,
                reason,
                detail,
                decided_by,
                is_local,
            }),
            began_ms,
            ended_ms: duration_ms.map(|it| began_ms.saturating_add(it)),
            first_failure_ms: delay_ms.map(|it| began_ms.saturating_sub(it)),
            follows_eviction: flags & 2 != 0,
            is_confirmed: false,
            next_request_ms: 0,
        }
    }
}

impl Line {
    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a line is plain data") + "\n"
    }
}

fn format_header(log: &SpanLog) -> String {
    let line = Line::Current(log.periods.last().copied().unwrap_or_default()).to_json();
    format!("{:HEADER_BYTES$}\n", line.trim_end())
}

/// The file of spans.
pub(super) struct SpanFile {
    pub(super) path: PathBuf,
    /// The open file and its length, or `None` if the next write must be a snapshot.
    open: Option<(File, u64)>,
    /// The lines of the overrides that have not been written.
    waiting: String,
    is_failing: bool,
}

impl SpanFile {
    pub(super) const fn new(path: PathBuf) -> Self {
        Self {
            path,
            open: None,
            waiting: String::new(),
            is_failing: false,
        }
    }

    /// Loads the file into `log`, and returns its overrides. Skips lines that cannot be parsed.
    pub(super) fn load(&self, log: &mut SpanLog) -> Vec<OverrideRecord> {
        let (mut current, mut overrides) = (None, Vec::new());
        for line in fs::read(&self.path)
            .unwrap_or_default()
            .split(|it| *it == b'\n')
        {
            match serde_json::from_slice(line) {
                Ok(Line::Current(period)) => current = Some(period),
                Ok(Line::Period(period)) => log.push_period(period),
                Ok(Line::Horizons(horizons_ms)) => log.horizons_ms = horizons_ms,
                Ok(Line::Override(decided)) => overrides.push(decided),
                Ok(Line::Span(span)) => log.store(span.into()),
                Err(_) => {}
            }
        }
        if let Some(period) = current {
            log.push_period(period);
        }
        overrides
    }

    pub(super) fn push_override(&mut self, decided: &OverrideRecord) {
        self.waiting += &Line::Override(decided.clone()).to_json();
    }

    /// Makes the next write a snapshot, which is necessary after a period was added.
    pub(super) fn request_snapshot(&mut self) {
        self.open = None;
    }

    /// Writes the changes and the end of the current period. After a failure, the next call writes a
    /// snapshot.
    pub(super) fn flush(&mut self, shared: &Shared) {
        let written = self.write_changes(shared);
        if let Err(error) = &written
            && !self.is_failing
        {
            tracing::warn!(
                file = %self.path.display(), %error,
                "failed to write the history of outages; keeping it in memory and retrying"
            );
        }
        self.is_failing = written.is_err();
    }

    pub(super) const fn is_failing(&self) -> bool {
        self.is_failing
    }

    fn write_changes(&mut self, shared: &Shared) -> io::Result<()> {
        let mut text = std::mem::take(&mut self.waiting);
        let mut log = shared.spans();
        let (header, changes) = (format_header(&log), log.take_changes());
        drop(log);
        text.extend(changes.iter().map(|span| Line::from(span).to_json()));
        self.open = Some(match self.open.take() {
            Some((file, length))
                if length + text.len() as u64 <= SPAN_FILE_BYTES && self.path.exists() =>
            {
                file.write_all_at(text.as_bytes(), length)?;
                file.write_all_at(header.as_bytes(), 0)?;
                (file, length + text.len() as u64)
            }
            _ => self.write_snapshot(shared)?,
        });
        Ok(())
    }

    fn write_snapshot(&self, shared: &Shared) -> io::Result<(File, u64)> {
        let temporary = self.path.with_extension("spans.new");
        let file = File::create(&temporary)?;
        let log = shared.spans();
        let mut text = format_header(&log) + &Line::Horizons(log.horizons_ms).to_json();
        let earlier = log.periods.iter().rev().skip(1).rev();
        text.extend(earlier.map(|period| Line::Period(*period).to_json()));
        text.extend(log.spans().iter().map(|span| Line::from(span).to_json()));
        drop(log);
        let limit = text.len() + STORED_OVERRIDE_BYTES;
        for decided in shared.decisions().list_newest_first() {
            let line = Line::Override(decided).to_json();
            if text.len() + line.len() > limit {
                break;
            }
            text += &line;
        }
        file.write_all_at(text.as_bytes(), 0)?;
        // Without this, a power failure could replace the whole history with an empty file.
        file.sync_data()?;
        fs::rename(temporary, &self.path)?;
        Ok((file, text.len() as u64))
    }
}
