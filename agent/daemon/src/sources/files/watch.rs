//! Uses inotify to learn which of many origins files have changed, so that a poll need not examine
//! all of them.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};
use nix::sys::statfs::{self, FsType};
use watchfire_config::AgentConfig;

use crate::limits::{ORIGINS_FILES_POLLED, ORIGINS_RESCAN_INTERVAL};

/// The file systems on which inotify reports every change. On NFS, for example, it misses the changes
/// of other hosts.
const LOCAL_FILE_SYSTEMS: [FsType; 5] = [
    statfs::EXT4_SUPER_MAGIC,
    statfs::XFS_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::TMPFS_MAGIC,
    statfs::OVERLAYFS_SUPER_MAGIC,
];

/// A watch on the directories of the patterns in `origins.files`.
pub(super) struct PatternWatch {
    inotify: Inotify,
    folders: Vec<WatchedDirectory>,
    patterns: Vec<String>,
    expires_at: Instant,
}

struct WatchedDirectory {
    path: PathBuf,
    names: glob::Pattern,
    watch: WatchDescriptor,
    /// The device and the inode, which change if a deployment swaps the directory.
    identity: (u64, u64),
}

impl PatternWatch {
    /// Starts the watch. Returns `None` if inotify cannot cover every pattern, for example because
    /// its directory has a wildcard. The patterns match about `files` files.
    pub(super) fn start(agent: &AgentConfig, files: usize) -> Option<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok()?;
        let events = AddWatchFlags::IN_MODIFY
            | AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_ATTRIB
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_MOVE;
        let watch = |pattern: &String| {
            let pattern = agent.base_dir().join(pattern);
            let path = pattern.parent()?.to_owned();
            let (folder, identity) = (path.join("."), identify(&path)?);
            let file_system = statfs::statfs(&folder).ok()?.filesystem_type();
            LOCAL_FILE_SYSTEMS
                .contains(&file_system)
                .then_some(WatchedDirectory {
                    names: glob::Pattern::new(pattern.file_name()?.to_str()?).ok()?,
                    watch: inotify.add_watch(&folder, events).ok()?,
                    path,
                    identity,
                })
        };
        Some(Self {
            folders: agent.origins.iter().map(watch).collect::<Option<_>>()?,
            inotify,
            patterns: agent.origins.clone(),
            expires_at: Instant::now() + time_until_rescan(files),
        })
    }

    /// Returns the matching paths that have had an event since the last call, or `None` if the caller
    /// must examine all files.
    pub(super) fn take_touched(&self, agent: &AgentConfig) -> Option<Vec<PathBuf>> {
        let is_swapped = |it: &WatchedDirectory| identify(&it.path) != Some(it.identity);
        if Instant::now() >= self.expires_at
            || self.patterns != agent.origins
            || self.folders.iter().any(is_swapped)
        {
            return None;
        }
        let mut touched = Vec::new();
        while let Ok(events) = self.inotify.read_events() {
            for event in events {
                // An event without a name is an overflow of the queue, or concerns a directory.
                let name = event.name.filter(|_| touched.len() < EVENTS_PER_POLL)?;
                for folder in self.folders.iter().filter(|it| it.watch == event.wd) {
                    if folder.names.matches(&name.to_string_lossy()) {
                        touched.push(folder.path.join(&name));
                    }
                }
            }
        }
        Some(touched)
    }
}

/// Returns the time until all `files` are examined again. It is proportional to their number, so that
/// the mean cost is constant, and random, so that the agents of a POP do not all scan at once.
fn time_until_rescan(files: usize) -> Duration {
    let longest = ORIGINS_RESCAN_INTERVAL.mul_f64(files as f64 / ORIGINS_FILES_POLLED as f64);
    let share = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
    longest.mul_f64(0.5 + share / 2.0)
}

/// The number of events beyond which a poll examines all files.
const EVENTS_PER_POLL: usize = 4_096;

fn identify(folder: &Path) -> Option<(u64, u64)> {
    let meta = folder.join(".").metadata().ok()?;
    Some((meta.dev(), meta.ino()))
}
