//! Replaces a file atomically, with permissions for its owner only.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use super::{background, latency};
use crate::limits::STATE_SYNC_TIMEOUT;

/// Atomically replaces `file` with `content`, however long the disk takes. Only the file's owner
/// can read it, because the headers and steps of checks may contain secrets.
pub fn write_atomically(file: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    replace(file, content.as_ref(), |temporary, _| temporary.sync_all())
}

/// Replaces `file` like [`write_atomically`], but waits at most [`STATE_SYNC_TIMEOUT`] for the
/// sync, and not at all if the state directory is known to be slow. The sync then finishes in the
/// background, and a power failure before that can damage the file.
pub fn write_promptly(file: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    let sync = |writable: File, path: &Path| {
        // The agent loads no origins file that is still open for writing.
        drop(writable);
        let temporary = File::open(path)?;
        let (sender, result) = std::sync::mpsc::channel();
        background::update(file, move || drop(sender.send(temporary.sync_all())));
        match latency::find_slow_write() {
            Some(_) => Ok(()),
            None => result.recv_timeout(STATE_SYNC_TIMEOUT).unwrap_or(Ok(())),
        }
    };
    latency::measure(file, || replace(file, content.as_ref(), sync))
}

fn replace(
    file: &Path,
    content: &[u8],
    sync: impl FnOnce(File, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let folder = file.parent().unwrap_or(Path::new("."));
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)?;
    // The temporary name is hidden from directory scans, and random, so that another user cannot
    // plant a symlink there.
    let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    let path = folder.join(format!(".tmp{random:016x}"));
    let mut temporary = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    let written = temporary
        .write_all(content)
        .and_then(|()| sync(temporary, &path))
        .and_then(|()| fs::rename(&path, file));
    if written.is_err() {
        // Ignore a failed cleanup, because the write error is the one to report.
        let _ = fs::remove_file(&path);
    }
    written
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn the_file_is_private_and_a_failed_write_leaves_no_temporary() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state/file");
        for content in ["first", "next"] {
            write_atomically(&file, content).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), content);
        }
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
        assert!(write_atomically(&dir.path().join("state"), "a folder is in the way").is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
