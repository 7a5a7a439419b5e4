//! What happens next in the [world](super).

use watchfire_core::io::ConnId;
use watchfire_host::dns::DnsQuestion;
use watchfire_probe_core::engine::Slot;

use crate::cpu::{SocketEvent, Task};
use crate::world::places::Party;

/// What happens next.
#[derive(Debug)]
pub(crate) enum WorldEvent {
    /// A node's timer.
    Tick { host: usize },
    /// A datagram arrives.
    Datagram {
        host: usize,
        from: Party,
        bytes: Vec<u8>,
    },
    /// A process goes on after a stop.
    Resume { host: usize },
    /// Something concerns a process, and nobody once that has ended.
    Process {
        host: usize,
        boots: u32,
        what: ProcessEvent,
    },
    /// A core's thread has ended a piece of work, or its slice.
    Core { core: usize },
    /// A thread wanted to be woken.
    Wake { task: Task, boots: u32 },
}

/// What concerns one process.
#[derive(Debug)]
pub(crate) enum ProcessEvent {
    /// A frame of a bulk stream arrives, or the end of one.
    Stream {
        conn: ConnId,
        frame: Option<Vec<u8>>,
    },
    /// A name may be due to be asked for.
    Names,
    /// A question for a name comes to an end.
    Resolved(DnsQuestion),
    /// Something happens to a socket of its probe thread.
    Socket {
        slot: Slot,
        operation: u32,
        how: SocketEvent,
    },
}

impl WorldEvent {
    /// At which host, if at one.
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
