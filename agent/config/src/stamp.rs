//! Detects changes to files by comparing their metadata.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::limits::WATCHED_FILES;

/// A snapshot of a file's metadata, for detecting changes. It includes the ctime and the inode,
/// which reveal a change even if the size and the modification time stay the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileStamp {
    /// The file does not exist, or its metadata cannot be read.
    Missing,
    /// The file exists and has this identity, size and timestamps.
    Present {
        /// The device that contains the file.
        device: u64,
        /// The inode number.
        inode: u64,
        /// The size of the file, in bytes.
        bytes: u64,
        /// The time of the last change to the content (mtime), in Unix nanoseconds.
        modified_ns: i128,
        /// The time of the last change to the inode (ctime), in Unix nanoseconds.
        changed_ns: i128,
    },
}

impl FileStamp {
    /// Reads the current metadata of `path`, following symlinks.
    pub fn read_from_path(path: &Path) -> Self {
        std::fs::metadata(path).map_or(Self::Missing, |meta| Self::from_metadata(&meta))
    }

    fn from_metadata(meta: &Metadata) -> Self {
        let ns = |seconds: i64, ns: i64| i128::from(seconds) * 1_000_000_000 + i128::from(ns);
        Self::Present {
            device: meta.dev(),
            inode: meta.ino(),
            bytes: meta.size(),
            modified_ns: ns(meta.mtime(), meta.mtime_nsec()),
            changed_ns: ns(meta.ctime(), meta.ctime_nsec()),
        }
    }

    /// Returns whether the file's last change (ctime) is more than `age` before `wall`, the current
    /// time since the Unix epoch. Returns `false` for a missing file or a ctime in the future.
    pub fn is_older_than(self, age: Duration, wall: Duration) -> bool {
        match self {
            Self::Missing => false,
            Self::Present { changed_ns, .. } => {
                let since = i128::try_from(wall.as_nanos()).unwrap_or(i128::MAX) - changed_ns;
                since > i128::try_from(age.as_nanos()).unwrap_or(i128::MAX)
            }
        }
    }
}

/// The files that a configuration file refers to, such as secrets and certificates, each with its
/// metadata from just before it was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReferencedFiles(BTreeMap<PathBuf, FileStamp>);

impl ReferencedFiles {
    /// Records the metadata of `path` before it is read, unless it is already recorded or
    /// [`WATCHED_FILES`] is reached.
    pub(super) fn record_file(&mut self, path: &Path) {
        if self.0.len() < WATCHED_FILES && !self.0.contains_key(path) {
            self.0
                .insert(path.to_owned(), FileStamp::read_from_path(path));
        }
    }

    /// Returns a new snapshot of the same files, with their current metadata.
    pub fn with_current_stamps(&self) -> Self {
        let stamp = |path: &PathBuf| (path.clone(), FileStamp::read_from_path(path));
        Self(self.0.keys().map(stamp).collect())
    }

    /// Returns whether all referenced files were recorded, and none has changed since.
    pub(super) fn are_unchanged(&self) -> bool {
        self.0.len() < WATCHED_FILES && self.with_current_stamps() == *self
    }

    pub(super) fn extend(&mut self, other: &Self) {
        self.0.extend(other.0.clone());
    }

    /// Returns whether no file was recorded.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the paths of the recorded files, in sorted order.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.keys().map(PathBuf::as_path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_with_the_same_size_and_mtime_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a");
        std::fs::write(&file, "one").unwrap();
        let first = FileStamp::read_from_path(&file);
        let modified = std::fs::metadata(&file).unwrap().modified().unwrap();
        std::thread::sleep(Duration::from_millis(20));
        std::fs::write(&file, "two").unwrap();
        let handle = std::fs::File::options().write(true).open(&file).unwrap();
        handle.set_modified(modified).unwrap();
        assert_ne!(first, FileStamp::read_from_path(&file));
        std::fs::remove_file(&file).unwrap();
        assert_eq!(FileStamp::read_from_path(&file), FileStamp::Missing);
    }

    #[test]
    fn age_is_by_the_wall_clock() {
        let dir = tempfile::tempdir().unwrap();
        let look = FileStamp::read_from_path(dir.path());
        let wall = std::time::UNIX_EPOCH.elapsed().unwrap();
        let second = Duration::from_secs(1);
        assert!(!look.is_older_than(10 * second, wall));
        assert!(look.is_older_than(second, wall + 10 * second));
        assert!(!FileStamp::Missing.is_older_than(second, wall));
    }
}
