//! What happens next in the [world](super).

use watchfire_core::io::ConnId;
use watchfire_probe_core::HostName;
use watchfire_probe_core::engine::Slot;
use watchfire_wire::Time;

use crate::cpu::{SocketEvent, Task};
use crate::world::places::Party;
use crate::world::prober::SimOutcome;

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
    /// A probe is due.
    Probe(DueProbe),
    /// Its outcome is known.
    Probed(Probed),
    /// The outcome of a probe for a second opinion is known.
    Asked {
        check: u32,
        ask: u64,
        outcome: SimOutcome,
    },
    /// A name may be due to be asked for.
    Names,
    /// A question for a name comes to an end.
    Resolved(HostName),
    /// Something happens to a socket of its probe thread.
    Socket {
        slot: Slot,
        operation: u32,
        how: SocketEvent,
    },
}

/// A probe that is to begin.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DueProbe {
    pub(crate) check: u32,
    pub(crate) generation: u32,
    pub(crate) at: Time,
}

/// A probe that has come to its end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Probed {
    pub(crate) check: u32,
    pub(crate) generation: u32,
    pub(crate) outcome: SimOutcome,
    pub(crate) took_us: u32,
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
