//! The list of the active origins files, which a reload updates in place.

use std::path::PathBuf;
use std::sync::Arc;

use watchfire_config::StoredOrigins;

/// The files that a read has examined. All other files have no origin in its scope.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExaminedFiles {
    /// Each file with its active content, sorted by path.
    pub(crate) files: Vec<(PathBuf, Option<Arc<StoredOrigins>>)>,
    /// Whether no other file is active.
    pub(crate) is_complete: bool,
}

/// The active files, in the order in which they are merged.
#[derive(Debug, Default)]
pub(crate) struct FileList(Vec<Arc<StoredOrigins>>);

impl FileList {
    pub(crate) fn apply(&mut self, examined: &ExaminedFiles) {
        if examined.is_complete {
            self.0 = (examined
                .files
                .iter()
                .filter_map(|(_, content)| content.clone()))
            .collect();
            return;
        }
        for (path, content) in &examined.files {
            match (self.position_of(path), content.clone()) {
                (Ok(at), Some(content)) => self.0[at] = content,
                (Ok(at), None) => drop(self.0.remove(at)),
                (Err(at), Some(content)) => self.0.insert(at, content),
                (Err(_), None) => {}
            }
        }
    }

    pub(crate) fn all(&self) -> &[Arc<StoredOrigins>] {
        &self.0
    }

    /// Returns the current content of the files that applying `examined` would replace.
    pub(crate) fn replaced_by(&self, examined: &ExaminedFiles) -> Vec<&Arc<StoredOrigins>> {
        if examined.is_complete {
            return self.0.iter().collect();
        }
        let positions = (examined.files.iter()).filter_map(|(path, _)| self.position_of(path).ok());
        positions.map(|at| &self.0[at]).collect()
    }

    fn position_of(&self, path: &std::path::Path) -> Result<usize, usize> {
        self.0.binary_search_by(|file| file.path().cmp(path))
    }
}
