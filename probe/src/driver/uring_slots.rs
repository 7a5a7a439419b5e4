//! What the io_uring driver knows of its slots, and how it names completions.

use core::net::SocketAddr;
use std::sync::Arc;

use socket2::Socket;
use watchfire_probe_core::engine::{During, Endpoint, Engine, Slot, SocketMode};

use super::envelope::Envelope;
use super::ports::PortLease;
use super::socket::{Sockaddr, SocketOption, SocketPlan, SocketPlans, is_v6, local_addr};

/// What the kernel reads and writes while operations are in progress. It
/// outlives them: see the driver's `drop`.
pub(super) struct SlotMemory {
    pub(super) slots: Vec<SlotState>,
    pub(super) buffers: Vec<u8>,
    pub(super) reset: Box<SocketOption>,
    pub(super) nowhere: Box<Sockaddr>,
    pub(super) wake: Box<u64>,
}

impl SlotMemory {
    /// Allocates `slots` empty slots, each with a receive buffer of `buffer_bytes`.
    pub(super) fn new(slots: u32, buffer_bytes: usize) -> Self {
        Self {
            slots: (0..slots).map(|_| SlotState::new()).collect(),
            buffers: vec![0; slots as usize * buffer_bytes],
            reset: Box::new(SocketOption::reset_on_close()),
            nowhere: Box::new(Sockaddr::nowhere()),
            wake: Box::new(0),
        }
    }
}

/// How the ring refers to a socket.
pub(super) enum Descriptor {
    /// An index into the ring's file table.
    Direct(u32),
    /// A file descriptor of the process. The ring never closes it, so its number cannot be reused
    /// while an operation refers to it.
    Regular(Socket),
}

/// What the driver knows of a slot.
pub(super) struct SlotState {
    pub(super) addr: Sockaddr,
    pub(super) generation: u32,
    pub(super) socket_mode: SocketMode,
    /// There is a descriptor to close.
    pub(super) open: bool,
    /// Something has failed; the end of an open link, if any, still comes.
    pub(super) failed: bool,
    /// Its socket is as new once it is disconnected.
    pub(super) can_be_kept: bool,
    /// An operation is in progress.
    pub(super) busy: bool,
    pub(super) descriptor: Option<Descriptor>,
    /// The local port, if the driver selected it.
    pub(super) lease: Option<PortLease>,
    pub(super) v6: bool,
    /// The plan of its check's own way, if that has one. It stays until the
    /// slot is opened anew: the kernel reads options out of it.
    pub(super) way: Option<Arc<SocketPlan>>,
    /// Which of the plan's sources it was bound to; none if past their end.
    pub(super) source: usize,
    /// The receive in progress began before there was a request.
    pub(super) watching: bool,
    /// Sending failed while such a receive was in progress, with this error
    /// number; it is told when the receive ends.
    pub(super) send_errno: i32,
    /// Where the sender of a datagram is written, once it had to be known.
    pub(super) envelope: Option<Box<Envelope>>,
    /// A request was sent beside such a receive: it may be on its way still
    /// when the connection goes.
    pub(super) sends_apart: bool,
    /// The destination, if the probe needs the addresses of its connection for a PROXY v1 line.
    pub(super) peer: Option<SocketAddr>,
}

impl SlotState {
    /// A slot that holds nothing yet.
    pub(super) fn new() -> Self {
        Self {
            addr: Sockaddr::new(([0, 0, 0, 0], 0).into()),
            generation: 0,
            socket_mode: SocketMode::Full,
            open: false,
            failed: false,
            can_be_kept: false,
            busy: false,
            descriptor: None,
            lease: None,
            v6: false,
            way: None,
            source: usize::MAX,
            watching: false,
            send_errno: 0,
            envelope: None,
            sends_apart: false,
            peer: None,
        }
    }

    /// Begins a connection to this target, with a socket of this way or of none of its own.
    pub(super) fn begin(
        &mut self,
        target: &Endpoint,
        way: &Option<Arc<SocketPlan>>,
        source: usize,
        can_be_kept: bool,
    ) {
        self.way.clone_from(way);
        self.addr = Sockaddr::new(target.addr);
        self.socket_mode = target.socket_mode;
        self.open = true;
        self.failed = false;
        self.busy = true;
        self.v6 = is_v6(&target.addr);
        self.source = source;
        self.can_be_kept = can_be_kept;
        self.watching = false;
        self.send_errno = 0;
        self.sends_apart = false;
    }

    /// Passes the addresses of the established connection to `engine`, if the probe needs them.
    pub(super) fn report_addresses(&self, engine: &mut Engine, slot: Slot) {
        if let (Some(peer), Some(Descriptor::Regular(socket))) = (self.peer, &self.descriptor)
            && let Some(local) = local_addr(socket)
        {
            engine.set_addresses(slot, local, peer);
        }
    }

    /// How its socket was made.
    pub(super) fn plan<'a>(&'a self, plans: &'a SocketPlans) -> &'a SocketPlan {
        match &self.way {
            Some(way) => way,
            None => plans.of(self.socket_mode, self.v6),
        }
    }
}

/// An event that needed no completion.
#[derive(Clone, Copy)]
pub(super) enum Immediate {
    Failed(During, i32),
    Closed,
}

/// The operation that a completion speaks of.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum RingOp {
    Socket,
    Option,
    Connect,
    Send,
    Receive,
    Close,
    Cancel,
    Wake,
    Reset,
    Disconnect,
    Look,
}

/// Bits of a slot's generation in a completion's name.
pub(super) const GENERATION_MASK: u32 = (1 << 24) - 1;

/// Names a completion: the operation, the slot's life, the slot.
pub(super) const fn tag(op: RingOp, generation: u32, slot: Slot) -> u64 {
    (op as u64) << 56 | (generation as u64) << 32 | slot as u64
}

pub(super) const fn untag(user_data: u64) -> (RingOp, u32, Slot) {
    let op = match user_data >> 56 {
        0 => RingOp::Socket,
        1 => RingOp::Option,
        2 => RingOp::Connect,
        3 => RingOp::Send,
        4 => RingOp::Receive,
        5 => RingOp::Close,
        6 => RingOp::Cancel,
        7 => RingOp::Wake,
        8 => RingOp::Reset,
        9 => RingOp::Disconnect,
        _ => RingOp::Look,
    };
    let generation = (user_data >> 32) as u32 & GENERATION_MASK;
    (op, generation, user_data as u32)
}
