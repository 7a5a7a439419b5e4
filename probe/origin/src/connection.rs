//! Serves one connection to an origin: reads requests, responds according to the origin's
//! behaviour, and detects when the client closes. A socket is registered with the poller only after
//! an operation would block, so a short exchange costs only accept, read, write and close.

use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

use mio::{Interest, Registry, Token};
use socket2::SockRef;

use crate::behaviour::{AfterResponse, Behaviour, Behaviours};
use crate::counts::Counters;
use crate::hits::{AgentCache, Hit, NOBODY, UserAgents, now_us};
use crate::limits::REQUEST_BYTES_MAX;
use crate::listen::drop_packets;
use crate::options::OriginKind;
use crate::request::RequestHead;
use crate::stream::Stream;
use crate::tls::FarmTls;

/// The state that all connections of one worker thread share.
#[derive(Debug)]
pub(crate) struct WorkerContext {
    pub(crate) registry: Registry,
    pub(crate) behaviours: Arc<Behaviours>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) agents: Arc<UserAgents>,
    pub(crate) cache: AgentCache,
    /// The access log entries of the current event loop iteration, which are not yet in the shared
    /// log.
    pub(crate) hits: Vec<Hit>,
    pub(crate) record: bool,
    pub(crate) kind: OriginKind,
    pub(crate) tls: Option<FarmTls>,
    /// The start time of the current event loop iteration.
    pub(crate) now_us: u64,
}

/// Whether a connection remains open after `Connection::advance`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionStatus {
    Open,
    Closed,
}

/// One accepted connection.
#[derive(Debug)]
pub(crate) struct Connection {
    socket: Stream,
    token: Token,
    origin: u32,
    registered: bool,
    /// The number of responses sent on this connection.
    served: u32,
    /// The start time and user agent index of the access log entry that is in progress.
    hit: Option<(u64, u32)>,
    /// Received bytes that have not yet been parsed as a request.
    input: Vec<u8>,
    phase: ConnectionPhase,
}

#[derive(Debug)]
enum ConnectionPhase {
    Reading,
    Answering {
        behaviour: Arc<Behaviour>,
        /// The total number of response bytes to send.
        len: usize,
        sent: usize,
        /// Whether the client wants the connection closed after this response.
        last: bool,
        /// The earliest time at which the next byte may be sent, or zero if there is no delay.
        due_us: u64,
    },
    /// The connection discards its input until the client closes it.
    Parked,
}

/// The result of one I/O step on a connection.
enum Advance {
    /// The next step can run immediately.
    Again,
    /// The next step must wait for socket readiness or a timer.
    Blocked,
    /// The connection must be closed.
    Over,
}

impl Connection {
    /// Wraps a newly accepted socket. No I/O occurs before the first call of
    /// [`Connection::advance`].
    pub(crate) fn new(socket: Stream, token: Token, origin: u32, around: &WorkerContext) -> Self {
        let seen_us = if around.record { now_us() } else { 0 };
        Self {
            socket,
            token,
            origin,
            registered: false,
            served: 0,
            hit: Some((seen_us, NOBODY)),
            input: Vec::new(),
            phase: match around.kind {
                OriginKind::Http => ConnectionPhase::Reading,
                OriginKind::Tcp => ConnectionPhase::Parked,
            },
        }
    }

    /// Returns the index of the origin that accepted this connection.
    pub(crate) const fn origin(&self) -> u32 {
        self.origin
    }

    /// Returns the time at which a delayed response continues, or `None` if no delay is pending.
    pub(crate) const fn due_us(&self) -> Option<u64> {
        match self.phase {
            ConnectionPhase::Answering { due_us, .. } if due_us > 0 => Some(due_us),
            _ => None,
        }
    }

    /// Closes the connection immediately, with a TCP reset if `how` is `AfterResponse::Reset`.
    pub(crate) fn end(mut self, how: AfterResponse, around: &mut WorkerContext) {
        if how == AfterResponse::Reset {
            self.reset(around);
        }
        self.end_hit(around);
    }

    /// Starts dropping the connection's incoming packets if `deaf` is true, and stops dropping them
    /// otherwise.
    pub(crate) fn set_deaf(&self, deaf: bool) -> io::Result<()> {
        let socket = SockRef::from(&self.socket.tcp);
        if deaf {
            drop_packets(&socket)
        } else {
            socket.detach_filter()
        }
    }

    /// Reads requests and sends responses until the connection would block or must be closed.
    pub(crate) fn advance(
        &mut self,
        around: &mut WorkerContext,
        scratch: &mut [u8],
    ) -> ConnectionStatus {
        loop {
            let step = match &self.phase {
                ConnectionPhase::Reading => self.read_request(around, scratch),
                ConnectionPhase::Answering { due_us, .. } if *due_us > around.now_us => {
                    self.wait(scratch)
                }
                ConnectionPhase::Answering { .. } => self.answer(around),
                ConnectionPhase::Parked => self.wait(scratch),
            };
            match step {
                Advance::Again => {}
                Advance::Blocked if self.registered => return ConnectionStatus::Open,
                Advance::Blocked => {
                    // Registration reports any readiness that arose after the failed attempt, so
                    // edge triggering loses no event.
                    let interest = Interest::READABLE | Interest::WRITABLE;
                    if around
                        .registry
                        .register(&mut self.socket.tcp, self.token, interest)
                        .is_ok()
                    {
                        self.registered = true;
                        return ConnectionStatus::Open;
                    }
                    self.end_hit(around);
                    return ConnectionStatus::Closed;
                }
                Advance::Over => {
                    self.end_hit(around);
                    return ConnectionStatus::Closed;
                }
            }
        }
    }

    fn read_request(&mut self, around: &mut WorkerContext, scratch: &mut [u8]) -> Advance {
        if !self.input.is_empty() {
            let input = core::mem::take(&mut self.input);
            if self.take_request(&input, around) {
                return Advance::Again;
            }
            self.input = input;
        }
        let n = match self.socket.read(scratch) {
            Ok(0) => return Advance::Over,
            Ok(n) => n,
            Err(error) => return blocked_or_over(&error),
        };
        if self.input.is_empty() && self.take_request(&scratch[..n], around) {
            return Advance::Again;
        }
        self.input.extend_from_slice(&scratch[..n]);
        if self.input.len() > REQUEST_BYTES_MAX {
            Advance::Over
        } else {
            Advance::Again
        }
    }

    /// Starts the response to the request at the start of `bytes`, and buffers the bytes after that
    /// request. Returns `false` if the request is incomplete.
    fn take_request(&mut self, bytes: &[u8], around: &mut WorkerContext) -> bool {
        let Some(request) = RequestHead::parse(bytes) else {
            return false;
        };
        if around.record {
            let who = around.cache.index_of(&around.agents, request.agent);
            let seen_us = self.hit.map_or_else(now_us, |(seen_us, _)| seen_us);
            self.hit = Some((seen_us, who));
        } else {
            self.hit = Some((0, NOBODY));
        }
        self.input.extend_from_slice(&bytes[request.len..]);
        around.counters.requests.add(1);
        let behaviour = Arc::clone(around.behaviours.get(self.origin));
        self.phase = ConnectionPhase::Answering {
            len: if request.is_head {
                behaviour.head_len
            } else {
                behaviour.bytes.len()
            },
            sent: 0,
            last: request.last,
            due_us: in_ms(behaviour.delay_ms),
            behaviour,
        };
        true
    }

    /// Sends the response bytes that are due. After the last byte, applies the behaviour's final
    /// action.
    fn answer(&mut self, around: &mut WorkerContext) -> Advance {
        let ConnectionPhase::Answering {
            behaviour,
            len,
            sent,
            last,
            due_us,
        } = &mut self.phase
        else {
            return Advance::Again;
        };
        let until = if behaviour.every_ms > 0 {
            (*sent + 1).min(*len)
        } else {
            *len
        };
        *due_us = 0;
        if *sent < until {
            match self.socket.write(&behaviour.bytes[*sent..until]) {
                Ok(n) => *sent += n,
                Err(error) => return blocked_or_over(&error),
            }
            if *sent < *len {
                *due_us = in_ms(behaviour.every_ms);
                return Advance::Again;
            }
        }
        if let Err(error) = self.socket.flush() {
            return blocked_or_over(&error);
        }
        let then = match behaviour.after_response {
            AfterResponse::Keep if *last || self.served + 1 == behaviour.responses_max => {
                AfterResponse::Close
            }
            then => then,
        };
        self.served += 1;
        match then {
            AfterResponse::Keep => {
                self.end_hit(around);
                self.phase = ConnectionPhase::Reading;
                Advance::Again
            }
            AfterResponse::Close => Advance::Over,
            AfterResponse::Reset => {
                self.reset(around);
                Advance::Over
            }
            AfterResponse::HalfClose => {
                self.phase = ConnectionPhase::Parked;
                match self.socket.tcp.shutdown(Shutdown::Write) {
                    Ok(()) => Advance::Again,
                    Err(_) => Advance::Over,
                }
            }
            AfterResponse::Hang => {
                self.phase = ConnectionPhase::Parked;
                Advance::Again
            }
        }
    }

    /// Reads and discards input to detect that the client has closed the connection. A half-close
    /// by the client also counts as a close.
    fn wait(&mut self, scratch: &mut [u8]) -> Advance {
        match self.socket.read(scratch) {
            Ok(0) => Advance::Over,
            Ok(_) => Advance::Again,
            Err(error) => blocked_or_over(&error),
        }
    }

    /// Sets `SO_LINGER` to zero, so that closing the socket sends a TCP reset.
    fn reset(&mut self, around: &WorkerContext) {
        if SockRef::from(&self.socket.tcp)
            .set_linger(Some(Duration::ZERO))
            .is_ok()
        {
            around.counters.resets.add(1);
        }
    }

    fn end_hit(&mut self, around: &mut WorkerContext) {
        if let Some((at_us, user_agent)) = self.hit.take()
            && around.record
        {
            around.hits.push(Hit {
                origin: self.origin,
                at_us,
                ended_us: now_us(),
                user_agent,
            });
        }
    }
}

fn blocked_or_over(error: &io::Error) -> Advance {
    match error.kind() {
        ErrorKind::WouldBlock => Advance::Blocked,
        ErrorKind::Interrupted => Advance::Again,
        _ => Advance::Over,
    }
}

/// Returns the monotonic time in microseconds after `delay_ms` from now, or zero if `delay_ms` is
/// zero.
fn in_ms(delay_ms: u32) -> u64 {
    if delay_ms == 0 {
        0
    } else {
        now_us() + u64::from(delay_ms) * 1_000
    }
}
