//! Persists the last valid content of each origins file, so that an agent can start while a file
//! is invalid.
//!
//! Each copy is named after a hash of the original path, and its first line records that path. The
//! copies may contain secrets, so only their owner can read them.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use watchfire_config::Source;

use super::{WriteFailures, background, write_atomically};

/// The prefix of the first line of each persisted copy of an origins file. The original file's path
/// follows the prefix.
const HEADER_PREFIX: &str = "# last good content of ";

/// The directory that holds a copy of the last valid content of each origins file.
#[derive(Clone, Debug)]
pub struct LastGood {
    folder: PathBuf,
    failures: WriteFailures,
}

impl LastGood {
    /// Creates a handle for the copies of origins files that the agent named `node` keeps in
    /// `state_dir`.
    pub(crate) fn new(state_dir: &Path, node: &str) -> Self {
        Self {
            folder: state_dir.join(format!("{node}.origins")),
            failures: WriteFailures::default(),
        }
    }

    /// Returns the text of all copies, keyed by original path. Unreadable copies are skipped.
    pub(crate) fn load(&self) -> BTreeMap<PathBuf, String> {
        let entries = fs::read_dir(&self.folder).into_iter().flatten();
        let read = entries.flatten().filter_map(|entry| {
            let source = Source::read(&entry.path())
                .ok()
                .filter(|source| !source.is_unterminated())?;
            let (head, text) = source.text().split_once('\n')?;
            let path = PathBuf::from(head.strip_prefix(HEADER_PREFIX)?);
            (entry.file_name().to_str() == Some(copy_file_name(&path).as_str()))
                .then(|| (path, text.to_owned()))
        });
        read.collect()
    }

    /// Queues a write of the result of `text` as the last valid content of `path`. A failure is
    /// logged once and otherwise ignored, because the copy is needed only if the agent starts while
    /// the origins file is invalid.
    pub(crate) fn store(&self, path: &Path, text: impl FnOnce() -> String + Send + 'static) {
        self.queue(path, move |copies, path| copies.try_store(path, &text()));
    }

    /// Queues the deletion of the copy of `path`, after that origins file has been removed.
    pub(crate) fn remove(&self, path: &Path) {
        self.queue(path, |copies, path| {
            match fs::remove_file(copies.folder.join(copy_file_name(path))) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            }
        });
    }

    fn queue(
        &self,
        path: &Path,
        update: impl FnOnce(&Self, &Path) -> io::Result<()> + Send + 'static,
    ) {
        let (copies, original) = (self.clone(), path.to_owned());
        let run = move || copies.log_first_failure(update(&copies, &original));
        if let Err(error) = background::update_copy(&self.folder.join(copy_file_name(path)), run) {
            self.log_first_failure(Err(error));
        }
    }

    fn try_store(&self, path: &Path, text: &str) -> io::Result<()> {
        let Some(shown) = path.to_str().filter(|path| !path.contains('\n')) else {
            return Err(io::Error::other(
                "the path of the origins file contains a newline or is not valid UTF-8",
            ));
        };
        let text = format!("{HEADER_PREFIX}{shown}\n{text}");
        write_atomically(&self.folder.join(copy_file_name(path)), &text)
    }

    fn log_first_failure(&self, result: io::Result<()>) {
        if let Some(error) = self.failures.take_first(result.err()) {
            tracing::warn!(
                folder = %self.folder.display(), %error,
                "failed to persist the last valid content of an origins file; check that \
                 node.state_dir is writable and has free space"
            );
        }
    }
}

fn copy_file_name(path: &Path) -> String {
    let hash = xxhash_rust::xxh3::xxh3_128(path.as_os_str().as_bytes());
    format!("{hash:032x}.toml")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_contents_are_loaded_and_damaged_copies_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let last_good = LastGood::new(dir.path(), "a");
        assert!(last_good.load().is_empty());
        let (one, two) = (Path::new("/etc/one.toml"), Path::new("/etc/two.toml"));
        last_good.store(one, || "x = 1\n".into());
        last_good.store(two, String::new);
        last_good.store(one, || "x = 2\n".into());
        let expected = BTreeMap::from([
            (one.to_owned(), "x = 2\n".to_owned()),
            (two.to_owned(), String::new()),
        ]);
        assert_eq!(last_good.load(), expected);
        assert!(LastGood::new(dir.path(), "b").load().is_empty());
        last_good.remove(two);
        last_good.remove(two);
        fs::write(dir.path().join("a.origins/strange"), "x").unwrap();
        fs::write(
            dir.path().join("a.origins").join(copy_file_name(one)),
            "cut off",
        )
        .unwrap();
        assert!(last_good.load().is_empty());
    }
}
