//! Uses inotify to detect files that have been modified but not yet closed.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};

/// The maximum number of directories that inotify watches. A file in an unwatched directory counts
/// as completely written once two consecutive polls find it unchanged.
const WATCHED_DIRECTORIES_MAX: usize = 1_024;

/// The idle time after which a modified file counts as complete although it is still open. Its
/// writer has probably leaked the descriptor.
const IDLE_WRITER_TIMEOUT: Duration = Duration::from_secs(30);

/// Tracks the files that are being written, as far as inotify reports them.
#[derive(Debug)]
pub(crate) struct Writers {
    inotify: Option<Inotify>,
    folders: HashMap<WatchDescriptor, PathBuf>,
    watched: HashSet<PathBuf>,
    /// The time of the last write to each unclosed file, by canonical path.
    open: HashMap<PathBuf, Instant>,
    /// The last write times of unclosed files that are being renamed, by inotify cookie.
    moving: HashMap<u32, Instant>,
}

impl Writers {
    /// Creates a tracker without watches. If inotify is unavailable, no file is ever reported as
    /// being written.
    pub(crate) fn new() -> Self {
        Self {
            inotify: Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok(),
            folders: HashMap::new(),
            watched: HashSet::new(),
            open: HashMap::new(),
            moving: HashMap::new(),
        }
    }

    /// Starts watching the directories that contain `files`, after resolving symlinks.
    pub(crate) fn watch_parent_directories<'a>(
        &mut self,
        files: impl IntoIterator<Item = &'a Path>,
    ) {
        for file in files {
            let real = resolve_symlinks(file);
            let Some(folder) = real.parent() else {
                continue;
            };
            if self.watched.contains(folder) || self.watched.len() >= WATCHED_DIRECTORIES_MAX {
                continue;
            }
            let message = AddWatchFlags::IN_MODIFY
                | AddWatchFlags::IN_CLOSE_WRITE
                | AddWatchFlags::IN_MOVE
                | AddWatchFlags::IN_DELETE
                | AddWatchFlags::IN_ONLYDIR;
            if let Some(inotify) = &self.inotify
                && let Ok(watch) = inotify.add_watch(folder, message)
            {
                self.folders.insert(watch, folder.to_owned());
                self.watched.insert(folder.to_owned());
            }
        }
    }

    /// Processes all queued inotify events, and forgets writers that have been idle for too long.
    pub(crate) fn process_events(&mut self) {
        self.moving.clear();
        while let Some(Ok(events)) = self.inotify.as_ref().map(Inotify::read_events)
            && !events.is_empty()
        {
            for event in events {
                self.handle_event(event);
            }
        }
        self.open
            .retain(|_, written| written.elapsed() < IDLE_WRITER_TIMEOUT);
    }

    fn handle_event(&mut self, event: InotifyEvent) {
        if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
            // Events were lost, so the state is unknown. Requiring two identical polls still
            // applies.
            self.open.clear();
            return;
        }
        if event.mask.contains(AddWatchFlags::IN_IGNORED) {
            if let Some(folder) = self.folders.remove(&event.wd) {
                self.watched.remove(&folder);
            }
            return;
        }
        let (Some(folder), Some(name)) = (self.folders.get(&event.wd), event.name) else {
            return;
        };
        let path = folder.join(name);
        if event.mask.contains(AddWatchFlags::IN_MODIFY) {
            self.open.insert(path, Instant::now());
        } else if event.mask.contains(AddWatchFlags::IN_MOVED_FROM) {
            if let Some(written) = self.open.remove(&path) {
                self.moving.insert(event.cookie, written);
            }
        } else if event.mask.contains(AddWatchFlags::IN_MOVED_TO) {
            self.open.remove(&path);
            if let Some(written) = self.moving.remove(&event.cookie) {
                self.open.insert(path, written);
            }
        } else {
            // The file was closed by its writer or deleted.
            self.open.remove(&path);
        }
    }

    /// Returns whether the file at `path` has been modified but not yet closed.
    pub(crate) fn is_writing(&self, path: &Path) -> bool {
        !self.open.is_empty() && self.open.contains_key(&resolve_symlinks(path))
    }
}

/// Returns the canonical form of `path`. If the file is missing, only its directory is resolved,
/// and if that is missing too, `path` is returned unchanged.
fn resolve_symlinks(path: &Path) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    let folder = path.parent().and_then(|folder| folder.canonicalize().ok());
    match (folder, path.file_name()) {
        (Some(folder), Some(name)) => folder.join(name),
        _ => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_modified_file_counts_as_being_written_until_it_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a");
        let link = dir.path().join("link");
        std::fs::write(&file, "one").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let mut writers = Writers::new();
        writers.watch_parent_directories([link.as_path()]);
        let mut open = std::fs::File::create(&file).unwrap();
        writers.process_events();
        assert!(writers.is_writing(&file), "the file was truncated");
        assert!(
            writers.is_writing(&link),
            "the symlink refers to the same file"
        );
        open.write_all(b"two").unwrap();
        let moved = dir.path().join("b");
        std::fs::rename(&file, &moved).unwrap();
        writers.process_events();
        assert!(writers.is_writing(&moved), "the open file was renamed");
        drop(open);
        writers.process_events();
        assert!(!writers.is_writing(&moved));
        std::fs::write(&moved, "three").unwrap();
        writers.process_events();
        assert!(!writers.is_writing(&moved));
    }
}
