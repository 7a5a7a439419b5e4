//! Represents the parsed content of a valid origins file, and the errors of a rejected one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use watchfire_api::HeldStatus;
use watchfire_config::{ConfigError, ConfigErrors, FileOrigins, OriginDefaults, Source, parse};

use super::stored::StoredFile;

/// A content that can count.
#[derive(Clone, Debug)]
pub(super) struct Good {
    pub(super) stored: Arc<StoredFile>,
    pub(super) origins: Arc<FileOrigins>,
}

impl Good {
    /// What a file's text says, by these defaults.
    pub(super) fn of_text(
        path: &Path,
        text: Arc<str>,
        defaults: &OriginDefaults,
    ) -> Result<Self, Vec<ConfigError>> {
        let source = Source::from_text(path, text.to_string()).map_err(|error| vec![error])?;
        Self::of(&source, text, defaults)
    }

    /// The same of a file that was read; `text` is its own.
    pub(super) fn of(
        source: &Source,
        text: Arc<str>,
        defaults: &OriginDefaults,
    ) -> Result<Self, Vec<ConfigError>> {
        let origins = Arc::new(parse(source, defaults)?);
        let stored = Arc::new(StoredFile::new(text, Arc::clone(&origins), source.named()));
        Ok(Self { stored, origins })
    }

    /// Returns the content of `stored`, which is decompressed if necessary.
    pub(super) fn of_stored(stored: &Arc<StoredFile>) -> Self {
        Self {
            stored: Arc::clone(stored),
            origins: stored.origins(),
        }
    }

    /// This text would be read as the same origins.
    pub(super) fn is_all_of(&self, text: &str) -> bool {
        self.stored.named.is_empty() && self.stored.has_text(text)
    }
}

/// A file that does not count as it is.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct HeldFile {
    pub(crate) file: PathBuf,
    pub(crate) errors: Vec<ConfigError>,
    /// Since when, milliseconds since 1970.
    pub(crate) since_ms: u64,
    /// Its last good content is in force.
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
