//! Why a prober cannot start, and the way out.

use std::io;
use std::path::PathBuf;

use crate::options::OptionsError;

/// Why a prober did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The options contradict themselves.
    #[error("invalid probe options: {0}")]
    Options(#[from] OptionsError),
    /// io_uring was asked for and does not work here.
    #[error(
        "io_uring is unavailable: {0}. Alternatively, set probe.backend to \"epoll\" or \"auto\""
    )]
    IoUring(#[from] UringError),
    /// epoll does not work either.
    #[error("failed to set up epoll: {0}; raise the limit on open files (ulimit -n)")]
    Epoll(#[source] io::Error),
    /// A thread could not be started.
    #[error(
        "failed to start a probe thread: {0}; lower probe.threads or raise the limit on processes"
    )]
    Thread(#[source] io::Error),
    /// A thread could not be pinned.
    #[error(
        "failed to pin a probe thread to core {core}: {cause}; list only cores that this process is allowed to use"
    )]
    Pin {
        /// Which core.
        core: usize,
        /// Why.
        #[source]
        cause: io::Error,
    },
    /// An eventfd could not be made.
    #[error("failed to create an eventfd: {0}; raise the limit on open files (ulimit -n)")]
    Wake(#[source] io::Error),
    /// The file of trusted certificates cannot be used.
    #[error(
        "failed to read trusted CA certificates from {path}: {cause}; specify a file of PEM certificates"
    )]
    TlsRoots {
        /// The file.
        path: PathBuf,
        /// Why.
        cause: String,
    },
    /// The cryptography refused its own defaults.
    #[error("failed to set up TLS: {0}")]
    Tls(String),
}

/// Why io_uring does not work on this host, and the way out.
#[derive(Debug, thiserror::Error)]
pub enum UringError {
    /// Switched off for everybody.
    #[error("the sysctl kernel.io_uring_disabled is 2; set it to 0")]
    Disabled,
    /// Switched off for those without privilege.
    #[error(
        "the sysctl kernel.io_uring_disabled is 1, and this process neither has CAP_SYS_ADMIN nor is in kernel.io_uring_group; set the sysctl to 0, or add the agent's user to that group"
    )]
    DisabledUnprivileged,
    /// Refused though the sysctl allows it.
    #[error(
        "the kernel denied io_uring_setup ({0}), most likely because of the container's seccomp profile; allow io_uring_setup, io_uring_enter and io_uring_register in the profile"
    )]
    Forbidden(#[source] io::Error),
    /// There is no such system call.
    #[error(
        "the kernel does not support io_uring, or the container's seccomp profile blocks it (ENOSYS); allow io_uring in the profile, or use Linux 6.1 or newer"
    )]
    Missing,
    /// It lacks something that the driver needs.
    #[error("this kernel's io_uring lacks {0}; use Linux 6.1 or newer")]
    TooOld(&'static str),
    /// No memory may be locked or had.
    #[error(
        "failed to allocate an io_uring with {entries} entries: {cause}; raise the limit on locked memory (ulimit -l), or lower probe.in_flight_max"
    )]
    Memory {
        /// Entries asked for.
        entries: u32,
        /// Why.
        #[source]
        cause: io::Error,
    },
    /// Too few files may be open.
    #[error(
        "failed to reserve file descriptors for {slots} connections: {cause}; raise the limit on open files (ulimit -n), or lower probe.in_flight_max"
    )]
    Files {
        /// Slots asked for.
        slots: u32,
        /// Why.
        #[source]
        cause: io::Error,
    },
    /// A step of the set-up failed for a reason of its own.
    #[error("{step} failed: {cause}")]
    Setup {
        /// Which step.
        step: &'static str,
        /// Why.
        #[source]
        cause: io::Error,
    },
}
