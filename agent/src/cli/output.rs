//! The output format and the failure type that all subcommands share.

use std::fmt;

use clap::Args;

/// The option that selects text or JSON output.
#[derive(Args, Clone, Copy)]
pub(super) struct Format {
    /// Print the output as JSON, with one JSON value per line
    #[arg(long)]
    pub(super) json: bool,
}

impl Format {
    /// Prints `line` to standard output, unless the format is JSON.
    pub(super) fn print_text(self, line: impl fmt::Display) {
        if !self.json {
            outln!("{line}");
        }
    }
}

/// The reason why a subcommand exits with a non-zero status.
pub(super) enum Failure {
    /// The subcommand could not complete. The message is printed, and the exit status is 2.
    Error(String),
    /// The subcommand completed with a negative result, such as a failed probe. The exit status is
    /// 1, and no error is printed.
    Negative,
}

impl<E: fmt::Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Error(error.to_string())
    }
}

/// Returns [`Failure::Negative`] unless the subcommand's result `is_positive`.
pub(super) fn negative_unless(is_positive: bool) -> Result<(), Failure> {
    is_positive.then_some(()).ok_or(Failure::Negative)
}

/// Prints a value as one line of JSON.
pub(super) fn print_json<T: serde::Serialize>(value: &T) -> Result<(), Failure> {
    outln!("{}", serde_json::to_string(value)?);
    Ok(())
}
