//! Helpers for human-readable output: printing, flags and shell quoting.

use std::io::{ErrorKind, Write as _};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

pub(super) use watchfire_daemon::phrases::{
    MANUAL_DIR, count_with_noun, format_age, format_columns, format_expiry_suffix,
    format_reason_suffix, runbook_reference,
};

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

/// Formats `rows` as left-aligned columns below the headings `head`. The text has no final newline.
pub(super) fn format_table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut all = vec![Vec::from_iter(head.iter().copied().map(str::to_owned))];
    all.extend(rows);
    format_columns(&all).trim_end_matches('\n').to_owned()
}

/// Returns the conditions that are displayed beside the state of `member`.
pub(super) fn list_member_conditions(member: &watchfire_api::MemberStatus) -> Vec<&'static str> {
    let conditions = [
        member.draining.then_some("draining"),
        member.braked.then_some("braked"),
        (!member.prober_healthy).then_some("cannot probe"),
    ];
    conditions.into_iter().flatten().collect()
}

/// Returns the words for `flags`. A *frozen* entry is called held, because the brake sets that flag too.
pub(super) fn format_flags(flags: watchfire_table::Flags) -> String {
    flags.to_string().replace("frozen", "held")
}

/// Quotes `word` for a POSIX shell, if necessary.
pub(super) fn shell_quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:/@%+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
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
