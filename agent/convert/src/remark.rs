//! Remarks and errors about lines of another program's configuration.

use std::path::{Path, PathBuf};

use serde::Serialize;
use watchfire_config::limits::TOKENS;
use watchfire_config::{ConfigError, Redacted, shorten};

/// The remedy for a configuration that exceeds a limit.
pub(super) const SPLIT_HINT: &str = "split the configuration, and convert each part";

/// Returns `text` as one line of bounded length that contains no terminal control characters.
pub(super) fn printable(text: &str) -> String {
    let mut escaped = String::new();
    for c in shorten(text.to_owned()).chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// The consequence of a [`Remark`] for the operator, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// The conversion is exact if an assumption about the proxy's environment holds.
    Assumption,
    /// No action is needed, because the remark describes no difference from a running check.
    Note,
    /// The result may differ from a check that the proxy runs.
    Warning,
}

/// A message about a setting in a proxy's configuration that was skipped or converted inexactly.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Remark {
    /// The file of the setting, if the input has several files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    /// The line of the setting in the proxy's configuration, counted from 1.
    pub line: usize,
    /// The description of the setting that was not converted exactly.
    #[serde(rename = "what")]
    pub message: String,
    /// The action that the operator should take.
    pub help: String,
    /// The kind of remark, which decides its label and a command's exit status.
    #[serde(skip)]
    pub severity: Severity,
}

impl Remark {
    /// Creates a warning.
    pub(super) fn new(line: usize, message: impl Into<String>, help: impl Into<String>) -> Self {
        Self {
            file: None,
            line,
            message: shorten(Redacted(&message.into()).to_string()),
            help: Redacted(&help.into()).to_string(),
            severity: Severity::Warning,
        }
    }

    pub(super) fn with_severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }
}

/// An error that stops a conversion, because the proxy's configuration is invalid, cannot be read
/// or exceeds a limit.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ConvertError {
    pub(super) line: usize,
    pub(super) message: String,
    pub(super) hint: String,
}

impl ConvertError {
    pub(super) fn new(line: usize, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            line,
            message: message.into(),
            hint: hint.into(),
        }
    }

    pub(super) fn in_file(self, path: &Path) -> ConfigError {
        ConfigError {
            file: path.to_owned(),
            line: Some(self.line),
            message: printable(&self.message),
            hint: printable(&self.hint),
        }
    }
}

/// Counts the tokens of one configuration, including those of its included files.
#[derive(Debug, Default)]
pub(super) struct TokenCount(usize);

impl TokenCount {
    /// Adds `tokens` from `line`, and fails if the total exceeds [`TOKENS`].
    pub(super) fn add(&mut self, tokens: usize, line: usize) -> Result<(), ConvertError> {
        self.0 += tokens;
        if self.0 <= TOKENS {
            return Ok(());
        }
        let message = format!("the configuration has more than {TOKENS} tokens");
        Err(ConvertError::new(line, message, SPLIT_HINT))
    }
}
