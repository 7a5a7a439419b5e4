//! The events in the queue of the [world](super).

use watchfire_core::io::ConnId;
use watchfire_host::dns::DnsQuestion;
use watchfire_probe_core::engine::Slot;

use crate::cpu::{SocketEvent, Task};
use crate::endpoint::Endpoint;

/// An event that is scheduled for a point in virtual time.
#[derive(Debug)]
pub(crate) enum WorldEvent {
    /// The timer of the agent on `host` expires.
    Tick { host: usize },
    /// A datagram arrives at `host`.
    Datagram {
        host: usize,
        from: Endpoint,
        bytes: Vec<u8>,
    },
    /// The paused process on `host` resumes.
    Resume { host: usize },
    /// An event for one process, identified by `boots`. It is dropped if that process has ended.
    Process {
        host: usize,
        boots: u32,
        input: ProcessEvent,
    },
    /// The thread on `core` has finished a work item or used up its time slice.
    Core { core: usize },
    /// The timer of the sleeping thread `task` expires.
    Wake { task: Task, boots: u32 },
}

/// An event that applies to one agent process.
#[derive(Debug)]
pub(crate) enum ProcessEvent {
    /// A frame arrives on a bulk stream, or the stream closes if `frame` is `None`.
    Stream {
        conn: ConnId,
        frame: Option<Vec<u8>>,
    },
    /// The resolver's timer expires, and a DNS query may be due.
    Names,
    /// A DNS query completes.
    Resolved(DnsQuestion),
    /// An operation on a socket of the probe thread completes.
    Socket {
        slot: Slot,
        operation: u32,
        result: SocketEvent,
    },
}

impl WorldEvent {
    /// Returns the host to which the event belongs, or `None` for a CPU scheduling event.
    pub(crate) const fn host(&self) -> Option<usize> {
        match *self {
            Self::Core { .. } | Self::Wake { .. } => None,
            Self::Tick { host }
            | Self::Datagram { host, .. }
            | Self::Process { host, .. }
            | Self::Resume { host } => Some(host),
        }
    }
}
