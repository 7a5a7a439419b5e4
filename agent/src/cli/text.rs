//! Helpers for human-readable output: printing, aligned columns, plurals and times.

use std::io::{ErrorKind, Write as _};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::clock;

/// The directory in which the packages install the manual.
pub(super) const MANUAL_DIR: &str = "/usr/share/doc/watchfire";

/// Set once a write to standard output has failed with `EPIPE`.
static STDOUT_CLOSED: AtomicBool = AtomicBool::new(false);

/// Prints a line to standard output.
///
/// If the reader has closed the pipe (`watchfire check URL | head -1`), the line is discarded.
/// The subcommand still completes its work and exits with its usual status. Any other write
/// error, such as a full disk, ends the program with status 2.
macro_rules! outln {
    ($($piece:tt)*) => {
        $crate::cli::text::print_line(format_args!($($piece)*))
    };
}

/// Prints a line to standard error. A write error is ignored, because it cannot be reported.
macro_rules! errln {
    ($($piece:tt)*) => {
        $crate::cli::text::print_diagnostic(format_args!($($piece)*))
    };
}

/// Writes `line` to standard output. Use it through the [`outln`] macro.
pub(super) fn print_line(line: std::fmt::Arguments<'_>) {
    if STDOUT_CLOSED.load(Ordering::Relaxed) {
        return;
    }
    match writeln!(std::io::stdout().lock(), "{line}") {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            STDOUT_CLOSED.store(true, Ordering::Relaxed);
        }
        Err(error) => {
            errln!("error: failed to write to standard output: {error}");
            std::process::exit(2);
        }
    }
}

/// Writes `line` to standard error. Use it through the [`errln`] macro.
pub(super) fn print_diagnostic(line: std::fmt::Arguments<'_>) {
    let _ = writeln!(std::io::stderr().lock(), "{line}");
}

/// Sleeps for `pause` and returns `false`, or returns `true` as soon as standard output has no
/// reader. A subcommand that prints indefinitely calls this between polls to know when to exit.
pub(super) fn stdout_closes_within(pause: Duration) -> bool {
    if STDOUT_CLOSED.load(Ordering::Relaxed) {
        return true;
    }
    let stdout = std::io::stdout();
    // The kernel reports `POLLERR` and `POLLHUP` even if no event is requested.
    let mut watched = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
    let timeout = PollTimeout::try_from(pause).unwrap_or(PollTimeout::MAX);
    poll(&mut watched, timeout).is_ok_and(|ready| ready > 0)
}

/// Formats `rows` of cells as text with left-aligned columns, one line per row.
pub(super) fn format_columns(rows: &[Vec<String>]) -> String {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..count).map(width).collect();
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(&format!("{cell:<width$}  ", width = *width));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Returns `count` followed by `noun`, with a plural "s" unless `count` is 1.
pub(super) fn count_with_noun(count: impl std::fmt::Display, noun: &str) -> String {
    match count.to_string().as_str() {
        "1" => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

/// Returns a reference to `section` of the installed runbook.
pub(super) fn runbook_reference(section: &str) -> String {
    format!("{MANUAL_DIR}/operations/runbook.md, section \"{section}\"")
}

/// Formats the time since the Unix time `since_ms`, such as `3m 20s`. Returns "never" if `since_ms`
/// is 0.
pub(super) fn format_age(since_ms: u64) -> String {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let age = now.saturating_sub(Duration::from_millis(since_ms));
    if since_ms == 0 {
        return "never".to_owned();
    }
    humantime::format_duration(Duration::from_secs(age.as_secs())).to_string()
}

/// Returns " until TIME" for an override's expiry time `ms`, or an empty string if it does not
/// expire.
pub(super) fn format_expiry_suffix(ms: Option<u64>) -> String {
    ms.map_or_else(String::new, |ms| {
        format!(" until {}", clock::format_rfc3339_seconds(ms))
    })
}

/// Returns the operator's reason `why` in parentheses after a space, or an empty string if no
/// reason was given.
pub(super) fn format_reason_suffix(why: &str) -> String {
    match why {
        "" => String::new(),
        why => format!(" ({why})"),
    }
}

/// Returns the words for `flags`. A *frozen* entry is called held, because the brake sets that flag too.
pub(super) fn format_flags(flags: watchfire_table::Flags) -> String {
    flags.to_string().replace("frozen", "held")
}

/// The runbook's section for a server that reaches no origin, unless other servers are known to.
pub(super) const NO_ORIGIN_REACHABLE: &str = "No origin is reachable";

/// A state that needs an operator's attention.
pub(super) struct Problem<'a> {
    pub(super) label: &'static str,
    pub(super) text: String,
    /// The section of the runbook, or an empty string.
    pub(super) section: &'a str,
}

impl<'a> Problem<'a> {
    pub(super) const fn new(label: &'static str, text: String, section: &'a str) -> Self {
        Self {
            label,
            text,
            section,
        }
    }
}

/// Returns both results of `dispute`, and the remedy.
pub(super) fn describe_dispute(dispute: &watchfire_api::Dispute) -> (String, String) {
    let watchfire_api::Dispute {
        server,
        origin,
        proxy,
        watchfire,
        ..
    } = dispute;
    (
        format!(
            "the proxy's own check of {server} {proxy}, but the verdict is {watchfire}; the proxy decides"
        ),
        format!(
            "compare the output of `watchfire check {origin}` with the proxy's check, and correct the difference"
        ),
    )
}

/// Returns each difference between this server's view and the POP's. At most `limit` origins are
/// listed.
pub(super) fn describe_local_view(
    local: &watchfire_api::LocalStatus,
    limit: usize,
) -> Vec<Problem<'static>> {
    const SECTION: &str = "WatchfireOriginDownLocally";
    let mut problems = Vec::new();
    if !local.unreachable.is_empty() {
        let (others, section) = match local.cut_off {
            true => (", although other members do", "WatchfireServerCutOff"),
            false => ("", NO_ORIGIN_REACHABLE),
        };
        let families = local.unreachable.join(" or ");
        let text = format!(
            "this server reaches practically no {families} origin{others}, so Up verdicts are not \
             current here"
        );
        problems.push(Problem::new("UNREACHABLE", text, section));
    }
    for it in local.down.iter().take(limit) {
        let text = format!(
            "{} has failed to reach {} ({}) from {} for {}: {}",
            it.node,
            it.origin,
            it.address,
            it.source,
            format_age(it.since_ms),
            it.reason
        );
        problems.push(Problem::new("LOCAL DOWN", text, SECTION));
    }
    if let Some(rest @ 1..) = local.down.len().checked_sub(limit) {
        let text = format!("{rest} more, which `watchfire status --all` lists");
        problems.push(Problem::new("LOCAL DOWN", text, SECTION));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_of_one_is_singular() {
        let texts = [0, 1, 2, 11].map(|count| count_with_noun(count, "origin"));
        assert_eq!(texts, ["0 origins", "1 origin", "2 origins", "11 origins"]);
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let row = |a: &str, b: &str| vec![a.to_owned(), b.to_owned()];
        let text = format_columns(&[row("NAME", "STATE"), row("a-long-name", "up")]);
        assert_eq!(text, "NAME         STATE\na-long-name  up\n");
    }
}
