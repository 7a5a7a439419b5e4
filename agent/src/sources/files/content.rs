//! Represents the parsed content of a valid origins file, and the errors of a rejected one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use watchfire_api::HeldStatus;
use watchfire_config::{
    ConfigError, ConfigErrors, FileOrigins, OriginDefaults, Scope, Source, StoredOrigins,
};
use watchfire_probe_core::check::CheckPacker;

/// The content of an origins file that was parsed without errors.
#[derive(Clone, Debug)]
pub(super) struct ValidContent {
    pub(super) stored: Arc<StoredOrigins>,
    /// The origins that are in the scope of the current reload.
    pub(super) origins: Arc<FileOrigins>,
}

impl ValidContent {
    pub(super) fn new(stored: &Arc<StoredOrigins>, scope: &Scope) -> Self {
        Self {
            stored: Arc::clone(stored),
            origins: Arc::new(stored.select(scope)),
        }
    }
}

/// Parses `text` as the origins file at `path`, applying `defaults`.
pub(super) fn parse_text(
    path: &Path,
    text: String,
    defaults: &OriginDefaults,
    packer: &mut CheckPacker,
) -> Result<Arc<StoredOrigins>, Vec<ConfigError>> {
    let source = Source::from_text(path, text).map_err(|error| vec![error])?;
    StoredOrigins::parse(&source, defaults, None, packer).map(Arc::new)
}

/// A configuration file whose current content was rejected, with the errors.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct HeldFile {
    pub(crate) file: PathBuf,
    pub(crate) errors: Vec<ConfigError>,
    /// The time since which the file has been rejected, in Unix milliseconds.
    pub(crate) since_ms: u64,
    /// Whether the file's last valid content is active instead.
    pub(crate) has_last_good: bool,
}

impl From<&HeldFile> for HeldStatus {
    fn from(held: &HeldFile) -> Self {
        Self {
            file: held.file.display().to_string(),
            why: ConfigErrors(held.errors.clone()).to_string(),
            since_ms: held.since_ms,
            has_last_good: held.has_last_good,
        }
    }
}
