//! Represents the parsed content of a valid origins file, and the errors of a rejected one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use watchfire_api::HeldStatus;
use watchfire_config::{ConfigError, ConfigErrors, FileOrigins, OriginDefaults, Source, parse};

use super::stored::StoredFile;

/// The content of an origins file that was parsed without errors.
#[derive(Clone, Debug)]
pub(super) struct ValidContent {
    pub(super) stored: Arc<StoredFile>,
    pub(super) origins: Arc<FileOrigins>,
}

impl ValidContent {
    /// Parses `text` as the origins file at `path`, applying `defaults`.
    pub(super) fn parse_text(
        path: &Path,
        text: Arc<str>,
        defaults: &OriginDefaults,
    ) -> Result<Self, Vec<ConfigError>> {
        let source = Source::from_text(path, text.to_string()).map_err(|error| vec![error])?;
        Self::parse_source(&source, text, defaults)
    }

    /// Parses the origins file `source`, applying `defaults`. `text` must be the text of `source`.
    pub(super) fn parse_source(
        source: &Source,
        text: Arc<str>,
        defaults: &OriginDefaults,
    ) -> Result<Self, Vec<ConfigError>> {
        let origins = Arc::new(parse(source, defaults)?);
        let stored = Arc::new(StoredFile::new(
            text,
            Arc::clone(&origins),
            source.referenced_files(),
        ));
        Ok(Self { stored, origins })
    }

    /// Returns the content of `stored`, which is decompressed if necessary.
    pub(super) fn from_stored(stored: &Arc<StoredFile>) -> Self {
        Self {
            stored: Arc::clone(stored),
            origins: stored.origins(),
        }
    }

    /// Returns whether parsing `text` would yield the same origins, because the text is identical
    /// and refers to no other files.
    pub(super) fn is_equivalent_to_text(&self, text: &str) -> bool {
        self.stored.named.is_empty() && self.stored.has_text(text)
    }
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
