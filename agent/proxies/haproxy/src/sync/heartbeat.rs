//! The datagrams with which a sync process reports its state to the agent.
//!
//! A datagram has three lines: `running` or `stopped`, the path of HAProxy's socket, and the current
//! problem, which may be empty. An optional fourth line has the start time of HAProxy's process.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use super::limits::HEARTBEAT_BYTES;

/// The state of a sync process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The path of HAProxy's runtime socket, which identifies the process.
    pub socket: String,
    /// Whether the process has handed all servers back to HAProxy and is about to exit.
    pub has_stopped: bool,
    /// The reason why the process cannot apply the verdicts, if there is one.
    pub problem: Option<String>,
    /// The time at which HAProxy last loaded its configuration, in Unix milliseconds.
    pub haproxy_start_ms: Option<u64>,
}

impl Heartbeat {
    /// Parses a `datagram`. Returns `None` if it is not a heartbeat.
    #[must_use]
    pub fn parse(datagram: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(datagram);
        let mut lines = text.split('\n');
        let (state, socket, problem) = (lines.next()?, lines.next()?, lines.next()?);
        matches!(state, "running" | "stopped").then(|| Self {
            socket: socket.to_owned(),
            has_stopped: state == "stopped",
            problem: (!problem.is_empty()).then(|| problem.to_owned()),
            haproxy_start_ms: lines.next().and_then(|it| it.parse().ok()),
        })
    }

    /// Sends this heartbeat to the agent of `table`, without waiting. A failure is ignored, because
    /// the agent may be absent.
    pub(super) fn send(&self, table: &Path) {
        let state = if self.has_stopped {
            "stopped"
        } else {
            "running"
        };
        let problem = self.problem.as_deref().unwrap_or_default();
        let start = self.haproxy_start_ms.map(|it| it.to_string());
        let lines = [state, &self.socket, problem, &start.unwrap_or_default()];
        let text = lines.map(|it| it.replace('\n', " ")).join("\n");
        let datagram = &text.as_bytes()[..text.len().min(HEARTBEAT_BYTES)];
        let _ = UnixDatagram::unbound().and_then(|socket| {
            socket.set_nonblocking(true)?;
            socket.send_to(datagram, socket_path(table))
        });
    }
}

/// Returns the path at which the agent that writes `table` receives heartbeats.
#[must_use]
pub fn socket_path(table: &Path) -> PathBuf {
    let mut path = table.as_os_str().to_owned();
    path.push(".sync");
    path.into()
}
