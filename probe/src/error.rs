//! The errors that prevent a prober from starting. Their messages include a remedy.

use std::io;
use std::path::PathBuf;

use crate::options::OptionsError;

/// An error that prevented a prober from starting. No probe thread is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The options are invalid.
    #[error("invalid probe options: {0}")]
    Options(#[from] OptionsError),
    /// The options require io_uring, but it is unavailable on this host.
    #[error(
        "io_uring is unavailable: {0}. Alternatively, set probe.backend to \"epoll\" or \"auto\""
    )]
    IoUring(#[from] UringError),
    /// The epoll driver could not be set up.
    #[error("failed to set up epoll: {0}; raise the limit on open files (ulimit -n)")]
    Epoll(#[source] io::Error),
    /// A probe thread could not be started.
    #[error(
        "failed to start a probe thread: {0}; lower probe.threads or raise the limit on processes"
    )]
    Thread(#[source] io::Error),
    /// A probe thread could not be pinned to a CPU core.
    #[error(
        "failed to pin a probe thread to core {core}: {cause}; list only cores that this process is allowed to use"
    )]
    Pin {
        /// The number of the CPU core.
        core: usize,
        /// The underlying OS error.
        #[source]
        cause: io::Error,
    },
    /// The eventfd that wakes a probe thread could not be created.
    #[error("failed to create an eventfd: {0}; raise the limit on open files (ulimit -n)")]
    Wake(#[source] io::Error),
    /// The file of trusted CA certificates is unreadable or invalid.
    #[error(
        "failed to read trusted CA certificates from {path}: {cause}; specify a file of PEM certificates"
    )]
    TlsRoots {
        /// The path of the CA file.
        path: PathBuf,
        /// A description of the read or parse error.
        cause: String,
    },
}

/// The reason why io_uring is unavailable on this host.
#[derive(Debug, thiserror::Error)]
pub enum UringError {
    /// A sysctl disables io_uring for all processes.
    #[error("the sysctl kernel.io_uring_disabled is 2; set it to 0")]
    Disabled,
    /// A sysctl disables io_uring for unprivileged processes.
    #[error(
        "the sysctl kernel.io_uring_disabled is 1, and this process neither has CAP_SYS_ADMIN nor is in kernel.io_uring_group; set the sysctl to 0, or add the agent's user to that group"
    )]
    DisabledUnprivileged,
    /// The kernel denied `io_uring_setup` although the sysctl allows it.
    #[error(
        "the kernel denied io_uring_setup ({0}), most likely because of the container's seccomp profile; allow io_uring_setup, io_uring_enter and io_uring_register in the profile"
    )]
    Forbidden(#[source] io::Error),
    /// The `io_uring_setup` system call does not exist (`ENOSYS`).
    #[error(
        "the kernel does not support io_uring, or the container's seccomp profile blocks it (ENOSYS); allow io_uring in the profile, or use Linux 6.1 or newer"
    )]
    Missing,
    /// The kernel's io_uring lacks the named feature, which the driver requires.
    #[error("this kernel's io_uring lacks {0}; use Linux 6.1 or newer")]
    TooOld(&'static str),
    /// The kernel could not allocate or lock memory for the ring.
    #[error(
        "failed to allocate an io_uring with {entries} entries: {cause}; raise the limit on locked memory (ulimit -l), or lower probe.in_flight_max"
    )]
    Memory {
        /// The number of entries that were requested.
        entries: u32,
        /// The underlying OS error.
        #[source]
        cause: io::Error,
    },
    /// The limit on open files is too low for the ring's file table.
    #[error(
        "failed to reserve file descriptors for {slots} connections: {cause}; raise the limit on open files (ulimit -n), or lower probe.in_flight_max"
    )]
    Files {
        /// The number of connection slots that were requested.
        slots: u32,
        /// The underlying OS error.
        #[source]
        cause: io::Error,
    },
    /// A setup step failed for a reason that no other variant covers.
    #[error("{step} failed: {cause}")]
    Setup {
        /// The name of the step that failed.
        step: &'static str,
        /// The underlying OS error.
        #[source]
        cause: io::Error,
    },
}
