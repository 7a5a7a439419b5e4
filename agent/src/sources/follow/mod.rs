//! Follows the configuration files of proxies (`[[origins.follow]]`).
//!
//! The origins describe the version of the files that the proxy last loaded. The time of that load
//! comes from HAProxy's sync process, or else from `watchfire reload`. The state directory keeps
//! the conversion of that version, so neither a restart nor a change of the pools' settings applies
//! a staged edit.

pub(crate) mod conversion;
mod follower;
pub(crate) mod origins;
pub(crate) mod snapshot;
mod version;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use watchfire_api::{SourceStatus, Status};
use watchfire_config::followed::{Followed, Proxy};
use watchfire_config::{AgentConfig, ConfigError, OriginDefaults};
use watchfire_convert::Converted;

use self::conversion::Conversion;
use self::follower::Follower;
use super::files::ReadMode;
use super::source::{ActiveFile, OriginSource, Refreshed};
use crate::sync_monitor::SyncMonitor;

/// The source of origins that converts each configuration in `[[origins.follow]]`.
pub(super) struct FollowedFiles {
    state_dir: PathBuf,
    node: String,
    table: PathBuf,
    sync_monitor: SyncMonitor,
    /// The follower of each section, by the path of its origins file. The lock is held during IO.
    followers: Mutex<BTreeMap<PathBuf, Follower>>,
    statuses: Mutex<BTreeMap<PathBuf, SourceStatus>>,
}

/// Returns the file beside `table` whose modification time is the last time at which `proxy` loaded
/// its configuration.
pub(crate) fn load_marker_path(table: &Path, proxy: Proxy) -> PathBuf {
    let mut path = table.as_os_str().to_owned();
    path.push(format!(".{}-loaded", proxy.key()));
    path.into()
}

/// Returns whether another process can read `paths` again, unlike standard input or a pipe.
pub(crate) fn are_files(paths: &[PathBuf]) -> bool {
    let is_descriptor = |it: &Path| {
        ["-", "/dev/fd", "/dev/stdin"]
            .iter()
            .any(|fd| it.starts_with(fd))
    };
    (paths.iter()).all(|it| !is_descriptor(it) && (it.is_file() || it.is_dir()))
}

/// Returns the origins file that an agent without state would generate from `converted`.
pub(crate) fn preview(
    converted: &Converted,
    followed: &Followed,
    defaults: &OriginDefaults,
) -> Result<String, ConfigError> {
    let conversion = Conversion::new(converted)?;
    Ok(origins::render(&conversion, followed, Path::new(""), defaults).0)
}

impl FollowedFiles {
    pub(super) fn new(agent: &AgentConfig, sync_monitor: &SyncMonitor) -> Self {
        Self {
            state_dir: agent.state_dir.clone(),
            node: agent.name.clone(),
            table: agent.table.path.clone(),
            sync_monitor: sync_monitor.clone(),
            followers: Mutex::default(),
            statuses: Mutex::default(),
        }
    }

    fn origins_file_path(&self, followed: &Followed) -> PathBuf {
        let hash = xxhash_rust::xxh3::xxh3_64(followed.proxy.to_string().as_bytes());
        (self.state_dir).join(format!("{}.follow-{hash:016x}.toml", self.node))
    }

    /// Returns the last time at which the proxy loaded its files, in Unix milliseconds, and whether
    /// the proxy reports every load.
    fn load_time(&self, followed: &Followed) -> (u64, bool) {
        let started_ms = (followed.proxy.kind == Proxy::Haproxy).then(|| {
            self.sync_monitor
                .haproxy_start_ms(followed.socket.as_deref())
        });
        let marker = load_marker_path(&self.table, followed.proxy.kind).metadata();
        let marked = marker.and_then(|it| it.modified()).ok();
        let marked = marked.and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok());
        let marked_ms = marked.and_then(|it| u64::try_from(it.as_millis()).ok());
        let started_ms = started_ms.flatten();
        (started_ms.max(marked_ms).unwrap_or(0), started_ms.is_some())
    }
}

impl OriginSource for FollowedFiles {
    fn kind_key(&self) -> &'static str {
        "follow"
    }

    fn generated_files(&self, agent: &AgentConfig) -> Vec<PathBuf> {
        let sections = agent.followed.iter();
        sections.map(|it| self.origins_file_path(it)).collect()
    }

    fn is_polled(&self) -> bool {
        true
    }

    fn refresh(&self, agent: &AgentConfig, mode: ReadMode, refreshed: &mut Refreshed) {
        let (mut followers, paths) = (lock(&self.followers), self.generated_files(agent));
        if mode != ReadMode::DryRun {
            let removed = followers.iter().filter(|(path, _)| !paths.contains(path));
            removed.for_each(|(_, follower)| follower.discard());
            followers.retain(|path, _| paths.contains(path));
        }
        for (path, followed) in paths.into_iter().zip(&agent.followed) {
            let follower = followers.entry(path.clone());
            let follower = follower.or_insert_with_key(|path| Follower::new(path));
            let load_time = self.load_time(followed);
            if mode == ReadMode::DryRun {
                follower.plan(followed, &agent.defaults, load_time, refreshed);
                continue;
            }
            follower.refresh(followed, &agent.defaults, mode, load_time);
            refreshed.held.extend(follower.held.clone());
            lock(&self.statuses).insert(path, follower.status(followed));
        }
    }

    fn source_label(&self, file: &Path) -> Option<String> {
        Some(lock(&self.statuses).get(file)?.source.clone())
    }

    fn add_to_status(&self, active: &ActiveFile, status: &mut Status) {
        if let Some(mut source) = lock(&self.statuses).get(&active.path).cloned() {
            source.origins = active.origins;
            source.notices.extend(active.notices.lines().cloned());
            status.origin_sources.push(source);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
