//! The reason for a read of the configuration, and the files that it rejects.

use std::path::{Path, PathBuf};

use watchfire_api::HeldStatus;
use watchfire_config::{ConfigError, ConfigErrors};

/// The reason for reading the origins files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// The agent is starting, so the only previous content is the persisted last valid content.
    Start,
    /// The agent is polling for changes in the background.
    Poll,
    /// A proxy has reported a load. The origins files are read only if a followed one changes.
    Load,
    /// An operator requested the diff of a reload. Nothing is applied.
    DryRun,
    /// The agent has rewritten one of its generated files, and no full reload was requested.
    GeneratedFile,
    /// An operator requested a reload.
    Reload {
        /// Whether to apply the reload even if it exceeds `origins.removals_max_percent`.
        allow_removals: bool,
    },
}

/// A configuration file whose current content was rejected, with the errors.
#[derive(Clone, Debug, PartialEq)]
pub struct HeldFile {
    pub(crate) file: PathBuf,
    pub errors: Vec<ConfigError>,
    /// The time since which the file has been rejected, in Unix milliseconds.
    pub(crate) since_ms: u64,
    /// Whether the file's last valid content is active instead.
    pub(crate) has_last_good: bool,
    /// Whether the file's other changes are active, and only its removals are delayed.
    pub(crate) only_delays_removals: bool,
}

impl HeldFile {
    /// Creates a rejection of the whole `file`. It continues the `previous` one, if there is one.
    pub(super) fn new(
        file: &Path,
        errors: Vec<ConfigError>,
        has_last_good: bool,
        previous: Option<&Self>,
    ) -> Self {
        Self {
            file: file.to_owned(),
            errors,
            since_ms: previous.map_or_else(crate::clock::wall_ms, |held| held.since_ms),
            has_last_good,
            only_delays_removals: false,
        }
    }
}

impl From<&HeldFile> for HeldStatus {
    fn from(held: &HeldFile) -> Self {
        Self {
            file: held.file.display().to_string(),
            error: ConfigErrors(held.errors.clone()).to_string(),
            since_ms: held.since_ms,
            has_last_good: held.has_last_good,
        }
    }
}
