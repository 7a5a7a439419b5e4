//! Shows the demo's progress as a live progress bar on a terminal, and otherwise as one line per
//! phase.

use std::io::Write as _;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// A progress bar that shows the elapsed part of the demo's expected duration.
pub(crate) struct TimeBar {
    bar: ProgressBar,
}

impl TimeBar {
    pub(crate) fn new(seconds: u64) -> Self {
        let bar = ProgressBar::new(seconds * 10);
        let style = ProgressStyle::with_template("{elapsed:>4} [{bar:24}] {prefix}  {msg}")
            .expect("the constant template is valid")
            .progress_chars("=> ");
        bar.set_style(style);
        bar.enable_steady_tick(Duration::from_millis(100));
        Self { bar }
    }

    /// Shows `message` as the current phase. On a terminal, the previous phase is printed above the
    /// bar.
    pub(crate) fn start_phase(&self, message: &str) {
        let before = self.bar.prefix();
        if !before.is_empty() {
            self.bar
                .println(format!("{:>4}s  {before}", self.bar.elapsed().as_secs()));
        }
        if self.bar.is_hidden() {
            print_to_stderr(&format!("{:>4}s  {message}", self.bar.elapsed().as_secs()));
        }
        self.bar.set_prefix(message.to_owned());
    }

    /// Advances the bar to the elapsed time, and shows the numbers of Up, Down and Unknown origins.
    pub(crate) fn update_progress(&self, [up, down, unknown]: [u64; 3]) {
        let tenths = u64::try_from(self.bar.elapsed().as_millis() / 100).unwrap_or(u64::MAX);
        self.bar
            .set_position(tenths.min(self.bar.length().unwrap_or(0)));
        self.bar
            .set_message(format!("{up} up, {down} down, {unknown} unknown"));
    }

    /// Prints `message` to standard error, even if the bar is hidden because there is no terminal.
    pub(crate) fn print_note(&self, message: &str) {
        self.bar
            .suspend(|| print_to_stderr(&format!("note: {message}")));
    }

    pub(crate) fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

/// Prints `line` to standard error. Ignores write errors, so that a closed pipe does not end the
/// demo.
fn print_to_stderr(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}
