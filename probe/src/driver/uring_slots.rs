//! The per-slot state of the io_uring driver, and the encoding of `user_data` in completions.

use core::net::SocketAddr;
use std::sync::Arc;

use socket2::Socket;
use watchfire_probe_core::engine::{Endpoint, Engine, Slot, SocketMode};

use super::ports::PortLease;
use super::recv_header::RecvMsgHeader;
use super::socket::{Sockaddr, SocketOption, SocketPlan, SocketPlans, local_addr};

/// The memory that the kernel reads and writes while operations are in progress. The driver's
/// `Drop` implementation ensures that this memory outlives the operations.
pub(super) struct SlotMemory {
    pub(super) slots: Vec<SlotState>,
    pub(super) buffers: Vec<u8>,
    pub(super) reset: Box<SocketOption>,
    pub(super) af_unspec: Box<Sockaddr>,
    pub(super) wake: Box<u64>,
}

impl SlotMemory {
    /// Allocates `slots` empty slots, each with a receive buffer of `buffer_bytes`.
    pub(super) fn new(slots: u32, buffer_bytes: usize) -> Self {
        Self {
            slots: (0..slots).map(|_| SlotState::default()).collect(),
            buffers: vec![0; slots as usize * buffer_bytes],
            reset: Box::new(SocketOption::reset_on_close()),
            af_unspec: Box::new(Sockaddr::af_unspec()),
            wake: Box::new(0),
        }
    }
}

/// The descriptor by which the ring refers to a socket.
pub(super) enum Descriptor {
    /// An index into the ring's file table.
    Direct(u32),
    /// A file descriptor of the process. The ring never closes it, so its number cannot be reused
    /// while an operation refers to it.
    Regular(Socket),
}

/// The state of one connection slot in the io_uring driver.
#[derive(Default)]
pub(super) struct SlotState {
    pub(super) addr: Sockaddr,
    pub(super) generation: u32,
    pub(super) socket_mode: SocketMode,
    /// Whether the slot has a descriptor that must be closed.
    pub(super) open: bool,
    /// Whether an operation on this slot has failed. If the linked operations that open the
    /// connection end in a close or disconnect, the completion of that last operation still
    /// arrives.
    pub(super) failed: bool,
    /// Whether the socket can be reused after it is disconnected.
    pub(super) can_reuse: bool,
    /// Whether an operation is in progress.
    pub(super) busy: bool,
    pub(super) descriptor: Option<Descriptor>,
    /// The local port, if the driver selected it.
    pub(super) lease: Option<PortLease>,
    pub(super) v6: bool,
    /// The socket plan that replaces the default plan for this check, if any. It is held until the
    /// slot is opened again, because the kernel reads option values from it.
    pub(super) custom_plan: Option<Arc<SocketPlan>>,
    /// The index of the socket's source address in its `SocketPlan`. It is out of bounds if the
    /// socket is not bound to a source address.
    pub(super) source: usize,
    /// Whether the receive in progress was started before the current request was sent.
    pub(super) watching: bool,
    /// The error number of a send that failed while a concurrent receive was in progress, or 0. The
    /// error is reported when that receive completes.
    pub(super) send_errno: i32,
    /// The `recvmsg` header that captures the sender of an echo reply. It is allocated on first
    /// use.
    pub(super) recv_header: Option<Box<RecvMsgHeader>>,
    /// Whether a request was sent concurrently with a receive. Such a send may still be in progress
    /// when the connection is closed.
    pub(super) has_concurrent_send: bool,
    /// The destination, if the probe needs the addresses of its connection for a PROXY v1 line.
    pub(super) peer: Option<SocketAddr>,
}

impl SlotState {
    /// Resets the state for a new connection to `target`. `custom_plan` is the check's own socket
    /// plan, or `None` for the default plan.
    pub(super) fn begin_connection(
        &mut self,
        target: &Endpoint,
        custom_plan: &Option<Arc<SocketPlan>>,
        source: usize,
        can_reuse: bool,
    ) {
        self.custom_plan.clone_from(custom_plan);
        self.addr = Sockaddr::new(target.addr);
        self.socket_mode = target.socket_mode;
        self.open = true;
        self.failed = false;
        self.busy = true;
        self.v6 = target.addr.is_ipv6();
        self.source = source;
        self.can_reuse = can_reuse;
        self.watching = false;
        self.send_errno = 0;
        self.has_concurrent_send = false;
    }

    /// Passes the addresses of the established connection to `engine`, if the probe needs them.
    pub(super) fn report_addresses(&self, engine: &mut Engine, slot: Slot) {
        if let (Some(peer), Some(Descriptor::Regular(socket))) = (self.peer, &self.descriptor)
            && let Some(local) = local_addr(socket)
        {
            engine.set_addresses(slot, local, peer);
        }
    }

    /// Returns the plan with which the slot's socket was configured.
    pub(super) fn socket_plan<'a>(&'a self, plans: &'a SocketPlans) -> &'a SocketPlan {
        match &self.custom_plan {
            Some(custom_plan) => custom_plan,
            None => plans.default_plan(self.socket_mode, self.v6),
        }
    }
}

/// The operation that a completion belongs to.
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
    ConfirmConnect,
}

/// The mask for the 24 bits of a slot's generation that fit into `user_data`.
pub(super) const GENERATION_MASK: u32 = (1 << 24) - 1;

/// Packs an operation, a slot's generation and the slot into the `user_data` of an entry.
pub(super) const fn encode_user_data(op: RingOp, generation: u32, slot: Slot) -> u64 {
    (op as u64) << 56 | (generation as u64) << 32 | slot as u64
}

pub(super) const fn decode_user_data(user_data: u64) -> (RingOp, u32, Slot) {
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
        _ => RingOp::ConfirmConnect,
    };
    let generation = (user_data >> 32) as u32 & GENERATION_MASK;
    (op, generation, user_data as u32)
}
