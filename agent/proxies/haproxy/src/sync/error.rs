//! The errors of a synchronization.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use watchfire_table::TableError;

use super::limits::{QUOTED_CHARS, RESPONSE_BYTES, SOCKET_TIMEOUT};

/// An error from synchronizing HAProxy's servers with the table, or from comparing the two.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request to HAProxy failed.
    #[error("failed to use HAProxy's runtime socket {}: {cause}", path.display())]
    Socket {
        /// The path of the runtime socket.
        path: PathBuf,
        /// The reason why the request failed. Its message includes the remedy.
        cause: SocketError,
    },
    /// The table cannot be opened.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The state file cannot be read or written.
    #[error(
        "failed to use the state file {}: {cause}; set --state-file to a file in a writable \
         directory that no other program uses",
        path.display()
    )]
    StateFile {
        /// The path of the state file.
        path: PathBuf,
        /// The I/O error from reading or writing the state file.
        cause: io::Error,
    },
}

/// The reason why a request to HAProxy failed.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// The socket does not exist, or no process accepts connections on it.
    #[error("nothing listens there; start HAProxy, or specify the path of its `stats socket`")]
    NotListening,
    /// This process lacks permission to connect to HAProxy's runtime socket.
    #[error("permission denied; run as a member of the socket's group, and set its `mode 660`")]
    PermissionDenied,
    /// The runtime socket lacks `level admin`, so it rejects commands that change servers.
    #[error("the socket has level {0:?}; add `level admin` to its `stats socket` line")]
    NotAdmin(String),
    /// HAProxy did not respond within the timeout.
    #[error(
        "no response within {SOCKET_TIMEOUT:?}; check whether HAProxy is stopped or overloaded"
    )]
    Timeout,
    /// The connection ended in the middle of a request.
    #[error("the connection closed before the response was complete; HAProxy may have restarted")]
    Closed,
    /// The response exceeds the size limit.
    #[error("the response exceeds {RESPONSE_BYTES} bytes; specify HAProxy's `stats socket`")]
    TooLarge,
    /// The response does not have the documented format.
    #[error(
        "unexpected response to `{command}`: {response:?}; specify a `stats socket` of HAProxy, \
         not its master socket"
    )]
    Unexpected {
        /// The command that was sent.
        command: &'static str,
        /// The beginning of the invalid part of the response.
        response: String,
    },
    /// A system call on the runtime socket failed for a reason that no other variant covers.
    #[error("{0}")]
    Io(io::Error),
}

impl SocketError {
    pub(super) fn unexpected(command: &'static str, response: &str) -> Self {
        let response = excerpt(response);
        Self::Unexpected { command, response }
    }
}

impl From<io::Error> for SocketError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => Self::NotListening,
            ErrorKind::PermissionDenied => Self::PermissionDenied,
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Self::Timeout,
            ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => Self::Closed,
            _ => Self::Io(error),
        }
    }
}

/// Returns the beginning of the first line of `response`.
pub(super) fn excerpt(response: &str) -> String {
    let line = response.trim().lines().next().unwrap_or_default();
    line.chars().take(QUOTED_CHARS).collect()
}
