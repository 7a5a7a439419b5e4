//! Limits the connections to an HTTP listener, in total and per address or user, and closes
//! connections that are idle or too slow.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use nix::sys::socket::{Shutdown, shutdown};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::limits::{METRICS_IDLE, METRICS_REQUEST};

/// The client of a connection: a TCP peer address, or the user ID of a Unix socket peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    Address(SocketAddr),
    User(u32),
}

impl Caller {
    /// Returns the caller without its port, to which the per-peer connection limit applies.
    fn limit_key(self) -> Self {
        match self {
            Self::Address(addr) => Self::Address(SocketAddr::new(addr.ip().to_canonical(), 0)),
            Self::User(_) => self,
        }
    }

    /// Returns the name that identifies this caller in logs and overrides: its IP address, its user
    /// name, or its user ID if the user has no name.
    pub(crate) fn display_name(self) -> String {
        match self {
            Self::Address(addr) => addr.ip().to_canonical().to_string(),
            Self::User(uid) => {
                let user = nix::unistd::User::from_uid(uid.into());
                let name = user.ok().flatten().map(|user| user.name);
                name.unwrap_or_else(|| uid.to_string())
            }
        }
    }
}

/// A TCP or Unix socket listener that identifies the client of each accepted connection.
pub(crate) trait Acceptor: Send + 'static {
    type Stream: AsyncRead + AsyncWrite + AsRawFd + Unpin + Send + 'static;

    /// Accepts the next connection, and returns its stream and the client's identity.
    fn accept_with_caller(
        &mut self,
    ) -> impl Future<Output = io::Result<(Self::Stream, Caller)>> + Send;
}

impl Acceptor for TcpListener {
    type Stream = TcpStream;

    async fn accept_with_caller(&mut self) -> io::Result<(TcpStream, Caller)> {
        let (stream, peer) = self.accept().await?;
        Ok((stream, Caller::Address(peer)))
    }
}

impl Acceptor for UnixListener {
    type Stream = UnixStream;

    async fn accept_with_caller(&mut self) -> io::Result<(UnixStream, Caller)> {
        let (stream, _) = self.accept().await?;
        let uid = stream.peer_cred()?.uid();
        Ok((stream, Caller::User(uid)))
    }
}

/// The open connections of one listener, oldest first.
type SlotTable = Arc<Mutex<VecDeque<Arc<OpenConnection>>>>;

/// An HTTP listener that limits the number of connections and applies timeouts to them.
///
/// At a limit, a new connection evicts the oldest one of a browser, or else the oldest one that has never received a
/// response. Neither viewers nor incomplete requests can therefore lock out a command.
pub(crate) struct LimitedListener<D> {
    listener: D,
    slots: SlotTable,
    /// The maximum number of connections in total, and per IP address or user.
    limits: (usize, usize),
    timeouts: Timeouts,
}

/// The timeouts after which a connection is closed.
#[derive(Clone, Copy, Debug)]
struct Timeouts {
    /// The maximum time from the first byte of a request to the start of its response.
    request: Duration,
    /// The maximum time without any read or write.
    idle: Duration,
}

impl<D> LimitedListener<D> {
    /// Wraps `listener`. `limits` is the maximum number of connections in total, and per IP address
    /// or user.
    pub(crate) fn new(listener: D, limits: (usize, usize)) -> Self {
        Self {
            listener,
            slots: SlotTable::default(),
            limits,
            timeouts: Timeouts {
                request: METRICS_REQUEST,
                idle: METRICS_IDLE,
            },
        }
    }
}

impl<D: Acceptor> axum::serve::Listener for LimitedListener<D> {
    type Io = TimedStream<D::Stream>;
    type Addr = Caller;

    async fn accept(&mut self) -> (TimedStream<D::Stream>, Caller) {
        loop {
            let Ok((stream, peer)) = self.listener.accept_with_caller().await else {
                // The likely cause is a lack of file descriptors, so wait for some to be closed.
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let socket = stream.as_raw_fd();
            if let Some(slot) =
                SlotGuard::try_acquire(&self.slots, self.limits, peer.limit_key(), socket)
            {
                return (TimedStream::new(stream, slot, self.timeouts), peer);
            }
        }
    }

    fn local_addr(&self) -> io::Result<Caller> {
        // The server never needs the local address.
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// The caller of a request, and its connection.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) caller: Caller,
    connection: Arc<OpenConnection>,
}

impl Client {
    /// Makes the connection the first to be closed at a limit.
    pub(crate) fn mark_as_browser(&self) {
        self.connection.is_browser.store(true, Ordering::Relaxed);
    }
}

impl<D: Acceptor> Connected<IncomingStream<'_, LimitedListener<D>>> for Client {
    fn connect_info(stream: IncomingStream<'_, LimitedListener<D>>) -> Self {
        Self {
            caller: *stream.remote_addr(),
            connection: Arc::clone(&stream.io().slot.connection),
        }
    }
}

/// An accepted connection that counts towards the connection limits.
struct OpenConnection {
    peer: Caller,
    /// The connection's file descriptor, which stays open while this entry is in the [`SlotTable`].
    socket: RawFd,
    answered: AtomicBool,
    is_browser: AtomicBool,
}

/// Holds a connection's slot in the [`SlotTable`], and releases the slot when dropped.
struct SlotGuard {
    slots: SlotTable,
    connection: Arc<OpenConnection>,
}

impl SlotGuard {
    /// Reserves a slot for a connection from `peer`. If a limit is reached, evicts another
    /// connection, or returns `None` if none can be evicted.
    fn try_acquire(
        slots: &SlotTable,
        (max_total, max_per_peer): (usize, usize),
        peer: Caller,
        socket: RawFd,
    ) -> Option<Self> {
        let mut held = slots.lock().unwrap_or_else(PoisonError::into_inner);
        let of_peer = held.iter().filter(|it| it.peer == peer).count();
        let is_peer_full = of_peer >= max_per_peer;
        if is_peer_full || held.len() >= max_total {
            let find_oldest = |is_evictable: fn(&OpenConnection) -> bool| {
                (held.iter()).position(|it| (it.peer == peer || !is_peer_full) && is_evictable(it))
            };
            let oldest = find_oldest(|it| it.is_browser.load(Ordering::Relaxed))
                .or_else(|| find_oldest(|it| !it.answered.load(Ordering::Relaxed)))?;
            let evicted = held.remove(oldest)?;
            // The task that serves the evicted connection reads end-of-file and closes the socket.
            let _ = shutdown(evicted.socket, Shutdown::Both);
        }
        let connection = Arc::new(OpenConnection {
            peer,
            socket,
            answered: AtomicBool::new(false),
            is_browser: AtomicBool::new(false),
        });
        held.push_back(Arc::clone(&connection));
        Some(Self {
            slots: Arc::clone(slots),
            connection,
        })
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        let mut held = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        held.retain(|it| !Arc::ptr_eq(it, &self.connection));
    }
}

/// A stream that fails with `TimedOut` if it is idle for too long or a request takes too long.
pub(crate) struct TimedStream<S> {
    // This field must be dropped before `stream`. Otherwise an eviction could shut down a file
    // descriptor that has been closed and reused.
    slot: SlotGuard,
    stream: S,
    timeouts: Timeouts,
    /// The time at which the current request started, or `None` if no request awaits a response.
    request_started: Option<Instant>,
    last_activity: Instant,
    timer: Pin<Box<Sleep>>,
}

impl<S> TimedStream<S> {
    fn new(stream: S, slot: SlotGuard, timeouts: Timeouts) -> Self {
        let now = Instant::now();
        Self {
            slot,
            stream,
            timeouts,
            // The timeout of the first request starts when the connection is accepted.
            request_started: Some(now),
            last_activity: now,
            timer: Box::pin(sleep_until(now + timeouts.request)),
        }
    }

    /// Returns a `TimedOut` error if the idle or request timeout has expired, and `Poll::Pending`
    /// otherwise. Called when the inner stream is not ready.
    fn poll_timeout<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        let idle = self.last_activity + self.timeouts.idle;
        let deadline = self.request_started.map_or(idle, |request_started| {
            idle.min(request_started + self.timeouts.request)
        });
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        ready!(self.timer.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TimedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_read(cx, buf) {
            Poll::Pending => self.poll_timeout(cx),
            ready => {
                let now = Instant::now();
                self.last_activity = now;
                self.request_started.get_or_insert(now);
                ready
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TimedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.stream).poll_write(cx, bytes) {
            Poll::Pending => self.poll_timeout(cx),
            ready => {
                self.last_activity = Instant::now();
                self.request_started = None;
                self.slot.connection.answered.store(true, Ordering::Relaxed);
                ready
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::limits::{METRICS_CONNECTIONS, METRICS_PER_ADDRESS};

    const LIMITS: (usize, usize) = (METRICS_CONNECTIONS, METRICS_PER_ADDRESS);

    fn test_peer(n: u8) -> Caller {
        Caller::Address(([192, 0, 2, n], 0).into())
    }

    #[test]
    fn slots_are_limited_per_address_and_in_total_and_released_on_drop() {
        let slots = SlotTable::default();
        let take = |n| {
            // The descriptor -1 is invalid, so the test cannot shut down a real socket.
            let slot = SlotGuard::try_acquire(&slots, LIMITS, test_peer(n), -1)?;
            slot.connection.answered.store(true, Ordering::Relaxed);
            Some(slot)
        };
        let one: Vec<_> = std::iter::repeat_with(|| take(1))
            .take(METRICS_PER_ADDRESS)
            .collect();
        assert!(one.iter().all(Option::is_some) && take(1).is_none());
        let others: Vec<_> = (2..255).filter_map(take).collect();
        assert_eq!(one.len() + others.len(), METRICS_CONNECTIONS);
        drop((one, others));
        assert!(take(1).is_some());
    }

    #[tokio::test]
    async fn incomplete_requests_do_not_lock_out_other_clients() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        let page = axum::routing::get(|| async { "all is well" });
        let app = axum::Router::new().route("/", page);
        tokio::spawn(async move { axum::serve(LimitedListener::new(listener, LIMITS), app).await });
        let mut halves = Vec::new();
        for n in 0..2 * METRICS_CONNECTIONS {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            let from = format!("127.0.9.{}:0", 1 + n % 8).parse().unwrap();
            socket.bind(from).unwrap();
            let mut half = socket.connect(to).await.unwrap();
            half.write_all(b"GET / HT").await.unwrap();
            halves.push(half);
        }
        let mut whole = TcpStream::connect(to).await.unwrap();
        let request = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
        whole.write_all(request).await.unwrap();
        let mut answer = Vec::new();
        let _ = whole.read_to_end(&mut answer).await;
        assert!(answer.ends_with(b"all is well"), "no response was received");
    }

    #[tokio::test]
    async fn incomplete_requests_and_idle_connections_time_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        let page = axum::routing::get(|| async { "all is well" });
        let app = axum::Router::new().route("/", page);
        let limited = LimitedListener {
            timeouts: Timeouts {
                request: Duration::from_millis(200),
                idle: Duration::from_millis(400),
            },
            ..LimitedListener::new(listener, LIMITS)
        };
        tokio::spawn(async move { axum::serve(limited, app).await });
        let mut half = TcpStream::connect(to).await.unwrap();
        half.write_all(b"GET / HT").await.unwrap();
        let mut answer = Vec::new();
        let _ = half.read_to_end(&mut answer).await;
        assert!(!answer.starts_with(b"HTTP/1.1 200"));
        let mut whole = TcpStream::connect(to).await.unwrap();
        whole
            .write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            .await
            .unwrap();
        let began = Instant::now();
        let _ = whole.read_to_end(&mut answer).await;
        assert!(answer.ends_with(b"all is well"), "no response was received");
        // The idle timeout closed the connection after the response.
        assert!(began.elapsed() < Duration::from_secs(10));
    }
}
