//! Appends lines to a file and rotates it by size: FILE becomes FILE.1, and FILE.1 becomes FILE.2.
//!
//! Lines that cannot be written are buffered in bounded memory and retried. An external tool such
//! as logrotate may also rotate the file, because the path is checked before each write.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::store_writer::append_suffix;
use crate::limits::BUFFERED_EVENTS_MAX;

/// An upper bound on the length of a line. This many bytes at the end of the file are searched for
/// the start of a partial line.
const LINE_BYTES: u64 = 256 << 10;

/// A line-oriented file with buffered writes and rotation by size.
#[derive(Debug, Default)]
pub(super) struct RotatingFile {
    pub(super) path: PathBuf,
    file: Option<File>,
    /// The size in bytes of the complete lines in the file.
    bytes: u64,
    max_bytes: u64,
    keep: u32,
    waiting: VecDeque<String>,
    /// The number of lines that were dropped because the buffer was full.
    pub(super) lost: u64,
    failing: bool,
}

impl RotatingFile {
    pub(super) fn new(path: &Path, max_bytes: u64, keep: u32) -> Self {
        Self {
            path: path.to_owned(),
            max_bytes,
            keep,
            ..Self::default()
        }
    }

    /// Buffers `line`, which includes its trailing newline. Drops the oldest line if the buffer is
    /// full.
    pub(super) fn push(&mut self, line: String) {
        if self.waiting.len() >= BUFFERED_EVENTS_MAX {
            self.waiting.pop_front();
            self.lost += 1;
        }
        self.waiting.push_back(line);
    }

    /// Returns whether any buffered line has not been written to the file.
    pub(super) fn has_unwritten(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Writes the buffered lines. Logs once when writing starts to fail, and once when it recovers.
    pub(super) fn flush(&mut self) {
        let written = self.write_buffered_lines();
        let path = self.path.display();
        let was_failing = std::mem::replace(&mut self.failing, written.is_err());
        match written {
            Ok(()) if was_failing => tracing::info!(
                file = %path,
                lost = self.lost,
                "writing events to the file succeeds again"
            ),
            Err(error) if !was_failing => tracing::warn!(
                file = %path, %error,
                "failed to write events to the file; buffering them in memory and retrying, \
                 and dropping the oldest if the buffer fills"
            ),
            Ok(()) | Err(_) => {}
        }
    }

    fn write_buffered_lines(&mut self) -> io::Result<()> {
        // An external tool may have renamed the file, or copied and truncated it.
        if let Some(file) = &self.file {
            match size_if_still_at_path(file, &self.path) {
                Some(bytes) => self.bytes = self.bytes.min(bytes),
                None => (self.file, self.bytes) = (None, 0),
            }
        }
        while !self.waiting.is_empty() {
            if self.bytes >= self.max_bytes {
                self.rotate()?;
            }
            let mut file = match self.file.take() {
                Some(file) => file,
                None => self.open_and_repair()?,
            };
            // Write all lines up to the rotation size in one call.
            let mut text = String::with_capacity(self.waiting.iter().map(String::len).sum());
            let mut count = 0;
            for line in &self.waiting {
                if count > 0 && self.bytes + text.len() as u64 >= self.max_bytes {
                    break;
                }
                text.push_str(line);
                count += 1;
            }
            if let Err(error) = file.write_all(text.as_bytes()) {
                // Remove any partial data, because the retry writes these lines again.
                let _ = file.set_len(self.bytes);
                return Err(error);
            }
            self.bytes += text.len() as u64;
            self.waiting.drain(..count);
            self.file = Some(file);
        }
        Ok(())
    }

    /// Opens the file for appending, and removes a partial last line that a crash left behind.
    fn open_and_repair(&mut self) -> io::Result<File> {
        if let Some(folder) = self.path.parent() {
            fs::create_dir_all(folder)?;
        }
        let mut file = OpenOptions::new()
            .create(true)
            .read(true)
            .append(true)
            .open(&self.path)?;
        let length = file.metadata()?.len();
        let begin = length.saturating_sub(LINE_BYTES);
        file.seek(SeekFrom::Start(begin))?;
        let mut end = Vec::new();
        (&file).take(LINE_BYTES).read_to_end(&mut end)?;
        self.bytes = match end.iter().rposition(|byte| *byte == b'\n') {
            Some(at) => begin + at as u64 + 1,
            None if end.starts_with(b"{\"id\":") => begin,
            // The agent did not write this content, so leave it unchanged.
            None => length,
        };
        file.set_len(self.bytes)?;
        Ok(file)
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.file = None;
        let numbered = |n: u32| append_suffix(&self.path, &format!(".{n}"));
        for n in (1..self.keep).rev() {
            let older = numbered(n);
            if older.exists() {
                fs::rename(older, numbered(n + 1))?;
            }
        }
        let rotated = if self.keep > 0 {
            fs::rename(&self.path, numbered(1))
        } else {
            fs::remove_file(&self.path)
        };
        match rotated {
            // NotFound is harmless: another process has already moved the file.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        self.bytes = 0;
        Ok(())
    }
}

/// Returns the size of `file` in bytes, or `None` if `path` no longer refers to it.
fn size_if_still_at_path(file: &File, path: &Path) -> Option<u64> {
    let (own, named) = (file.metadata().ok()?, fs::metadata(path).ok()?);
    let id = |meta: &fs::Metadata| (meta.dev(), meta.ino());
    (id(&own) == id(&named)).then_some(own.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all_rotated_files(folder: &Path) -> String {
        ["e.2", "e.1", "e"]
            .iter()
            .filter_map(|name| fs::read_to_string(folder.join(name)).ok())
            .collect()
    }

    #[test]
    fn files_are_rotated_and_no_line_is_lost_or_cut() {
        let dir = tempfile::tempdir().unwrap();
        let mut lines = RotatingFile::new(&dir.path().join("e"), 100, 2);
        for n in 0..40 {
            lines.push(format!("line {n}\n"));
            if n % 7 == 0 {
                lines.flush();
            }
        }
        lines.flush();
        let text = read_all_rotated_files(dir.path());
        let expected: String = (0..40).map(|n| format!("line {n}\n")).collect();
        assert!(
            expected.ends_with(&text) && text.lines().count() > 20,
            "{text}"
        );
        assert!(fs::metadata(dir.path().join("e.1")).unwrap().len() >= 100);
        assert!(!dir.path().join("e.3").exists());
    }

    #[test]
    fn external_rotation_and_truncation_are_tolerated() {
        let dir = tempfile::tempdir().unwrap();
        let (path, older) = (dir.path().join("e"), dir.path().join("older"));
        let mut lines = RotatingFile::new(&path, 20, 2);
        let mut write = |line: &str| {
            lines.push(line.to_owned());
            lines.flush();
            assert!(!lines.failing);
        };
        let text = |path: &Path| fs::read_to_string(path).unwrap();
        write("one\n");
        fs::rename(&path, &older).unwrap();
        write("two\n");
        assert_eq!((&*text(&older), &*text(&path)), ("one\n", "two\n"));
        fs::File::create(&path).unwrap();
        write("three, and more than twenty bytes\n");
        assert_eq!(text(&path), "three, and more than twenty bytes\n");
        fs::remove_file(&path).unwrap();
        write("four\n");
        assert_eq!(text(&path), "four\n");
    }

    #[test]
    fn a_partial_line_is_removed_and_failed_writes_are_retried() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sub/e");
        // Put a file in place of the directory, so that writes fail.
        fs::write(dir.path().join("sub"), "").unwrap();
        let mut lines = RotatingFile::new(&path, 1_000, 1);
        lines.push("one\n".into());
        lines.flush();
        assert!(lines.failing);
        fs::remove_file(dir.path().join("sub")).unwrap();
        fs::create_dir(dir.path().join("sub")).unwrap();
        fs::write(&path, "zero\ncut").unwrap();
        lines.push("two\n".into());
        lines.flush();
        assert_eq!(fs::read_to_string(&path).unwrap(), "zero\none\ntwo\n");
        assert_eq!(lines.lost, 0);
        for n in 0..=BUFFERED_EVENTS_MAX {
            lines.push(format!("{n}\n"));
        }
        assert_eq!(lines.lost, 1);
    }
}
