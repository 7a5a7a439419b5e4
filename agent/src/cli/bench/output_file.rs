//! A result file that is opened before the benchmark runs, so that an invalid path fails early.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// An open file whose previous content remains until the result is written.
pub(super) struct OutputFile {
    path: PathBuf,
    file: File,
    /// Whether the file was created for a result that has not been written.
    is_placeholder: bool,
}

impl OutputFile {
    pub(super) fn open(path: &Path) -> Result<Self, String> {
        let is_placeholder = fs::symlink_metadata(path).is_err();
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path);
        let file = file.map_err(|error| {
            format!(
                "failed to create {}: {error}\n  help: specify a file in a writable directory",
                path.display()
            )
        })?;
        Ok(Self {
            path: path.to_owned(),
            file,
            is_placeholder,
        })
    }

    /// Replaces the content of the file with `bytes`.
    pub(super) fn write(mut self, bytes: &[u8]) -> Result<(), String> {
        self.is_placeholder = false;
        let mut replace = || -> io::Result<()> {
            // A pipe or a terminal cannot be truncated.
            if self.file.metadata()?.is_file() {
                self.file.set_len(0)?;
            }
            self.file.write_all(bytes)
        };
        replace().map_err(|error| format!("failed to write {}: {error}", self.path.display()))
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if self.is_placeholder {
            let _ = fs::remove_file(&self.path);
        }
    }
}
