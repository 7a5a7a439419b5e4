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
pub(crate) const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// What is logged unless RUST_LOG says otherwise. The resolver has a line for each
/// datagram that is no answer to it, and whoever forges them chooses how many; what
/// befalls a connection to NATS is said where events are delivered.
const FILTER: &str = "info,async_nats=off";

/// The default filter of a temporary agent, which prints its verdicts to standard output.
const QUIET_FILTER: &str = "error";

/// Applied on top of RUST_LOG, because these targets log the credentials that they send.
const SECRET_TARGETS: [&str; 3] = ["ureq=off", "ureq_proto=off", "async_nats::connection=off"];

/// How log lines look.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Lets lines be written until the guard is dropped; those that found no room are counted.
/// What goes to the journal is told at its socket, where that answers.
pub(crate) fn start(format: LogFormat, journal: &Path) -> (WorkerGuard, ErrorCounter) {
    start_with(FILTER, format, journal)
}

/// Like [`start`], but logs only errors unless RUST_LOG is set.
pub(super) fn start_quiet(format: LogFormat, journal: &Path) -> (WorkerGuard, ErrorCounter) {
    start_with(QUIET_FILTER, format, journal)
}

fn start_with(default: &str, format: LogFormat, journal: &Path) -> (WorkerGuard, ErrorCounter) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
    let filter = SECRET_TARGETS.iter().fold(filter, |filter, directive| {
        filter.add_directive(directive.parse().expect("a valid directive"))
    });
    let is_journal = matches!(format, LogFormat::Text) && is_journal();
    let socket = is_journal.then(|| connect(journal).ok()).flatten();
    if let Some(socket) = socket {
        let (writer, guard) = queue(Entries(socket));
        let lost = writer.error_counter();
        registry().with(filter).with(Fields(writer)).init();
        return (guard, lost);
    }
    let (writer, guard) = queue(io::stderr());
    let lost = writer.error_counter();
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(false)
        .with_target(false);
    match format {
        LogFormat::Json => log.json().init(),
        LogFormat::Text if is_journal => log.event_format(Prefixed::new()).init(),
        LogFormat::Text => log.init(),
    }
    (guard, lost)
}

fn queue(to: impl Write + Send + 'static) -> (NonBlocking, WorkerGuard) {
    let lines = NonBlockingBuilder::default().lossy(true);
    lines.buffered_lines_limit(LOG_LINES).finish(to)
}

/// Whether standard error goes to the journal, by its own word: the device and
/// inode of what it gave us.
fn is_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    nix::sys::stat::fstat(io::stderr())
        .is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
}

fn connect(journal: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(journal)?;
    Ok(socket)
}

/// The journal's socket: each write is an entry.
struct Entries(UnixDatagram);

impl Write for Entries {
    fn write(&mut self, entry: &[u8]) -> io::Result<usize> {
        self.0.send(entry)?;
        Ok(entry.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes an entry of each event.
struct Fields(NonBlocking);

impl<S: Subscriber> Layer<S> for Fields {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut entry = JournalLine::default();
        event.record(&mut entry);
        let entry = entry.finish(*event.metadata().level());
        // What finds no room is counted by the queue.
        let _ = self.0.clone().write_all(&entry);
    }
}

/// One entry of the journal: what people read, and the same by fields.
#[derive(Default)]
struct JournalLine {
    message: String,
    named: String,
    fields: Vec<u8>,
}

impl JournalLine {
    fn name(&mut self, field: &Field, shown: &dyn Debug, value: &str) {
        let name = field.name();
        // What a line of the `log` crate brings about itself.
        if name.starts_with("log.") {
            return;
        }
        let _ = write!(self.named, " {name}={shown:?}");
        let letters = name.chars().map(|it| match it {
            it if it.is_ascii_alphanumeric() => it.to_ascii_uppercase(),
            _ => '_',
        });
        let name: String = "WATCHFIRE_".chars().chain(letters).collect();
        put(&mut self.fields, &name, value);
    }

    fn finish(mut self, level: Level) -> Vec<u8> {
        self.message.push_str(&self.named);
        put(&mut self.fields, "MESSAGE", &self.message);
        put(&mut self.fields, "PRIORITY", &priority(level).to_string());
        put(&mut self.fields, "SYSLOG_IDENTIFIER", "watchfire");
        self.fields
    }
}

impl Visit for JournalLine {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message.push_str(value);
        } else {
            self.name(field, &value, value);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "message" {
            let _ = write!(self.message, "{value:?}");
        } else {
            self.name(field, value, &format!("{value:?}"));
        }
    }
}

/// One field in the journal's own protocol. A value of several lines says its length.
fn put(entry: &mut Vec<u8>, name: &str, value: &str) {
    let mut end = value.len().min(LOG_VALUE_BYTES);
    while !value.is_char_boundary(end) {
        end -= 1;
    }
    let value = &value[..end];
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

/// As syslog has it.
const fn priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    }
}

/// Lines for a journal whose socket does not answer: it has a time of its own, and reads
/// the priority at the beginning of each.
struct Prefixed(Format<Full, ()>);

impl Prefixed {
    fn new() -> Self {
        let format = tracing_subscriber::fmt::format().without_time();
        Self(format.with_target(false).with_ansi(false))
    }
}

impl<S, N> FormatEvent<S, N> for Prefixed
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
        let priority = priority(*event.metadata().level());
        // Each line of one event has to say it.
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
    fn a_value_of_several_lines_says_its_length() {
        let mut entry = Vec::new();
        put(&mut entry, "A", "b=c");
        put(&mut entry, "B", "d\ne");
        assert_eq!(entry, b"A=b=c\nB\n\x03\0\0\0\0\0\0\0d\ne\n");
        entry.clear();
        put(&mut entry, "A", &"\u{e9}".repeat(LOG_VALUE_BYTES));
        assert!(entry.len() <= LOG_VALUE_BYTES + 3);
    }
}
