//! The epoll driver, built on mio, for hosts where io_uring is unavailable.
//!
//! Sockets are reused through the [pool](super::pool) and stay registered with epoll, so a
//! half-open probe takes two system calls (connect and disconnect) and an HTTP probe takes four.
//! Readiness is edge-triggered and remembered per slot, so no call is made that cannot succeed or
//! that only confirms an event.

use core::mem::MaybeUninit;
use core::net::SocketAddr;
use core::ptr;
use core::time::Duration;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use socket2::Socket;
use watchfire_probe_core::engine::{Completion, During, Engine, Slot, SocketAction, SocketMode};
use watchfire_probe_core::limits::DATAGRAMS;
use watchfire_wire::Time;

use super::batching::Batching;
use super::plan_cache::PlanCache;
use super::pool::SocketPool;
use super::ports::PortLease;
use super::socket::{
    self, Sockaddr, SocketOption, SocketPlan, SocketPlans, allows_socket_reuse, is_icmp_advice,
    local_addr,
};
use super::{Driver, RECEIVE_BYTES, errno_of, route};
use crate::clock;
use crate::limits::BATCH_WAIT;
use crate::wake::WakeFd;

/// The maximum number of events that one poll returns. The driver polls again if there are more.
const EVENTS: usize = 1_024;

/// The token of the wake-up eventfd.
const WAKE: Token = Token(usize::MAX);

/// The number of low bits in a socket's token that hold its file descriptor. The high bits hold a
/// serial number.
const FD_BITS: u32 = 24;

/// A [`Driver`] that uses non-blocking sockets and edge-triggered epoll.
pub(crate) struct EpollDriver<'a> {
    poll: Poll,
    events: Events,
    slots: Vec<SlotState>,
    buffer: Box<[u8]>,
    plans: &'a SocketPlans,
    plan_cache: PlanCache,
    wake: &'a WakeFd,
    /// Events that were known without polling. The next call of `dispatch_events` reports them.
    pending: Vec<(Slot, Completion<'static>)>,
    /// The slots whose operations the next call of `dispatch_events` tries to advance.
    ready: Vec<Slot>,
    /// The round-robin counter that selects the source address.
    source_counter: usize,
    batching: Batching,
    pool: SocketPool<RegisteredSocket>,
    /// The slot that last used each descriptor, indexed by the low bits of the token.
    slot_of_fd: Vec<Slot>,
    /// The serial number of the next socket.
    serial: usize,
    /// Whether another thread has signalled the wake-up eventfd.
    woken: bool,
    /// Whether the last poll filled `events`, in which case the kernel may have more events.
    is_truncated: bool,
}

/// A socket that is registered with epoll.
struct RegisteredSocket {
    socket: Socket,
    /// The socket's epoll token. Each socket gets a unique token, because a closed socket can still
    /// deliver events while another process holds a copy of its descriptor, as a child does between
    /// `fork` and `exec`.
    token: Token,
}

/// The socket and the current operation of one connection slot.
#[derive(Default)]
struct SlotState {
    registered: Option<RegisteredSocket>,
    /// The local port, if the driver selected it.
    lease: Option<PortLease>,
    operation: Operation,
    socket_mode: SocketMode,
    /// Whether the socket may have data to read.
    readable: bool,
    /// Whether the socket has become writable, which indicates that its connect has finished.
    writable: bool,
    /// Whether epoll has reported an error or a hang-up.
    is_broken: bool,
    /// Whether reads must continue until `EWOULDBLOCK`. After an error, the end of the stream or
    /// urgent data, a short read does not imply that the next read would block.
    reads_until_blocked: bool,
    /// Whether the socket may return to the pool after the probe.
    can_reuse: bool,
    addr: Option<SocketAddr>,
    /// The index of the socket's source address in its `SocketPlan`. It is out of bounds if the
    /// socket is not bound to a source address.
    source: usize,
    /// The socket options and source addresses for the check's own egress settings, if it has any.
    custom_plan: Option<Arc<SocketPlan>>,
}

impl SlotState {
    fn record_readiness(&mut self, event: &Event) {
        let is_exceptional = event.is_error() || event.is_read_closed() || event.is_priority();
        self.readable |= event.is_readable() || is_exceptional;
        self.writable |= event.is_writable();
        self.is_broken |= event.is_error() || event.is_write_closed();
        self.reads_until_blocked |= is_exceptional;
    }

    fn socket_plan<'a>(&'a self, plans: &'a SocketPlans, v6: bool) -> &'a SocketPlan {
        (self.custom_plan.as_deref()).unwrap_or(plans.default_plan(self.socket_mode, v6))
    }
}

/// The operation that is in progress on a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Operation {
    #[default]
    Idle,
    Connecting,
    /// A request is being sent. The value is the number of bytes sent so far.
    Sending(usize),
    Receiving,
}

impl<'a> EpollDriver<'a> {
    /// Creates a driver for up to `slots` concurrent connections.
    pub(crate) fn new(slots: u32, plans: &'a SocketPlans, wake: &'a WakeFd) -> io::Result<Self> {
        let poll = Poll::new()?;
        let fd: RawFd = wake.as_fd().as_raw_fd();
        poll.registry()
            .register(&mut SourceFd(&fd), WAKE, Interest::READABLE)?;
        Ok(Self {
            poll,
            events: Events::with_capacity(EVENTS),
            slots: (0..slots).map(|_| SlotState::default()).collect(),
            buffer: vec![0; RECEIVE_BYTES].into_boxed_slice(),
            plans,
            plan_cache: PlanCache::default(),
            wake,
            pending: Vec::new(),
            ready: Vec::new(),
            source_counter: 0,
            batching: Batching::new(slots),
            pool: SocketPool::new(slots),
            slot_of_fd: Vec::new(),
            serial: 0,
            woken: false,
            is_truncated: false,
        })
    }

    fn open_connection(&mut self, engine: &Engine, slot: Slot) -> Result<(), (During, io::Error)> {
        let target = engine.target(slot);
        let v6 = target.addr.is_ipv6();
        let socket_mode = target.socket_mode;
        let plans = self.plans;
        let custom_plan = (engine.egress(slot)).map(|egress| {
            self.plan_cache
                .get_or_build(plans, Some(egress), (socket_mode, v6, None))
        });
        let plan = custom_plan
            .as_deref()
            .unwrap_or(plans.default_plan(socket_mode, v6));
        let source = plan.next_source_index(&mut self.source_counter);
        let can_reuse = plan.is_reusable && allows_socket_reuse(&target.addr);
        self.slots[slot as usize] = SlotState {
            socket_mode,
            can_reuse,
            addr: Some(target.addr),
            source,
            custom_plan: custom_plan.clone(),
            ..SlotState::default()
        };
        let reused = can_reuse.then(|| self.pool.take((plan.id, source)));
        let (registered, lease) = if let Some(registered) = reused.flatten() {
            (registered, None)
        } else {
            drop(self.pool.evict_if_full(engine.slots_in_use() as usize));
            (plans.open_socket(plan, &target, source, true))
                .and_then(|(socket, lease)| Ok((self.register_socket(socket)?, lease)))
                .map_err(|error| (During::Open, error))?
        };
        self.slot_of_fd[fd_from_token(registered.token)] = slot;
        // epoll evaluates readiness when it delivers an event, so the hang-up of the unconnected
        // socket is not reported after this call.
        let connected = socket::connect(&registered.socket, &Sockaddr::new(target.addr), v6);
        let state = &mut self.slots[slot as usize];
        state.registered = Some(registered);
        state.lease = lease;
        match connected {
            Ok(()) => {
                state.writable = true;
                self.ready.push(slot);
            }
            Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {}
            Err(error) => return Err((During::Connect, error)),
        }
        state.operation = Operation::Connecting;
        Ok(())
    }

    fn register_socket(&mut self, socket: Socket) -> io::Result<RegisteredSocket> {
        let fd = socket.as_raw_fd();
        if fd >> FD_BITS != 0 {
            return Err(io::Error::from_raw_os_error(libc::EMFILE));
        }
        self.serial = self.serial.wrapping_add(1);
        let token = Token(self.serial << FD_BITS | fd as usize);
        let interest = Interest::READABLE | Interest::WRITABLE | Interest::PRIORITY;
        (self.poll.registry()).register(&mut SourceFd(&fd), token, interest)?;
        if self.slot_of_fd.len() <= fd as usize {
            self.slot_of_fd.resize(fd as usize + 1, 0);
        }
        Ok(RegisteredSocket { socket, token })
    }

    /// Ends the operation on `slot`, and queues its failure for the next call of `dispatch_events`.
    fn queue_failure(&mut self, slot: Slot, during: During, errno: i32) {
        let failure = self.fail_operation(slot, (during, errno));
        self.pending.push((slot, failure));
        if self.slots[slot as usize].socket_mode.is_half_open() {
            self.pending.push((slot, Completion::Closed));
        }
    }

    /// Ends the operation on `slot`, and returns the failure to report. Its step is
    /// [`During::Route`] if local routing caused the failure.
    fn fail_operation(&mut self, slot: Slot, failure: (During, i32)) -> Completion<'static> {
        let (mut during, mut errno) = failure;
        let state = &mut self.slots[slot as usize];
        state.operation = Operation::Idle;
        state.can_reuse = false;
        if let Some(addr) = state.addr {
            let (v6, addr) = (addr.is_ipv6(), Sockaddr::new(addr));
            let plan = state.socket_plan(self.plans, v6);
            let source = plan.sources.get(state.source);
            (during, errno) = route::classify_failure(during, errno, &addr, v6, plan, source);
        }
        Completion::Failed { during, errno }
    }

    fn perform_action(&mut self, engine: &Engine, action: SocketAction) {
        match action {
            SocketAction::Open(slot) => {
                if let Err((during, error)) = self.open_connection(engine, slot) {
                    self.queue_failure(slot, during, errno_of(&error));
                }
            }
            SocketAction::Exchange(slot) => {
                self.slots[slot as usize].operation = Operation::Sending(0);
                match self.send_request(engine, slot, 0) {
                    Err(errno) => self.queue_failure(slot, During::Send, errno),
                    Ok(()) if self.slots[slot as usize].readable => self.ready.push(slot),
                    Ok(()) => {}
                }
            }
            SocketAction::Receive(slot) | SocketAction::Watch(slot) => {
                let state = &mut self.slots[slot as usize];
                state.operation = Operation::Receiving;
                if state.readable {
                    self.ready.push(slot);
                }
            }
            SocketAction::Cancel(slot) => {
                let during = match self.slots[slot as usize].operation {
                    Operation::Idle => return,
                    Operation::Connecting => During::Connect,
                    Operation::Sending(_) => During::Send,
                    Operation::Receiving => During::Receive,
                };
                self.queue_failure(slot, during, libc::ECANCELED);
            }
            SocketAction::Close { slot, reset } => {
                if reset
                    && !self.recycle_socket(slot)
                    && let Some(registered) = &self.slots[slot as usize].registered
                {
                    // The socket is closed even if the option cannot be set.
                    let _ = SocketOption::reset_on_close().set(&registered.socket);
                }
                self.slots[slot as usize] = SlotState::default();
                self.pending.push((slot, Completion::Closed));
            }
        }
    }

    /// Resets the connection of `slot` and moves its socket to the pool. Returns `false` if the
    /// socket must be closed instead.
    fn recycle_socket(&mut self, slot: Slot) -> bool {
        let state = &mut self.slots[slot as usize];
        if !state.can_reuse || !self.pool.has_room() {
            return false;
        }
        let disconnects = |it: &mut RegisteredSocket| socket::disconnect(&it.socket).is_ok();
        let Some(registered) = state.registered.take_if(disconnects) else {
            return false;
        };
        let v6 = state.addr.is_some_and(|addr| addr.is_ipv6());
        let class = (state.socket_plan(self.plans, v6).id, state.source);
        self.pool.insert(class, registered);
        true
    }

    /// Sends as much of the request of `slot` as the socket accepts, starting at offset `sent`.
    fn send_request(&mut self, engine: &Engine, slot: Slot, sent: usize) -> Result<(), i32> {
        let state = &mut self.slots[slot as usize];
        let socket = &state.registered.as_ref().ok_or(libc::EBADF)?.socket;
        let bytes = engine.outgoing(slot);
        let sent = sent + send(socket, &bytes[sent.min(bytes.len())..])?;
        state.operation = if sent >= bytes.len() {
            Operation::Receiving
        } else {
            Operation::Sending(sent)
        };
        Ok(())
    }

    /// Advances the operation on `slot` as far as possible without blocking.
    fn advance_operation(&mut self, engine: &mut Engine, slot: Slot, now: Time) {
        match self.slots[slot as usize].operation {
            Operation::Idle => return,
            Operation::Connecting => return self.finish_connect(engine, slot, now),
            Operation::Sending(sent) => {
                if let Err(errno) = self.send_request(engine, slot, sent) {
                    let failure = self.fail_operation(slot, (During::Send, errno));
                    return engine.on_event(now, slot, failure);
                }
            }
            Operation::Receiving => {}
        }
        let state = &mut self.slots[slot as usize];
        let (Operation::Receiving, true, Some(registered)) =
            (state.operation, state.readable, &state.registered)
        else {
            return;
        };
        let is_stream = !state.socket_mode.is_datagram();
        let event = match receive(&registered.socket, state, &mut self.buffer) {
            Ok(0) if is_stream => Completion::Eof,
            Ok(count) => {
                let is_drained = is_stream && count < self.buffer.len();
                state.readable = !is_drained || state.reads_until_blocked;
                Completion::Received(&self.buffer[..count])
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                state.readable = false;
                return;
            }
            Err(error) => {
                let failure = self.fail_operation(slot, (During::Receive, errno_of(&error)));
                return engine.on_event(now, slot, failure);
            }
        };
        state.operation = Operation::Idle;
        engine.on_event(now, slot, event);
    }

    /// Reports the result of the connect on `slot` to `engine`, if the connect has finished.
    fn finish_connect(&mut self, engine: &mut Engine, slot: Slot, now: Time) {
        let state = &mut self.slots[slot as usize];
        let (Some(RegisteredSocket { socket, .. }), Some(peer)) = (&state.registered, state.addr)
        else {
            return;
        };
        let mut failure = None;
        if state.is_broken {
            match socket.take_error() {
                Ok(None) if socket.peer_addr().is_err() => return,
                Ok(None) => {}
                Ok(Some(error)) | Err(error) => failure = Some((During::Connect, errno_of(&error))),
            }
        } else if !state.writable {
            return;
        }
        let needs_addresses = engine.needs_addresses(slot);
        if failure.is_none()
            && (needs_addresses || self.plans.is_local_port(peer.port()))
            && let Some(local) = local_addr(socket)
        {
            if (local.ip(), local.port()) == (peer.ip(), peer.port()) {
                // Nothing listens, and the kernel gave the socket the port of its destination, so
                // it has connected to itself. A datagram is refused only after it was sent.
                failure = Some(match state.socket_mode.is_datagram() {
                    true => (During::Receive, libc::ECONNREFUSED),
                    false => (During::Connect, libc::ECONNREFUSED),
                });
            } else if needs_addresses {
                engine.set_addresses(slot, local, peer);
            }
        }
        state.operation = Operation::Idle;
        let is_half_open = state.socket_mode.is_half_open();
        match failure {
            None => engine.on_event(now, slot, Completion::Connected),
            Some(failure) => engine.on_event(now, slot, self.fail_operation(slot, failure)),
        }
        if is_half_open {
            self.recycle_socket(slot);
            self.release_slot(engine, slot, now);
        }
    }

    fn release_slot(&mut self, engine: &mut Engine, slot: Slot, now: Time) {
        // Dropping the socket closes it and removes it from the epoll set.
        self.slots[slot as usize] = SlotState::default();
        engine.on_event(now, slot, Completion::Closed);
    }

    /// Waits up to `timeout` for events, and records them in their slots.
    fn poll_events(&mut self, timeout: Duration) -> io::Result<()> {
        match self.poll.poll(&mut self.events, Some(timeout)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        let mut count = 0;
        for event in &self.events {
            count += 1;
            let token = event.token();
            if token == WAKE {
                self.woken = true;
                continue;
            }
            let slot = self.slot_of_fd[fd_from_token(token)];
            let state = &mut self.slots[slot as usize];
            // Ignore events of pooled sockets, which become ready when they are disconnected.
            if (state.registered.as_ref()).is_some_and(|it| it.token == token) {
                state.record_readiness(event);
                self.ready.push(slot);
            }
        }
        self.is_truncated = count == EVENTS;
        Ok(())
    }

    fn has_work(&self) -> bool {
        self.woken || !self.pending.is_empty() || !self.ready.is_empty()
    }
}

impl Driver for EpollDriver<'_> {
    fn perform_actions(&mut self, engine: &Engine, actions: &[SocketAction]) {
        for &action in actions {
            self.perform_action(engine, action);
        }
        (self.batching).on_actions(actions, engine.slots_in_use() as usize);
    }

    fn wait_for_events(&mut self, timeout: Duration) -> io::Result<()> {
        let deadline = clock::now() + timeout;
        if let Some(pause) = self.batching.pause_before_poll(clock::now, timeout) {
            std::thread::sleep(pause);
        } else if let Some(want) = self.batching.batch_size(timeout)
            && !self.has_work()
        {
            self.poll_events(Duration::ZERO)?;
            if self.ready.len() >= want {
                return Ok(());
            }
            // epoll has no minimum wait time, so one sleep replaces many wake-ups.
            std::thread::sleep(BATCH_WAIT);
        }
        // Events of pooled sockets end a poll without producing work.
        loop {
            let left = match self.has_work() {
                true => Duration::ZERO,
                false => deadline.saturating_duration_since(clock::now()),
            };
            self.poll_events(left)?;
            if self.has_work() || self.events.is_empty() || left.is_zero() {
                return Ok(());
            }
        }
    }

    fn dispatch_events(&mut self, engine: &mut Engine, mut now: Time) -> io::Result<bool> {
        let mut pending = core::mem::take(&mut self.pending);
        for (slot, event) in pending.drain(..) {
            match event {
                Completion::Closed => self.release_slot(engine, slot, now),
                failure => engine.on_event(now, slot, failure),
            }
        }
        self.pending = pending;
        while self.is_truncated && self.ready.len() < EVENTS + 2 * self.slots.len() {
            self.poll_events(Duration::ZERO)?;
            now = clock::now();
        }
        let mut ready = core::mem::take(&mut self.ready);
        self.batching.on_events_dispatched(ready.len(), now);
        for slot in ready.drain(..) {
            self.advance_operation(engine, slot, now);
        }
        self.ready = ready;
        if self.woken {
            self.wake.drain();
        }
        Ok(core::mem::take(&mut self.woken))
    }
}

const fn fd_from_token(token: Token) -> usize {
    token.0 & ((1 << FD_BITS) - 1)
}

/// Reads from `socket` into `buffer` and returns the length. A ping socket receives replies from
/// any sender, so a reply that is not from the origin is returned with length 0.
fn receive(socket: &Socket, state: &SlotState, buffer: &mut [u8]) -> io::Result<usize> {
    let mut reader = socket;
    if state.socket_mode != SocketMode::Echo {
        return reader.read(buffer);
    }
    // SAFETY: `MaybeUninit<u8>` has the same layout as `u8`, and `recv_from` never writes
    // uninitialized bytes, so `buffer` stays initialized.
    let buffer = unsafe { &mut *(ptr::from_mut(buffer) as *mut [MaybeUninit<u8>]) };
    let (length, from) = retry_on_icmp_advice(|| socket.recv_from(buffer))?;
    let is_origin = from.as_socket().map(|from| from.ip()) == state.addr.map(|addr| addr.ip());
    Ok(if is_origin { length } else { 0 })
}

/// Sends as much of `bytes` as the socket accepts and returns the count, which is 0 if the send
/// buffer is full.
fn send(socket: &Socket, bytes: &[u8]) -> Result<usize, i32> {
    match retry_on_icmp_advice(|| socket.send_with_flags(bytes, libc::MSG_NOSIGNAL)) {
        Ok(count) => Ok(count),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        Err(error) => Err(errno_of(&error)),
    }
}

/// Repeats `call` while it fails because of an ICMP redirect or source quench, up to [`DATAGRAMS`]
/// times. Each failure clears the socket's pending error, so only a flood of such messages reaches
/// the limit. The probe is then not measured.
fn retry_on_icmp_advice<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..DATAGRAMS {
        match call() {
            Err(error) if is_icmp_advice(errno_of(&error)) => {}
            result => return result,
        }
    }
    call()
}
