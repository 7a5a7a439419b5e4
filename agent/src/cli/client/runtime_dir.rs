//! The private directory of a temporary agent, which `watchfire run URL` starts.
//!
//! The directory has a random name, so that another user cannot create it in advance. Clients find
//! it by listing its parent, and accept only a directory that is private to their own user.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use nix::unistd::geteuid;

pub(in crate::cli) const CONFIG_FILE: &str = "agent.toml";
pub(in crate::cli) const SOCKET_FILE: &str = "admin.sock";
pub(in crate::cli) const TABLE_FILE: &str = "table";
const PID_FILE: &str = "pid";

/// A runtime directory that is locked while this value exists, and removed when it is dropped.
pub(in crate::cli) struct RuntimeDir {
    path: PathBuf,
    _lock: Flock<File>,
}

impl RuntimeDir {
    /// Creates and locks a new runtime directory, and removes the stale directories that this
    /// user's killed agents left behind.
    ///
    /// # Errors
    ///
    /// Fails if this user already runs a temporary agent, or if no parent directory is writable.
    pub(in crate::cli) fn create() -> Result<Self, String> {
        let mut failures = Vec::new();
        let created = candidate_parent_dirs().find_map(|parent| {
            let report = |error| failures.push(format!("{}: {error}", parent.display()));
            Self::create_in(&parent).map_err(report).ok()
        });
        let created = created.ok_or_else(|| {
            format!(
                "failed to create a runtime directory in {}\n  \
                 help: set XDG_RUNTIME_DIR to a writable directory on a tmpfs",
                failures.join(", or in ")
            )
        })?;
        for other in list_runtime_dirs().filter(|path| path.file_name() != created.path.file_name())
        {
            match try_lock_dir(&other) {
                Ok(_stale) => drop(fs::remove_dir_all(&other)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let pid = fs::read_to_string(other.join(PID_FILE)).unwrap_or_default();
                    return Err(format!(
                        "this user is already running `watchfire run URL` as process {pid}\n  \
                         help: stop that agent with Ctrl-C or `kill {pid}`, and pass all URLs to \
                         one command"
                    ));
                }
                Err(_) => {}
            }
        }
        Ok(created)
    }

    fn create_in(parent: &Path) -> io::Result<Self> {
        let random = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
        let path = parent.join(format!("{}{random:08x}", dir_name_prefix()));
        DirBuilder::new().mode(0o700).create(&path)?;
        let created = Self {
            _lock: try_lock_dir(&path)?,
            path,
        };
        fs::write(created.path.join(PID_FILE), std::process::id().to_string())?;
        Ok(created)
    }

    pub(in crate::cli) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for RuntimeDir {
    fn drop(&mut self) {
        // If this fails, the next temporary agent removes the directory.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Returns the directory of this user's temporary agent, if one is running.
pub(super) fn find_running_agent_dir() -> Option<PathBuf> {
    list_runtime_dirs().find(|path| UnixStream::connect(path.join(SOCKET_FILE)).is_ok())
}

/// Returns the possible parent directories in order of preference. `/dev/shm` is first because it
/// is the same for all sessions of a user, whatever their environment.
fn candidate_parent_dirs() -> impl Iterator<Item = PathBuf> {
    let session = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    std::iter::once("/dev/shm".into()).chain(session.filter(|path| path.is_absolute()))
}

fn dir_name_prefix() -> String {
    format!("watchfire-run-{}-", geteuid())
}

/// Returns this user's runtime directories.
fn list_runtime_dirs() -> impl Iterator<Item = PathBuf> {
    let prefix = dir_name_prefix();
    let is_own = move |entry: &fs::DirEntry| {
        // `DirEntry::metadata` does not follow symlinks.
        entry.file_name().to_string_lossy().starts_with(&prefix)
            && entry.metadata().is_ok_and(|meta| {
                meta.is_dir() && meta.uid() == geteuid().as_raw() && meta.mode() & 0o077 == 0
            })
    };
    let entries = candidate_parent_dirs()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    entries.filter(is_own).map(|entry| entry.path())
}

fn try_lock_dir(directory: &Path) -> io::Result<Flock<File>> {
    let locked = Flock::lock(File::open(directory)?, FlockArg::LockExclusiveNonblock);
    locked.map_err(|(_, errno)| errno.into())
}
