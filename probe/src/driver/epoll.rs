//! The epoll driver, on mio: for hosts where io_uring does not work.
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
use super::pool::SocketPool;
use super::ports::PortLease;
use super::socket::{
    self, Sockaddr, SocketOption, SocketPlan, SocketPlans, can_be_used_again, is_icmp_advice,
    is_v6, local_addr,
};
use super::ways::Ways;
use super::{Driver, RECEIVE_BYTES, errno, route};
use crate::clock;
use crate::limits::GATHER_FOR;
use crate::wake::Wake;

/// Readiness taken from the kernel at once. More is taken until none is left.
const EVENTS: usize = 1_024;

/// The token of the wake-up eventfd.
const WAKE: Token = Token(usize::MAX);

/// Low bits of a socket's token, which hold its descriptor. The high bits hold a serial number.
const FD_BITS: u32 = 24;

/// The driver.
pub(crate) struct EpollDriver<'a> {
    poll: Poll,
    events: Events,
    slots: Vec<SlotState>,
    buffer: Box<[u8]>,
    plans: &'a SocketPlans,
    ways: Ways,
    wake: &'a Wake,
    /// What is known already: told with the next reaping.
    pending: Vec<(Slot, Known)>,
    /// Slots to be tried in the next reaping.
    ready: Vec<Slot>,
    /// Turns through the source addresses.
    turn: usize,
    batching: Batching,
    pool: SocketPool<Registered>,
    /// The slot that last used each descriptor, indexed by the low bits of the token.
    slot_of_fd: Vec<Slot>,
    /// The serial number of the next socket.
    serial: usize,
    /// Another thread has asked for attention.
    woken: bool,
    /// The last poll filled `events`, so the kernel may have more.
    is_truncated: bool,
}

/// A socket that is registered with epoll.
struct Registered {
    socket: Socket,
    /// The token is unique because a closed socket can still deliver events while another process
    /// holds a copy of its descriptor, as a child does between `fork` and `exec`.
    token: Token,
}

/// A slot's socket and what is being done with it.
#[derive(Default)]
struct SlotState {
    registered: Option<Registered>,
    /// The local port, if the driver selected it.
    lease: Option<PortLease>,
    doing: Doing,
    socket_mode: SocketMode,
    /// There may be something to read.
    readable: bool,
    /// The socket has been writable, which ends a connect.
    writable: bool,
    /// An event has reported an error or a hang-up.
    is_broken: bool,
    /// A short read does not imply that the next read would block, because an error, the end of the
    /// stream or urgent data has arrived.
    reads_until_blocked: bool,
    /// The socket may return to the pool.
    can_be_kept: bool,
    addr: Option<SocketAddr>,
    /// Which of the plan's sources it was bound to; none if past their end.
    source: usize,
    /// The plan of its check's own way, if that has one.
    way: Option<Arc<SocketPlan>>,
}

impl SlotState {
    fn record(&mut self, event: &Event) {
        let is_exceptional = event.is_error() || event.is_read_closed() || event.is_priority();
        self.readable |= event.is_readable() || is_exceptional;
        self.writable |= event.is_writable();
        self.is_broken |= event.is_error() || event.is_write_closed();
        self.reads_until_blocked |= is_exceptional;
    }

    fn plan<'a>(&'a self, plans: &'a SocketPlans, v6: bool) -> &'a SocketPlan {
        (self.way.as_deref()).unwrap_or(plans.of(self.socket_mode, v6))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Doing {
    #[default]
    Nothing,
    Connecting,
    /// Sending, with so many bytes sent.
    Sending(usize),
    Receiving,
}

/// An event that is known before reaping.
#[derive(Clone, Copy)]
enum Known {
    Failed(During, i32),
    Closed,
}

impl<'a> EpollDriver<'a> {
    /// A driver for `slots` connections.
    pub(crate) fn new(slots: u32, plans: &'a SocketPlans, wake: &'a Wake) -> io::Result<Self> {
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
            ways: Ways::default(),
            wake,
            pending: Vec::new(),
            ready: Vec::new(),
            turn: 0,
            batching: Batching::new(slots),
            pool: SocketPool::new(slots),
            slot_of_fd: Vec::new(),
            serial: 0,
            woken: false,
            is_truncated: false,
        })
    }

    fn open(&mut self, engine: &Engine, slot: Slot) {
        if let Err((during, error)) = self.try_open(engine, slot) {
            self.fail_later(slot, during, errno(&error));
        }
    }

    fn try_open(&mut self, engine: &Engine, slot: Slot) -> Result<(), (During, io::Error)> {
        let target = engine.target(slot);
        let v6 = is_v6(&target.addr);
        let socket_mode = target.socket_mode;
        let plans = self.plans;
        let way = (engine.egress(slot))
            .map(|egress| self.ways.plan(plans, Some(egress), (socket_mode, v6, None)));
        let plan = way.as_deref().unwrap_or(plans.of(socket_mode, v6));
        let source = plan.next_source(&mut self.turn);
        let can_be_kept = plan.is_reusable && can_be_used_again(&target.addr);
        self.slots[slot as usize] = SlotState {
            socket_mode,
            can_be_kept,
            addr: Some(target.addr),
            source,
            way: way.clone(),
            ..SlotState::default()
        };
        let reused = can_be_kept.then(|| self.pool.take((plan.id, source)));
        let (registered, lease) = if let Some(registered) = reused.flatten() {
            (registered, None)
        } else {
            drop(self.pool.evict(engine.slots_in_use() as usize));
            (plans.open(plan, &target, source, true))
                .and_then(|(socket, lease)| Ok((self.register(socket)?, lease)))
                .map_err(|error| (During::Open, error))?
        };
        self.slot_of_fd[fd_of(registered.token)] = slot;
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
        state.doing = Doing::Connecting;
        Ok(())
    }

    fn register(&mut self, socket: Socket) -> io::Result<Registered> {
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
        Ok(Registered { socket, token })
    }

    /// Ends the operation on `slot`, and reports the failure with the next reaping.
    fn fail_later(&mut self, slot: Slot, during: During, errno: i32) {
        let (during, errno) = self.blame(slot, during, errno);
        let state = &mut self.slots[slot as usize];
        state.doing = Doing::Nothing;
        state.can_be_kept = false;
        self.pending.push((slot, Known::Failed(during, errno)));
        if state.socket_mode.is_half_open() {
            self.pending.push((slot, Known::Closed));
        }
    }

    /// Whether the network or this host's own routing is a failure's cause.
    fn blame(&self, slot: Slot, during: During, errno: i32) -> (During, i32) {
        let state = &self.slots[slot as usize];
        let Some(addr) = state.addr else {
            return (during, errno);
        };
        let v6 = is_v6(&addr);
        let plan = state.plan(self.plans, v6);
        let source = plan.sources.get(state.source);
        route::judge(during, errno, &Sockaddr::new(addr), v6, plan, source)
    }

    fn act(&mut self, engine: &Engine, action: SocketAction) {
        match action {
            SocketAction::Open(slot) => self.open(engine, slot),
            SocketAction::Exchange(slot) => {
                self.slots[slot as usize].doing = Doing::Sending(0);
                match self.send(engine, slot, 0) {
                    Err(errno) => self.fail_later(slot, During::Send, errno),
                    Ok(()) if self.slots[slot as usize].readable => self.ready.push(slot),
                    Ok(()) => {}
                }
            }
            SocketAction::Receive(slot) | SocketAction::Watch(slot) => {
                let state = &mut self.slots[slot as usize];
                state.doing = Doing::Receiving;
                if state.readable {
                    self.ready.push(slot);
                }
            }
            SocketAction::Cancel(slot) => {
                let during = match self.slots[slot as usize].doing {
                    Doing::Nothing => return,
                    Doing::Connecting => During::Connect,
                    Doing::Sending(_) => During::Send,
                    Doing::Receiving => During::Receive,
                };
                self.fail_later(slot, during, libc::ECANCELED);
            }
            SocketAction::Close { slot, reset } => {
                if reset
                    && !self.recycle(slot)
                    && let Some(registered) = &self.slots[slot as usize].registered
                {
                    // A socket that takes no option is closed all the same.
                    let _ = SocketOption::reset_on_close().set(&registered.socket);
                }
                self.slots[slot as usize] = SlotState::default();
                self.pending.push((slot, Known::Closed));
            }
        }
    }

    /// Resets the connection of `slot` and moves its socket to the pool. Returns `false` if the
    /// socket must be closed instead.
    fn recycle(&mut self, slot: Slot) -> bool {
        let state = &mut self.slots[slot as usize];
        if !state.can_be_kept || !self.pool.has_room() {
            return false;
        }
        let disconnects = |it: &mut Registered| socket::disconnect(&it.socket).is_ok();
        let Some(registered) = state.registered.take_if(disconnects) else {
            return false;
        };
        let v6 = state.addr.as_ref().is_some_and(is_v6);
        let class = (state.plan(self.plans, v6).id, state.source);
        self.pool.put(class, registered);
        true
    }

    /// Sends as much of the request as fits, from offset `sent`.
    fn send(&mut self, engine: &Engine, slot: Slot, sent: usize) -> Result<(), i32> {
        let state = &mut self.slots[slot as usize];
        let socket = &state.registered.as_ref().ok_or(libc::EBADF)?.socket;
        let bytes = engine.outgoing(slot);
        let sent = sent + send(socket, &bytes[sent.min(bytes.len())..])?;
        state.doing = if sent >= bytes.len() {
            Doing::Receiving
        } else {
            Doing::Sending(sent)
        };
        Ok(())
    }

    /// Goes on with a slot as far as it goes without waiting.
    fn go_on(&mut self, engine: &mut Engine, slot: Slot, now: Time) {
        match self.slots[slot as usize].doing {
            Doing::Nothing => return,
            Doing::Connecting => return self.finish_connect(engine, slot, now),
            Doing::Sending(sent) => {
                if let Err(errno) = self.send(engine, slot, sent) {
                    return self.tell_failed(engine, now, slot, (During::Send, errno));
                }
            }
            Doing::Receiving => {}
        }
        let state = &mut self.slots[slot as usize];
        let (Doing::Receiving, true, Some(registered)) =
            (state.doing, state.readable, &state.registered)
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
                return self.tell_failed(engine, now, slot, (During::Receive, errno(&error)));
            }
        };
        state.doing = Doing::Nothing;
        engine.on_event(now, slot, event);
    }

    /// Reports the result of the connect on `slot`, if it has one.
    fn finish_connect(&mut self, engine: &mut Engine, slot: Slot, now: Time) {
        let state = &mut self.slots[slot as usize];
        let (Some(Registered { socket, .. }), Some(peer)) = (&state.registered, state.addr) else {
            return;
        };
        let mut failure = None;
        if state.is_broken {
            match socket.take_error() {
                Ok(None) if socket.peer_addr().is_err() => return,
                Ok(None) => {}
                Ok(Some(error)) | Err(error) => failure = Some((During::Connect, errno(&error))),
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
        state.doing = Doing::Nothing;
        let is_half_open = state.socket_mode.is_half_open();
        match failure {
            None => engine.on_event(now, slot, Completion::Connected),
            Some(failure) => self.tell_failed(engine, now, slot, failure),
        }
        if is_half_open {
            self.recycle(slot);
            self.tell_closed(engine, slot, now);
        }
    }

    fn tell_failed(
        &mut self,
        engine: &mut Engine,
        now: Time,
        slot: Slot,
        (during, errno): (During, i32),
    ) {
        let (during, errno) = self.blame(slot, during, errno);
        let state = &mut self.slots[slot as usize];
        state.doing = Doing::Nothing;
        state.can_be_kept = false;
        engine.on_event(now, slot, Completion::Failed { during, errno });
    }

    fn tell_closed(&mut self, engine: &mut Engine, slot: Slot, now: Time) {
        // Dropping the socket closes it and ends its readiness.
        self.slots[slot as usize] = SlotState::default();
        engine.on_event(now, slot, Completion::Closed);
    }

    /// Waits up to `timeout` for events, and records them in their slots.
    fn poll(&mut self, timeout: Duration) -> io::Result<()> {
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
            let slot = self.slot_of_fd[fd_of(token)];
            let state = &mut self.slots[slot as usize];
            // A socket in the pool reports its own disconnect.
            if (state.registered.as_ref()).is_some_and(|it| it.token == token) {
                state.record(event);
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
    fn carry_out(&mut self, engine: &Engine, actions: &[SocketAction]) {
        for &action in actions {
            self.act(engine, action);
        }
        (self.batching).on_actions(actions, engine.slots_in_use() as usize);
    }

    fn wait(&mut self, timeout: Duration) -> io::Result<()> {
        let deadline = clock::now() + timeout;
        if let Some(pause) = self.batching.pause(clock::now, timeout) {
            std::thread::sleep(pause);
        } else if let Some(want) = self.batching.batch_size(timeout)
            && !self.has_work()
        {
            self.poll(Duration::ZERO)?;
            if self.ready.len() >= want {
                return Ok(());
            }
            // epoll has no minimum wait time, so one sleep replaces many wake-ups.
            std::thread::sleep(GATHER_FOR);
        }
        // Events of pooled sockets end a poll without producing work.
        loop {
            let left = match self.has_work() {
                true => Duration::ZERO,
                false => deadline.since(clock::now()),
            };
            self.poll(left)?;
            if self.has_work() || self.events.is_empty() || left.is_zero() {
                return Ok(());
            }
        }
    }

    fn reap(&mut self, engine: &mut Engine, now: Time) -> io::Result<bool> {
        let mut pending = core::mem::take(&mut self.pending);
        for (slot, known) in pending.drain(..) {
            match known {
                Known::Failed(during, errno) => {
                    engine.on_event(now, slot, Completion::Failed { during, errno });
                }
                Known::Closed => self.tell_closed(engine, slot, now),
            }
        }
        self.pending = pending;
        while self.is_truncated && self.ready.len() < EVENTS + 2 * self.slots.len() {
            self.poll(Duration::ZERO)?;
        }
        let mut ready = core::mem::take(&mut self.ready);
        self.batching.on_reaped(ready.len(), now);
        for slot in ready.drain(..) {
            self.go_on(engine, slot, now);
        }
        self.ready = ready;
        if self.woken {
            self.wake.hear();
        }
        Ok(core::mem::take(&mut self.woken))
    }
}

const fn fd_of(token: Token) -> usize {
    token.0 & ((1 << FD_BITS) - 1)
}

/// Reads what came. A ping socket hears replies from everywhere: of those that are not the
/// origin's nothing is read.
fn receive(socket: &Socket, state: &SlotState, buffer: &mut [u8]) -> io::Result<usize> {
    let mut reader = socket;
    if state.socket_mode != SocketMode::Echo {
        return reader.read(buffer);
    }
    // SAFETY: bytes that were written are as good as any that might not have been, and
    // the call writes no others.
    let buffer = unsafe { &mut *(ptr::from_mut(buffer) as *mut [MaybeUninit<u8>]) };
    let (length, from) = retry_after_advice(|| socket.recv_from(buffer))?;
    let is_origin = from.as_socket().map(|from| from.ip()) == state.addr.map(|addr| addr.ip());
    Ok(if is_origin { length } else { 0 })
}

/// Sends what fits; nothing if there is no room now.
fn send(socket: &Socket, bytes: &[u8]) -> Result<usize, i32> {
    match retry_after_advice(|| socket.send_with_flags(bytes, libc::MSG_NOSIGNAL)) {
        Ok(count) => Ok(count),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        Err(error) => Err(errno(&error)),
    }
}

/// Repeats `call` while it reports ICMP advice, up to [`DATAGRAMS`] times. Each report clears the
/// socket's pending error, so only a flood reaches the limit; that probe is not measured.
fn retry_after_advice<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..DATAGRAMS {
        match call() {
            Err(error) if is_icmp_advice(errno(&error)) => {}
            result => return result,
        }
    }
    call()
}
