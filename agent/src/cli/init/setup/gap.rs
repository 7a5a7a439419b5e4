//! The facts that `init` could not establish about a running proxy.

use std::path::Path;

use serde::Serialize;

use crate::cli::text::shell_quote;
use crate::cli::transcript::escape_controls;

/// A reason why a command might not address the running proxy.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(in crate::cli::init) struct Gap {
    /// A clause that can follow "because".
    cause: String,
    #[serde(skip)]
    remedy: String,
}

impl Gap {
    pub(super) fn new(cause: impl AsRef<str>, remedy: impl AsRef<str>) -> Self {
        Self {
            cause: escape_controls(cause.as_ref()),
            remedy: escape_controls(remedy.as_ref()),
        }
    }

    pub(super) fn format_warning(&self) -> String {
        format!("{}\n  help: {}", self.cause, self.remedy)
    }
}

/// Returns the sentences for a step that has no commands because of `gaps`.
pub(in crate::cli::init) fn explain_gaps(gaps: &[Gap]) -> String {
    let explain = |Gap { cause, remedy }: &Gap| format!("because {cause} (remedy: {remedy})");
    let reasons = Vec::from_iter(gaps.iter().map(explain));
    format!("This step has no commands, {}.", reasons.join(", and "))
}

/// Returns `paths` as words of a command.
pub(super) fn format_paths(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> String {
    let quote = |path: &Path| shell_quote(&path.to_string_lossy());
    Vec::from_iter(paths.into_iter().map(|path| quote(path.as_ref()))).join(" ")
}
