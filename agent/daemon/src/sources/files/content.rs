//! Represents the parsed content of a valid origins file.

use std::path::Path;
use std::sync::Arc;

use watchfire_config::{ConfigError, FileOrigins, OriginDefaults, Scope, Source, StoredOrigins};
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
    let source = Source::from_text(path, text);
    StoredOrigins::parse(&source, defaults, None, packer).map(Arc::new)
}
