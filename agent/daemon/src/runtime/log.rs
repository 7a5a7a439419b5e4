//! Writes the log to standard error, or to the systemd journal with a priority and structured
//! fields.
//!
//! Log lines pass through a bounded queue. If the destination is too slow, lines are dropped and
//! counted, so that logging never blocks the agent.

use std::fmt::{Debug, Write as _};
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use clap::ValueEnum;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::fmt::format::{Format, Full, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, registry};

use crate::limits::{LOG_LINES, LOG_VALUE_BYTES};

/// The socket on which the systemd journal receives structured entries.
pub const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// The log filter that applies unless `RUST_LOG` is set. The NATS client is silenced, because the
/// delivery loop already logs its connection errors.
pub(super) const FILTER: &str = "info,async_nats=off";

/// The default filter of a temporary agent, which prints its verdicts to standard output.
pub(super) const QUIET_FILTER: &str = "error";

/// Filter directives that are applied on top of `RUST_LOG`, because these targets log the
/// credentials that they send.
const SECRET_TARGETS: [&str; 3] = ["ureq=off", "ureq_proto=off", "async_nats::connection=off"];

/// The format of log lines.
#[derive(Clone, Copy, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Starts logging, which continues until the returned guard is dropped. The returned counter counts
/// dropped lines. If standard error is connected to the journal, text logs go to the socket
/// `journal` instead, provided that it accepts the connection.
pub fn start(format: LogFormat, journal: &Path) -> (WorkerGuard, ErrorCounter) {
    start_with_filter(FILTER, format, journal)
}

/// Works like [`start`], with the filter `default` unless `RUST_LOG` is set.
pub(super) fn start_with_filter(
    default: &str,
    format: LogFormat,
    journal: &Path,
) -> (WorkerGuard, ErrorCounter) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
    let filter = SECRET_TARGETS.iter().fold(filter, |filter, directive| {
        filter.add_directive(directive.parse().expect("a valid directive"))
    });
    let is_journal = matches!(format, LogFormat::Text) && is_stderr_journal();
    if is_journal && let Ok(socket) = connect_to_journal(journal) {
        let (writer, guard) = non_blocking_writer(JournalWriter(socket));
        let lost = writer.error_counter();
        registry().with(filter).with(JournalLayer(writer)).init();
        return (guard, lost);
    }
    let (writer, guard) = non_blocking_writer(io::stderr());
    let lost = writer.error_counter();
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(false)
        .with_target(false);
    match format {
        LogFormat::Json => log.json().init(),
        LogFormat::Text if is_journal => log.event_format(PriorityPrefixFormat::new()).init(),
        LogFormat::Text => log.init(),
    }
    (guard, lost)
}

fn non_blocking_writer(to: impl Write + Send + 'static) -> (NonBlocking, WorkerGuard) {
    let lines = NonBlockingBuilder::default().lossy(true);
    lines.buffered_lines_limit(LOG_LINES).finish(to)
}

/// Returns whether standard error is connected to the systemd journal, by comparing its device and
/// inode with `JOURNAL_STREAM`.
fn is_stderr_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    nix::sys::stat::fstat(io::stderr())
        .is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
}

fn connect_to_journal(journal: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(journal)?;
    Ok(socket)
}

/// A writer for the journal's socket, which sends each write as one entry.
struct JournalWriter(UnixDatagram);

impl Write for JournalWriter {
    fn write(&mut self, entry: &[u8]) -> io::Result<usize> {
        self.0.send(entry)?;
        Ok(entry.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A tracing layer that converts each event to a structured journal entry.
struct JournalLayer(NonBlocking);

impl<S: Subscriber> Layer<S> for JournalLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut entry = JournalLine::default();
        event.record(&mut entry);
        let entry = entry.into_journal_entry(*event.metadata().level());
        // If the queue is full, it drops the entry and counts it.
        let _ = self.0.clone().write_all(&entry);
    }
}

/// A journal entry under construction: the human-readable message and the structured fields.
#[derive(Default)]
struct JournalLine {
    message: String,
    named: String,
    fields: Vec<u8>,
}

impl JournalLine {
    fn add_field(&mut self, field: &Field, shown: &dyn Debug, value: &str) {
        let name = field.name();
        // Skip the metadata fields that events from the `log` crate carry.
        if name.starts_with("log.") {
            return;
        }
        let _ = write!(self.named, " {name}={shown:?}");
        let letters = name.chars().map(|it| match it {
            it if it.is_ascii_alphanumeric() => it.to_ascii_uppercase(),
            _ => '_',
        });
        let name: String = "WATCHFIRE_".chars().chain(letters).collect();
        append_journal_field(&mut self.fields, &name, value);
    }

    fn into_journal_entry(mut self, level: Level) -> Vec<u8> {
        self.message.push_str(&self.named);
        append_journal_field(&mut self.fields, "MESSAGE", &self.message);
        let priority = syslog_priority(level).to_string();
        append_journal_field(&mut self.fields, "PRIORITY", &priority);
        append_journal_field(&mut self.fields, "SYSLOG_IDENTIFIER", "watchfire");
        self.fields
    }
}

impl Visit for JournalLine {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message.push_str(value);
        } else {
            self.add_field(field, &value, value);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "message" {
            let _ = write!(self.message, "{value:?}");
        } else {
            self.add_field(field, value, &format!("{value:?}"));
        }
    }
}

/// Appends one field to `entry` in the journal's native protocol, truncating a long `value`. A
/// multi-line value is prefixed with its length.
fn append_journal_field(entry: &mut Vec<u8>, name: &str, value: &str) {
    let value = &value[..value.floor_char_boundary(LOG_VALUE_BYTES)];
    entry.extend(name.as_bytes());
    if value.contains('\n') {
        entry.push(b'\n');
        entry.extend((value.len() as u64).to_le_bytes());
    } else {
        entry.push(b'=');
    }
    entry.extend(value.as_bytes());
    entry.push(b'\n');
}

/// Returns the syslog priority of `level`.
const fn syslog_priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    }
}

/// The log format for standard error when the journal's socket is unavailable. It omits the time,
/// which the journal adds, and prefixes each line with its priority.
struct PriorityPrefixFormat(Format<Full, ()>);

impl PriorityPrefixFormat {
    fn new() -> Self {
        let format = tracing_subscriber::fmt::format().without_time();
        Self(format.with_target(false).with_ansi(false))
    }
}

impl<S, N> FormatEvent<S, N> for PriorityPrefixFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let priority = syslog_priority(*event.metadata().level());
        // Every line of a multi-line event needs the priority prefix.
        let mut text = String::new();
        self.0
            .format_event(context, Writer::new(&mut text), event)?;
        for line in text.lines() {
            writeln!(writer, "<{priority}>{line}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_multiline_value_is_length_prefixed() {
        let mut entry = Vec::new();
        append_journal_field(&mut entry, "A", "b=c");
        append_journal_field(&mut entry, "B", "d\ne");
        assert_eq!(entry, b"A=b=c\nB\n\x03\0\0\0\0\0\0\0d\ne\n");
        entry.clear();
        append_journal_field(&mut entry, "A", &"\u{e9}".repeat(LOG_VALUE_BYTES));
        assert!(entry.len() <= LOG_VALUE_BYTES + 3);
    }
}
