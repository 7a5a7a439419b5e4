//! Errors from creating, opening or writing a table. Each message includes a `help:` line.

use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

use crate::limits::{CAPACITY_MAX, NAME_BYTES, PROBE_LIMIT, SEED_ATTEMPTS};
use crate::storage::layout::{LayoutError, VERSION};

/// An error from creating, opening or writing a table. The failed operation leaves the table
/// unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TableError {
    /// No table exists at the path (readers only).
    #[error(
        "no table at {path}\n  help: start the agent, or check that this path matches the agent's table path"
    )]
    Missing {
        /// The path of the table.
        path: PathBuf,
    },
    /// The table's directory does not exist (writers only).
    #[error(
        "the directory of {path} does not exist\n  help: create the directory on a tmpfs, or configure another table path"
    )]
    NoFolder {
        /// The path of the table.
        path: PathBuf,
    },
    /// The process lacks permission to open the file, or to create it in its directory.
    #[error(
        "failed to {doing} {path}: permission denied\n  help: run as the table's owner; to read the table, membership in its group is enough"
    )]
    NotPermitted {
        /// The path of the file that could not be accessed.
        path: PathBuf,
        /// The operation that failed.
        doing: &'static str,
    },
    /// The filesystem is mounted read-only.
    #[error(
        "{path} is on a read-only filesystem\n  help: configure a table path on a writable tmpfs, such as /run/watchfire/table"
    )]
    ReadOnlyFilesystem {
        /// The path of the file that could not be written.
        path: PathBuf,
    },
    /// The filesystem is not memory-backed.
    #[error(
        "{path} is not on a tmpfs, so a lookup could block on disk I/O\n  help: configure a table path on a tmpfs, such as /run/watchfire/table; a program that creates tables with this library can set `any_filesystem` instead"
    )]
    NotInMemory {
        /// The path of the table.
        path: PathBuf,
    },
    /// The filesystem does not have enough free space for the whole table.
    #[error(
        "not enough space for {path}: the table needs {needed_bytes} bytes and the filesystem has {free_bytes} free\n  help: free some space, or increase the size of the tmpfs"
    )]
    FilesystemFull {
        /// The path of the table.
        path: PathBuf,
        /// The size of the table, in bytes.
        needed_bytes: u64,
        /// The free space, in bytes.
        free_bytes: u64,
    },
    /// Another running process is writing this table.
    #[error("another running process is writing {path}{}\n  help: stop that agent, or configure another table path for this one", .pid.map_or_else(String::new, |pid| format!(" (process {pid})")))]
    SecondWriter {
        /// The path of the table.
        path: PathBuf,
        /// The process id of the other writer, if the table records it.
        pid: Option<u64>,
    },
    /// The path does not name a regular file.
    #[error("{path} is not a regular file\n  help: configure another table path")]
    NotAFile {
        /// The path that was expected to be a table file.
        path: PathBuf,
    },
    /// The file is owned by another user, who could change every verdict in it.
    #[error(
        "{path} is owned by user {owner}, but this program runs as user {me}; the owner of a table can change every verdict in it\n  help: put the table in a directory that the agent's user owns, such as /run/watchfire; if the agent previously ran as the other user, remove the file"
    )]
    OtherOwner {
        /// The path of the table or of its lock file.
        path: PathBuf,
        /// The user id of the file's owner.
        owner: u32,
        /// This process's effective user id.
        me: u32,
    },
    /// Users other than the owner can write the file (readers only: a writer corrects the
    /// permissions).
    #[error(
        "{path} is writable by users other than its owner (mode {mode:04o}), and those users could change every verdict in it\n  help: run chmod go-w on the file, or restart the agent, which corrects the permissions"
    )]
    WritableByOthers {
        /// The path of the table.
        path: PathBuf,
        /// The permission bits of the file.
        mode: u32,
    },
    /// The file is not a Watchfire table.
    #[error(
        "{path} is not a Watchfire table\n  help: configure another table path, or remove the file if it is not needed"
    )]
    Foreign {
        /// The path of the rejected file.
        path: PathBuf,
    },
    /// The table has an unsupported layout version.
    #[error(
        "{path} has table layout version {found}, but this program supports version {VERSION}\n  help: use an agent and a library from the same release, or stop the agent, remove the file and start the agent again"
    )]
    OtherVersion {
        /// The path of the table.
        path: PathBuf,
        /// The layout version in the file's header.
        found: u64,
    },
    /// The table is damaged (readers only: a writer renames the file and creates a new table).
    #[error(
        "{path} is damaged: {cause}\n  help: restart the agent, which renames the damaged file and creates a new table"
    )]
    Corrupt {
        /// The path of the table.
        path: PathBuf,
        /// A description of the damage.
        cause: String,
    },
    /// The number of names exceeds the maximum capacity of a table.
    #[error(
        "{wanted} origin names exceed the maximum table capacity of {CAPACITY_MAX}\n  help: configure fewer origins or a smaller capacity"
    )]
    TooManyNames {
        /// The requested capacity.
        wanted: usize,
    },
    /// The origin name is empty or too long.
    #[error(
        "an origin name is {bytes} bytes long, but must be 1 to {NAME_BYTES} bytes\n  help: rename the origin"
    )]
    BadName {
        /// The length of the name, in bytes.
        bytes: usize,
    },
    /// Too many names collide near this name's hash, with every seed that was tried.
    #[error(
        "more than {PROBE_LIMIT} origin names collide near hash {hash:016x}, with each of {SEED_ATTEMPTS} different hash seeds\n  help: this does not happen by chance; please report it as a bug"
    )]
    Crowded {
        /// The hash of the name that could not be inserted.
        hash: u64,
    },
    /// A system call failed for another reason.
    #[error("failed to {doing} {path}: {}\n  help: check that the path is correct and that the system has not run out of memory or file descriptors", Errno::from_raw(*.errno).desc())]
    Os {
        /// The path of the file on which the system call failed.
        path: PathBuf,
        /// The operation that failed.
        doing: &'static str,
        /// The error number that the system call returned.
        errno: i32,
    },
}

impl TableError {
    /// Converts a layout `error` in the file at `path` into a table error.
    pub(crate) fn from_layout_error(path: &Path, error: LayoutError) -> Self {
        let path = path.to_owned();
        match error {
            LayoutError::Foreign => Self::Foreign { path },
            LayoutError::OtherVersion(found) => Self::OtherVersion { path, found },
            LayoutError::Corrupt(cause) => Self::Corrupt {
                path,
                cause: cause.to_owned(),
            },
        }
    }

    /// Converts `errno` into a table error, for the error numbers whose meaning does not depend on
    /// the system call. `doing` names the failed operation.
    pub(crate) fn from_errno(path: &Path, doing: &'static str, errno: Errno) -> Self {
        let path = path.to_owned();
        match errno {
            Errno::EACCES | Errno::EPERM => Self::NotPermitted { path, doing },
            Errno::EROFS => Self::ReadOnlyFilesystem { path },
            Errno::EISDIR | Errno::ELOOP | Errno::ENXIO => Self::NotAFile { path },
            _ => Self::Os {
                path,
                doing,
                errno: errno as i32,
            },
        }
    }

    /// Returns the errno for this error as a positive number. The C library returns its negation.
    #[must_use]
    pub fn errno(&self) -> i32 {
        (match self {
            Self::Missing { .. } | Self::NoFolder { .. } => Errno::ENOENT,
            Self::NotPermitted { .. } => Errno::EACCES,
            Self::OtherOwner { .. } | Self::WritableByOthers { .. } => Errno::EPERM,
            Self::ReadOnlyFilesystem { .. } => Errno::EROFS,
            Self::NotInMemory { .. } | Self::NotAFile { .. } => Errno::EINVAL,
            Self::FilesystemFull { .. } => Errno::ENOSPC,
            Self::SecondWriter { .. } => Errno::EBUSY,
            Self::Foreign { .. } => Errno::EMEDIUMTYPE,
            Self::OtherVersion { .. } => Errno::EPROTONOSUPPORT,
            Self::Corrupt { .. } => Errno::EUCLEAN,
            Self::TooManyNames { .. } | Self::Crowded { .. } => Errno::E2BIG,
            Self::BadName { .. } => Errno::ENAMETOOLONG,
            Self::Os { errno, .. } => return *errno,
        }) as i32
    }
}

/// Returns a function that converts the error of the operation `doing` on `path`.
pub(crate) fn failed_to<E: Into<io::Error>>(
    doing: &'static str,
    path: &Path,
) -> impl FnOnce(E) -> TableError {
    move |error| TableError::from_errno(path, doing, errno_of(&error.into()))
}

/// Returns the OS error number of `error`, or `EIO` if it has none.
pub(crate) fn errno_of(error: &io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}
