//! Carries bulk transfers, which are replication responses too large for datagrams, over TCP.
//!
//! Each frame is preceded by its length (four bytes, little endian). A connection is accepted
//! before it can be authenticated, so its resources are limited. Streams are limited per address
//! and in total. A client may send only one frame, which must arrive within 250 ms, and the stream
//! is closed if the core does not answer it. Buffers grow with the bytes received, never with a
//! declared length. The core interprets the frames.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr};

use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token};
use watchfire_core::io::ConnId;
use watchfire_core::limits::BULK_RECONNECTS;
use watchfire_wire::Time;
use watchfire_wire::frame::OVERHEAD_BYTES;

use super::datagrams::canonical_addr;
use super::sockets;
use crate::gossip_source::SourceAddress;
use crate::limits::{
    BULK_ACCEPTED, BULK_ACCEPTS_PER_TURN, BULK_CONNECTED, BULK_FIRST_FRAME, BULK_FRAME_BYTES,
    BULK_IDLE_TIMEOUT, BULK_LIFETIME_MAX, BULK_NON_MEMBERS, BULK_OUTBOUND_BYTES,
    BULK_STREAMS_PER_ADDRESS,
};

/// The first mio token that is assigned to a stream. Lower tokens belong to the gossip loop.
const FIRST_TOKEN: usize = 1_000;

const INTEREST: Interest = Interest::READABLE.add(Interest::WRITABLE);

/// The size of the length prefix of a frame.
const LENGTH_BYTES: usize = 4;

/// The maximum number of reads from one stream in one loop iteration, so that a fast sender cannot
/// monopolize the gossip loop.
const READS_PER_TURN: usize = 64;
const READ_BYTES: usize = 16 << 10;

/// An event on a bulk stream that is passed to the core.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StreamEvent {
    /// A complete frame was received.
    Frame(ConnId, Vec<u8>),
    /// The stream was closed by the peer, by an error or by a timeout.
    Closed(ConnId),
}

/// The open TCP connections for bulk transfers, both accepted and outgoing.
pub(crate) struct BulkStreams {
    source: SourceAddress,
    by_token: BTreeMap<Token, Stream>,
    tokens: BTreeMap<u64, Token>,
    next_token: usize,
    next_accepted: u64,
    /// The streams that are ready for I/O, or that reached their read limit with data left.
    unread: BTreeSet<Token>,
    /// Whether the last call to `accept` stopped at its per-iteration limit, so that more
    /// connections may be pending.
    pub(crate) has_pending_accepts: bool,
    /// Whether `accept` failed, for example for lack of file descriptors. It must be retried,
    /// because the kernel sends no new readiness event for connections that are already pending.
    pub(crate) needs_accept_retry: bool,
    /// The number of streams that were refused because of a limit or an unanswered request.
    pub(crate) refused: u64,
}

struct Stream {
    conn: ConnId,
    socket: TcpStream,
    peer: IpAddr,
    inbound: Vec<u8>,
    outbound: Vec<u8>,
    sent: usize,
    closing: bool,
    /// Whether bytes were sent or received since `deadline` was last set.
    made_progress: bool,
    deadline: Time,
    hard_deadline: Time,
    /// The deadline for the first frame of an accepted stream, until that frame has arrived.
    first_frame_by: Option<Time>,
    /// The current connection attempt, if the stream is not connected and a retry is still allowed.
    handshake: Option<Handshake>,
}

/// A TCP connection attempt in progress. If it has not succeeded by `until`, it is retried,
/// following the schedule in [`BULK_RECONNECTS`].
#[derive(Clone, Copy)]
struct Handshake {
    from: Option<SocketAddr>,
    to: SocketAddr,
    attempt: usize,
    until: Time,
}

impl BulkStreams {
    pub(crate) fn new(source: SourceAddress) -> Self {
        Self {
            source,
            by_token: BTreeMap::new(),
            tokens: BTreeMap::new(),
            next_token: FIRST_TOKEN,
            next_accepted: ConnId::ACCEPTED,
            unread: BTreeSet::new(),
            has_pending_accepts: false,
            needs_accept_retry: false,
            refused: 0,
        }
    }

    /// Accepts a limited number of pending connections, and drops those that exceed a stream limit.
    ///
    /// `is_member` returns whether an IP address belongs to a known member.
    pub(crate) fn accept(
        &mut self,
        listener: &TcpListener,
        registry: &Registry,
        now: Time,
        is_member: &dyn Fn(IpAddr) -> bool,
    ) {
        self.has_pending_accepts = false;
        self.needs_accept_retry = false;
        for _ in 0..BULK_ACCEPTS_PER_TURN {
            let (socket, peer) = match listener.accept() {
                Ok(accepted) => accepted,
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                Err(e) => {
                    self.needs_accept_retry = e.kind() != ErrorKind::WouldBlock;
                    return;
                }
            };
            // An IPv4 peer counts as one address, even if it appears as IPv4-mapped IPv6.
            let peer = canonical_addr(peer).ip();
            if !self.has_room_for(peer, is_member) {
                self.refused += 1;
                continue;
            }
            let conn = ConnId(self.next_accepted);
            self.next_accepted += 1;
            let stream = Stream {
                first_frame_by: Some(now + BULK_FIRST_FRAME),
                ..Stream::new(conn, socket, peer, now)
            };
            if self.insert(stream, registry).is_err() {
                self.refused += 1;
            }
        }
        self.has_pending_accepts = true;
    }

    /// Closes the inbound stream `conn` if the protocol core queued no response to its first frame,
    /// which means that the frame was not a valid request.
    pub(crate) fn close_unanswered(&mut self, conn: ConnId, registry: &Registry) {
        if let Some((&token, stream)) = self.find_stream(conn)
            && stream.is_accepted()
            && stream.is_unanswered()
        {
            self.remove(token, registry);
            self.refused += 1;
        }
    }

    /// Removes the inbound stream `conn` without closing it, and returns its socket.
    pub(crate) fn detach(&mut self, conn: ConnId, registry: &Registry) -> Option<TcpStream> {
        let (&token, _) = self.find_stream(conn).filter(|it| it.1.is_accepted())?;
        self.take(token, registry)
    }

    /// Starts connecting to `to`, and queues the frame `hello` to be sent once connected.
    pub(crate) fn connect(
        &mut self,
        conn: ConnId,
        to: SocketAddr,
        hello: &[u8],
        registry: &Registry,
        now: Time,
    ) -> Result<(), io::Error> {
        let ours = |stream: &&Stream| !stream.is_accepted();
        if self.by_token.values().filter(ours).count() >= BULK_CONNECTED {
            self.refused += 1;
            return Err(io::Error::other(
                "too many TCP connections to other members are open",
            ));
        }
        let from = self.source.select(now, to);
        let mut stream = Stream::new(conn, sockets::connect(from, to)?, to.ip(), now);
        stream.time_attempt(from, to, 0, now);
        stream.queue_frame(hello);
        self.insert(stream, registry)
    }

    /// Queues `frame` on `conn` and writes as much as the socket accepts. Closes the stream if the
    /// frame exceeds a limit or the write fails.
    pub(crate) fn send(&mut self, conn: ConnId, frame: &[u8], registry: &Registry) {
        let Some((&token, stream)) = self.find_stream(conn) else {
            return;
        };
        if !stream.queue_frame(frame) || stream.flush_outbound().is_err() {
            return self.remove(token, registry);
        }
        stream.made_progress = true;
    }

    /// Closes the stream `conn` as soon as all queued data has been written.
    pub(crate) fn close(&mut self, conn: ConnId, registry: &Registry) {
        if let Some((&token, stream)) = self.find_stream(conn) {
            stream.closing = true;
            if stream.is_drained() {
                self.remove(token, registry);
            }
        }
    }

    /// Marks a stream as ready for [`service_ready_streams`](Self::service_ready_streams). An
    /// outgoing request is written immediately, because the peer only waits briefly for it.
    pub(crate) fn mark_ready(&mut self, token: Token) {
        let Some(stream) = self.by_token.get_mut(&token) else {
            return;
        };
        if !stream.is_accepted() {
            // An error can be ignored here, because it recurs when the stream is serviced.
            let _ = stream.flush_outbound();
        }
        self.unread.insert(token);
    }

    /// Writes to and reads from one stream, and appends the resulting events to `out`.
    fn service_stream(&mut self, token: Token, registry: &Registry, out: &mut Vec<StreamEvent>) {
        let Some(stream) = self.by_token.get_mut(&token) else {
            return;
        };
        let conn = stream.conn;
        let before = (stream.sent, stream.inbound.len(), out.len());
        let has_more = stream
            .flush_outbound()
            .and_then(|()| stream.read_frames(out));
        stream.made_progress |= before != (stream.sent, stream.inbound.len(), out.len());
        if matches!(has_more, Ok(true)) {
            self.unread.insert(token);
        }
        let done = stream.closing && stream.is_drained();
        if has_more.is_err() || done {
            self.remove(token, registry);
            out.push(StreamEvent::Closed(conn));
        }
    }

    /// Services all streams that are ready or have unread data, and appends their events to `out`.
    /// Readiness is edge-triggered, so the loop must not wait for another readiness event while
    /// [`has_unserviced_streams`](Self::has_unserviced_streams) returns `true`.
    pub(crate) fn service_ready_streams(
        &mut self,
        registry: &Registry,
        out: &mut Vec<StreamEvent>,
    ) {
        for token in std::mem::take(&mut self.unread) {
            self.service_stream(token, registry, out);
        }
    }

    /// Returns `true` if no stream is open.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_token.is_empty()
    }

    pub(crate) fn has_unserviced_streams(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Closes the streams that are idle or have exceeded their maximum lifetime, and retries the
    /// connection attempts that have timed out.
    pub(crate) fn handle_timeouts(
        &mut self,
        now: Time,
        registry: &Registry,
        out: &mut Vec<StreamEvent>,
    ) {
        for (&token, stream) in &mut self.by_token {
            if stream.reconnect_if_due(now, token, registry).is_err() {
                (stream.deadline, stream.made_progress) = (now, false);
            }
            if stream.first_frame_by.is_none() && stream.deadline <= now && stream.made_progress {
                stream.made_progress = false;
                stream.deadline = (now + BULK_IDLE_TIMEOUT).min(stream.hard_deadline);
            }
        }
        let late = self.by_token.iter().filter(|it| it.1.expires_at() <= now);
        let late = Vec::from_iter(late.map(|(&token, stream)| (token, stream.conn)));
        for (token, conn) in late {
            self.remove(token, registry);
            out.push(StreamEvent::Closed(conn));
        }
    }

    /// Returns the time at which [`handle_timeouts`](Self::handle_timeouts) must next be called.
    pub(crate) fn next_deadline(&self) -> Time {
        let deadlines = self.by_token.values().map(Stream::next_deadline);
        deadlines.min().unwrap_or(Time::NEVER)
    }

    /// Returns whether another stream from `peer` fits the limits. Some capacity is reserved for
    /// members, so that idle connections from non-members cannot block replication.
    fn has_room_for(&self, peer: IpAddr, is_member: &dyn Fn(IpAddr) -> bool) -> bool {
        let accepted = || self.by_token.values().filter(|stream| stream.is_accepted());
        let from_peer = accepted().filter(|stream| stream.peer == peer).count();
        let all = accepted().count();
        if all >= BULK_ACCEPTED || from_peer >= BULK_STREAMS_PER_ADDRESS {
            return false;
        }
        all < BULK_NON_MEMBERS
            || is_member(peer)
            || accepted().filter(|stream| !is_member(stream.peer)).count() < BULK_NON_MEMBERS
    }

    fn insert(&mut self, mut stream: Stream, registry: &Registry) -> Result<(), io::Error> {
        let token = Token(self.next_token);
        self.next_token += 1;
        registry.register(&mut stream.socket, token, INTEREST)?;
        self.tokens.insert(stream.conn.0, token);
        self.by_token.insert(token, stream);
        Ok(())
    }

    fn find_stream(&mut self, conn: ConnId) -> Option<(&Token, &mut Stream)> {
        let token = self.tokens.get(&conn.0)?;
        Some((token, self.by_token.get_mut(token)?))
    }

    fn remove(&mut self, token: Token, registry: &Registry) {
        drop(self.take(token, registry));
    }

    fn take(&mut self, token: Token, registry: &Registry) -> Option<TcpStream> {
        let mut stream = self.by_token.remove(&token)?;
        self.tokens.remove(&stream.conn.0);
        self.unread.remove(&token);
        // After an error, the socket is deregistered when it is closed.
        let _ = registry.deregister(&mut stream.socket);
        Some(stream.socket)
    }
}

impl Stream {
    fn new(conn: ConnId, socket: TcpStream, peer: IpAddr, now: Time) -> Self {
        Self {
            conn,
            socket,
            peer,
            inbound: Vec::new(),
            outbound: Vec::new(),
            sent: 0,
            closing: false,
            made_progress: false,
            deadline: now + BULK_IDLE_TIMEOUT,
            hard_deadline: now + BULK_LIFETIME_MAX,
            first_frame_by: None,
            handshake: None,
        }
    }

    /// Starts timing connection attempt number `attempt`, unless it is the last, which is not retried.
    fn time_attempt(
        &mut self,
        from: Option<SocketAddr>,
        to: SocketAddr,
        attempt: usize,
        now: Time,
    ) {
        self.handshake = BULK_RECONNECTS.get(attempt).map(|&timeout| Handshake {
            from,
            to,
            attempt,
            until: now + timeout,
        });
    }

    fn reconnect_if_due(&mut self, now: Time, token: Token, registry: &Registry) -> io::Result<()> {
        let Some(last) = self.handshake.take_if(|it| it.until <= now) else {
            return Ok(());
        };
        // The connection may be established although this thread has not seen the event yet.
        if self.socket.peer_addr().is_ok() {
            return Ok(());
        }
        self.socket = sockets::connect(last.from, last.to)?;
        self.time_attempt(last.from, last.to, last.attempt + 1, now);
        registry.register(&mut self.socket, token, INTEREST)
    }

    fn next_deadline(&self) -> Time {
        let reconnect_at = self.handshake.map_or(Time::NEVER, |it| it.until);
        self.expires_at().min(reconnect_at)
    }

    fn expires_at(&self) -> Time {
        self.first_frame_by
            .unwrap_or(self.deadline)
            .min(self.deadline)
    }

    fn is_accepted(&self) -> bool {
        self.conn.0 & ConnId::ACCEPTED != 0
    }

    /// Returns `true` if neither a frame nor a close has been queued on this stream.
    fn is_unanswered(&self) -> bool {
        self.outbound.is_empty() && !self.closing
    }

    /// Returns whether this is an inbound stream whose request has arrived. The request is the only
    /// frame that the peer may send.
    fn has_received_request(&self) -> bool {
        self.is_accepted() && self.first_frame_by.is_none()
    }

    fn is_drained(&self) -> bool {
        self.sent == self.outbound.len()
    }

    /// Appends `frame` to the send buffer. Returns `false` if the frame or the buffer is too large.
    fn queue_frame(&mut self, frame: &[u8]) -> bool {
        let waiting = self.outbound.len() - self.sent;
        if frame.len() > BULK_FRAME_BYTES || waiting + frame.len() > BULK_OUTBOUND_BYTES {
            return false;
        }
        if self.is_drained() {
            self.outbound.clear();
            self.sent = 0;
        }
        let length = u32::try_from(frame.len()).expect("below BULK_FRAME_BYTES");
        self.outbound.extend_from_slice(&length.to_le_bytes());
        self.outbound.extend_from_slice(frame);
        true
    }

    fn flush_outbound(&mut self) -> io::Result<()> {
        while !self.is_drained() {
            match self.socket.write(&self.outbound[self.sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.sent += count;
                    self.handshake = None;
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                // A socket that is still connecting returns WouldBlock or NotConnected.
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected) => {
                    return Ok(());
                }
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// Reads from the socket and appends all complete frames to `out`. The buffer grows with the
    /// bytes received, never with a declared length. Returns `true` if the read limit for this
    /// iteration was reached, so that more data may be available.
    fn read_frames(&mut self, out: &mut Vec<StreamEvent>) -> io::Result<bool> {
        let mut chunk = [0; READ_BYTES];
        for _ in 0..READS_PER_TURN {
            match self.socket.read(&mut chunk) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.inbound.extend_from_slice(&chunk[..count]);
                    self.take_frames(out)?;
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected) => {
                    return Ok(false);
                }
                Err(e) => return Err(e),
            }
        }
        Ok(true)
    }

    fn take_frames(&mut self, out: &mut Vec<StreamEvent>) -> io::Result<()> {
        let mut taken = 0;
        while let Some(head) = self.inbound.get(taken..taken + LENGTH_BYTES) {
            let length = u32::from_le_bytes(head.try_into().expect("four bytes")) as usize;
            if !(OVERHEAD_BYTES..=BULK_FRAME_BYTES).contains(&length) {
                return Err(io::Error::other("invalid frame length"));
            }
            if self.has_received_request() {
                return Err(io::Error::other(
                    "the member sent more than one request on a single TCP connection",
                ));
            }
            let start = taken + LENGTH_BYTES;
            let Some(frame) = self.inbound.get(start..start + length) else {
                break;
            };
            out.push(StreamEvent::Frame(self.conn, frame.to_vec()));
            self.first_frame_by = None;
            taken = start + length;
        }
        self.inbound.drain(..taken);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
