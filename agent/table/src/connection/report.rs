//! Sends failure reports to the agent's `reports.socket`.
//!
//! A report only causes probes. It never changes a verdict by itself.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use arrayvec::ArrayVec;
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, UnixAddr, sendto, socket};
use watchfire_wire::{Finding, Severity};

use crate::limits::NAME_BYTES;

/// A socket that reports failed requests to the agent on this server.
///
/// Threads can share one reporter, and it remains usable in both processes after `fork`. It is
/// closed on `exec`. Each report looks up the path again, so the agent can start or restart at any
/// time.
///
/// ```
/// use watchfire_table::{ReportError, Reporter};
///
/// # let directory = tempfile::tempdir()?;
/// # let path = directory.path().join("reports.sock");
/// let reporter = Reporter::open(&path)?;
/// assert_eq!(reporter.report(b"shop-1"), Err(ReportError::NoSocket));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Reporter {
    socket: OwnedFd,
    agent: UnixAddr,
}

impl Reporter {
    /// Creates a reporter for the socket at `path`, which need not exist yet. A relative path is
    /// resolved against the current directory at the time of this call.
    ///
    /// # Errors
    /// Fails if `path` is not a valid socket address, or if the process cannot create a socket.
    pub fn open(path: &Path) -> Result<Self, ReportError> {
        let path = std::path::absolute(path).map_err(|_| ReportError::InvalidPath)?;
        let agent = UnixAddr::new(&path).map_err(|_| ReportError::InvalidPath)?;
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let socket = socket(AddressFamily::Unix, SockType::Datagram, flags, None)
            .map_err(|errno| ReportError::Os(errno as i32))?;
        Ok(Self { socket, agent })
    }

    /// Reports that a request to the origin `name` has failed. `name` is the origin's name in the
    /// table.
    ///
    /// This method makes one system call, and neither blocks nor allocates. Success means only that
    /// the report is in the agent's queue. All proxies share that queue, so report each origin at
    /// most once a second.
    ///
    /// # Errors
    /// Fails if the report was not sent. The reporter remains usable.
    pub fn report(&self, name: &[u8]) -> Result<(), ReportError> {
        validate_name(name)?;
        self.send(name)
    }

    /// Reports like [`report`](Self::report) that the proxy failed to connect to the origin `name`.
    /// Error responses, which clients can provoke, do not delay the agent's reaction to this report.
    ///
    /// # Errors
    /// Fails like [`report`](Self::report).
    pub fn report_connect_failure(&self, name: &[u8]) -> Result<(), ReportError> {
        self.report_finding(name, Finding::of_connections(Severity::Uncounted))
    }

    /// Reports the `finding` that [`Outcomes`](crate::Outcomes) has returned for the origin `name`.
    ///
    /// # Errors
    /// Fails like [`report`](Self::report).
    pub fn report_finding(&self, name: &[u8], finding: Finding) -> Result<(), ReportError> {
        /// An upper bound on the length of a line without the name.
        const FRAME_BYTES: usize = 96;
        validate_name(name)?;
        // The agent does not unescape values.
        if name == b"-" || name.iter().any(|byte| b"\"\\".contains(byte)) {
            return self.send(name);
        }
        let mut line = ArrayVec::<u8, { FRAME_BYTES + NAME_BYTES }>::new();
        let mut append = |part: &[u8]| line.extend(part.iter().copied());
        append(b"<11>1 - - - - ");
        append(finding.severity.message_id().as_bytes());
        append(b" [watchfire");
        if finding.is_connect_failure {
            append(b" connect_time=\"-\"");
        }
        append(b" origin=\"");
        append(name);
        append(b"\"]");
        self.send(&line)
    }

    fn send(&self, datagram: &[u8]) -> Result<(), ReportError> {
        let socket = self.socket.as_raw_fd();
        match sendto(socket, datagram, &self.agent, MsgFlags::MSG_NOSIGNAL) {
            Ok(_) => Ok(()),
            Err(errno) => Err(ReportError::from_send_errno(errno as i32)),
        }
    }
}

fn validate_name(name: &[u8]) -> Result<(), ReportError> {
    if name.len() > NAME_BYTES {
        return Err(ReportError::NameTooLong);
    }
    // The agent removes a trailing newline, so such a name would denote another origin.
    if name.is_empty() || name.contains(&b'\n') {
        return Err(ReportError::InvalidName);
    }
    Ok(())
}

/// An error from creating a [`Reporter`] or sending a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReportError {
    /// The path is empty, contains a NUL byte, or is too long for a socket address.
    #[error(
        "invalid path for the reports socket\n  \
         help: specify the agent's reports.socket, as an absolute path of at most 107 bytes"
    )]
    InvalidPath,
    /// The name is empty or contains a newline.
    #[error(
        "failed to send a report: the name is empty or contains a newline\n  \
         help: use the origin's name as it appears in the table"
    )]
    InvalidName,
    /// The name is longer than [`NAME_BYTES`].
    #[error(
        "failed to send a report: the name is longer than {NAME_BYTES} bytes\n  \
         help: use the origin's name as it appears in the table"
    )]
    NameTooLong,
    /// No socket exists at the path.
    #[error(
        "failed to send a report: the socket does not exist\n  \
         help: start the agent, and check that the path matches its reports.socket"
    )]
    NoSocket,
    /// The path exists, but no process receives from it.
    #[error(
        "failed to send a report: no process receives from the socket\n  \
         help: start the agent, and check that the path matches its reports.socket"
    )]
    Refused,
    /// The process may not write to the socket.
    #[error(
        "failed to send a report: permission denied\n  \
         help: add this process's user to the group of the socket"
    )]
    NotPermitted,
    /// The agent has not yet read the earlier reports.
    #[error(
        "failed to send a report: the agent's queue is full\n  \
         help: report the next failure; if this persists, raise net.unix.max_dgram_qlen"
    )]
    QueueFull,
    /// A system call failed with this errno.
    #[error("failed to use the reports socket: {}", Errno::from_raw(*.0))]
    Os(i32),
}

impl ReportError {
    pub(crate) const fn from_send_errno(errno: i32) -> Self {
        match Errno::from_raw(errno) {
            Errno::ENOENT => Self::NoSocket,
            Errno::ECONNREFUSED => Self::Refused,
            Errno::EACCES => Self::NotPermitted,
            Errno::EAGAIN => Self::QueueFull,
            _ => Self::Os(errno),
        }
    }

    /// Returns the positive errno that represents this error in the C API.
    #[must_use]
    pub fn errno(&self) -> i32 {
        match *self {
            Self::InvalidPath | Self::InvalidName => Errno::EINVAL as i32,
            Self::NameTooLong => Errno::ENAMETOOLONG as i32,
            Self::NoSocket => Errno::ENOENT as i32,
            Self::Refused => Errno::ECONNREFUSED as i32,
            Self::NotPermitted => Errno::EACCES as i32,
            Self::QueueFull => Errno::EAGAIN as i32,
            Self::Os(errno) => errno,
        }
    }
}
