//! The event loop of one worker thread. Each iteration accepts connections, serves them, fires
//! timers, and then executes the farm's commands.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError};
use std::time::Duration;

use mio::event::Event;
use mio::{Events, Interest, Poll, Token};

use crate::behaviour::{AfterResponse, Behaviours};
use crate::connection::{Connection, ConnectionStatus, WorkerContext};
use crate::fault::OriginFault;
use crate::hits::{HitLog, now_us};
use crate::limits::{
    ACCEPTS_PER_TURN, CONNECTIONS_MAX, EVENTS_PER_TURN, REQUEST_BYTES_MAX, TIMERS_MAX,
};
use crate::listen::{Changed, Listener};
use crate::stream::Stream;

/// A command from the farm to a worker thread.
pub(crate) enum WorkerOrder {
    /// Apply the given origin behaviours, then send the result on the channel.
    Behave(Arc<Behaviours>, SyncSender<io::Result<()>>),
    /// Close all sockets and exit the thread.
    Stop,
}

/// The poll token of the waker that signals a new `WorkerOrder`.
pub(crate) const WAKE: Token = Token(usize::MAX - 1);

pub(crate) struct FarmWorker {
    pub(crate) poll: Poll,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) context: WorkerContext,
    pub(crate) commands: Receiver<WorkerOrder>,
    pub(crate) log: Arc<HitLog>,
    pub(crate) first: Ipv4Addr,
    pub(crate) count: u32,
    pub(crate) connections: Slab,
    pub(crate) timers: BinaryHeap<Reverse<(u64, usize)>>,
    /// The indices of the listeners that may still have pending connections to accept.
    pub(crate) backlogged: Vec<usize>,
    /// Whether the last `accept` failed for a temporary lack of file descriptors or memory.
    pub(crate) starved: bool,
    pub(crate) scratch: Box<[u8]>,
}

/// A worker's open connections, by slot index. A connection's poll token is its index plus the
/// number of listeners.
#[derive(Debug, Default)]
pub(crate) struct Slab {
    slots: Vec<Option<Connection>>,
    free: Vec<usize>,
}

impl FarmWorker {
    pub(crate) fn scratch() -> Box<[u8]> {
        vec![0; REQUEST_BYTES_MAX].into_boxed_slice()
    }

    /// Registers all open listening sockets with the poller.
    pub(crate) fn register_all(&mut self) -> io::Result<()> {
        (0..self.listeners.len()).try_for_each(|index| self.register(index))
    }

    /// Runs the event loop until a `Stop` command arrives or the command channel is closed.
    pub(crate) fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS_PER_TURN);
        loop {
            match self.poll.poll(&mut events, self.poll_timeout()) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) => return,
            }
            self.context.now_us = now_us();
            for event in &events {
                self.take_event(event);
            }
            for index in core::mem::take(&mut self.backlogged) {
                self.accept(index);
            }
            self.fire_timers();
            if !self.context.hits.is_empty() {
                self.log.append(&mut self.context.hits);
            }
            // Commands are executed last, so that a change applies to everything that arrives after
            // its confirmation.
            if !self.run_commands() {
                return;
            }
        }
    }

    /// Returns the timeout for the next poll, or `None` to wait indefinitely.
    fn poll_timeout(&self) -> Option<Duration> {
        if self.starved {
            return Some(STARVED_RETRY);
        }
        if !self.backlogged.is_empty() {
            return Some(Duration::ZERO);
        }
        let Reverse((due_us, _)) = self.timers.peek()?;
        // The poller rounds up to milliseconds, so it never wakes too early.
        Some(Duration::from_micros(due_us.saturating_sub(now_us())))
    }

    fn take_event(&mut self, event: &Event) {
        let Token(token) = event.token();
        if token < self.listeners.len() {
            self.accept(token);
        } else if event.token() != WAKE {
            self.advance(token - self.listeners.len());
        }
    }

    fn accept(&mut self, index: usize) {
        self.starved = false;
        for _ in 0..ACCEPTS_PER_TURN {
            let listener = &self.listeners[index];
            let Some(socket) = &listener.socket else {
                return;
            };
            let accepted = socket.accept().and_then(|(stream, _)| {
                let origin = match listener.origin {
                    Some(origin) => Some(origin),
                    None => self.origin_at(stream.local_addr()?.ip()),
                };
                Ok((stream, origin))
            });
            match accepted {
                Ok((stream, Some(origin))) => self.add_connection(stream, origin),
                // No origin has this destination address.
                Ok((_, None)) => self.context.counters.turned_away.add(1),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if gone_before_accept(&error) => {}
                Err(_) => {
                    self.context.counters.accept_errors.add(1);
                    self.starved = true;
                    break;
                }
            }
        }
        self.backlogged.push(index);
    }

    fn origin_at(&self, ip: core::net::IpAddr) -> Option<u32> {
        let core::net::IpAddr::V4(ip) = ip else {
            return None;
        };
        let origin = ip.to_bits().checked_sub(self.first.to_bits())?;
        (origin < self.count).then_some(origin)
    }

    fn add_connection(&mut self, stream: mio::net::TcpStream, origin: u32) {
        let Ok(stream) = Stream::new(stream, self.context.tls.as_ref()) else {
            self.context.counters.turned_away.add(1);
            return;
        };
        let Some(slot) = self.connections.vacant() else {
            self.context.counters.turned_away.add(1);
            return;
        };
        self.context.counters.connections.add(1);
        let token = Token(self.listeners.len() + slot);
        let connection = Connection::new(stream, token, origin, &self.context);
        let at_accept = match self.context.behaviours.fault(origin) {
            // The kernel accepted this connection just before the fault was set.
            Some(OriginFault::Refuse) => Some(AfterResponse::Reset),
            Some(OriginFault::Blackhole) => connection
                .set_deaf(true)
                .err()
                .map(|_| AfterResponse::Reset),
            Some(_) => self.context.behaviours.get(origin).at_accept,
            None => None,
        };
        if let Some(how) = at_accept {
            connection.end(how, &mut self.context);
            self.connections.free.push(slot);
            return;
        }
        self.connections.slots[slot] = Some(connection);
        self.advance(slot);
    }

    fn advance(&mut self, slot: usize) {
        // An earlier event in the same iteration may have emptied the slot.
        let Some(Some(connection)) = self.connections.slots.get_mut(slot) else {
            return;
        };
        let before = connection.due_us();
        match connection.advance(&mut self.context, &mut self.scratch) {
            ConnectionStatus::Closed => {
                self.connections.slots[slot] = None;
                self.connections.free.push(slot);
            }
            ConnectionStatus::Open => {
                if let Some(due_us) = connection.due_us()
                    && before != Some(due_us)
                {
                    self.set_timer(due_us, slot);
                }
            }
        }
    }

    fn set_timer(&mut self, due_us: u64, slot: usize) {
        if self.timers.len() >= TIMERS_MAX {
            let slots = &self.connections.slots;
            self.timers.retain(|Reverse((due_us, slot))| {
                slots[*slot]
                    .as_ref()
                    .is_some_and(|live| live.due_us() == Some(*due_us))
            });
        }
        self.timers.push(Reverse((due_us, slot)));
    }

    /// Advances each connection whose timer has expired. A timer of a closed connection is
    /// harmless, whether its slot is empty or has been reused.
    fn fire_timers(&mut self) {
        while let Some(&Reverse((due_us, slot))) = self.timers.peek() {
            if due_us > self.context.now_us {
                return;
            }
            self.timers.pop();
            self.advance(slot);
        }
    }

    /// Executes all pending commands from the farm. Returns `false` if the thread must exit.
    fn run_commands(&mut self) -> bool {
        loop {
            match self.commands.try_recv() {
                Ok(WorkerOrder::Behave(behaviours, done)) => {
                    let result = self.set_behaviours(behaviours);
                    // The farm may have stopped waiting for the result.
                    let _ = done.send(result);
                }
                Ok(WorkerOrder::Stop) | Err(TryRecvError::Disconnected) => return false,
                Err(TryRecvError::Empty) => return true,
            }
        }
    }

    fn set_behaviours(&mut self, behaviours: Arc<Behaviours>) -> io::Result<()> {
        let before = core::mem::replace(&mut self.context.behaviours, behaviours);
        let mut result = Ok(());
        for index in 0..self.listeners.len() {
            result = result.and(self.suit_listener(index));
        }
        for slot in 0..self.connections.slots.len() {
            result = result.and(self.suit_connection(slot, &before));
        }
        result
    }

    fn suit_listener(&mut self, index: usize) -> io::Result<()> {
        let listener = &mut self.listeners[index];
        match listener.origin {
            Some(origin) => {
                if listener.apply_fault(self.context.behaviours.fault(origin))? == Changed::Opened {
                    self.register(index)?;
                }
                Ok(())
            }
            None => {
                let dropped = self.context.behaviours.runs_of(OriginFault::Blackhole);
                let first = self.first.to_bits();
                let dropped: Vec<_> = dropped
                    .iter()
                    .map(|run| first + run.start..first + run.end)
                    .collect();
                listener.drop_ranges(&dropped)
            }
        }
    }

    /// Applies a change of its origin's fault to the open connection in `slot`. `before` holds the
    /// previous faults.
    fn suit_connection(&mut self, slot: usize, before: &Behaviours) -> io::Result<()> {
        let Some(connection) = &self.connections.slots[slot] else {
            return Ok(());
        };
        let was = before.fault(connection.origin());
        let is = self.context.behaviours.fault(connection.origin());
        if was == is {
            return Ok(());
        }
        if was == Some(OriginFault::Blackhole) {
            connection.set_deaf(false)?;
        }
        match is {
            Some(OriginFault::Blackhole) => connection.set_deaf(true)?,
            Some(OriginFault::Refuse) => {
                let gone = self.connections.slots[slot]
                    .take()
                    .expect("it was there just now");
                gone.end(AfterResponse::Reset, &mut self.context);
                self.connections.free.push(slot);
            }
            _ => {}
        }
        Ok(())
    }

    fn register(&mut self, index: usize) -> io::Result<()> {
        match &mut self.listeners[index].socket {
            Some(socket) => {
                self.context
                    .registry
                    .register(socket, Token(index), Interest::READABLE)
            }
            None => Ok(()),
        }
    }
}

impl Slab {
    fn vacant(&mut self) -> Option<usize> {
        self.free.pop().or_else(|| {
            (self.slots.len() < CONNECTIONS_MAX).then(|| {
                self.slots.push(None);
                self.slots.len() - 1
            })
        })
    }
}

/// The delay before `accept` is retried after it failed for lack of file descriptors or memory.
const STARVED_RETRY: Duration = Duration::from_millis(10);

/// Returns whether an `accept` error can be ignored, because the call was interrupted or the client
/// aborted the pending connection.
fn gone_before_accept(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionAborted
            | ErrorKind::ConnectionReset
            | ErrorKind::Interrupted
            | ErrorKind::NotConnected
    )
}
