//! Accepts HTTP connections, and enforces their limits and timeouts.
//!
//! A proxy treats a failed health request as a failed origin, so no limit closes a connection that
//! is in regular use. A proxy with more servers than there are keep-alive slots receives
//! `Connection: close`, and a burst of connections waits in the listen backlog.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use http::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::limits::{
    SERVE_ACCEPT_RETRY, SERVE_BACKLOG, SERVE_DRAIN_TIMEOUT, SERVE_HEAD_BYTES, SERVE_IDLE_TIMEOUT,
    SERVE_KEEP_ALIVE_CONNECTIONS, SERVE_LAST_REQUEST_TIMEOUT, SERVE_NEW_CONNECTIONS,
    SERVE_OVERLOAD_TIMEOUT, SERVE_REQUEST_TIMEOUT, SERVE_RESERVED_FILES,
};
use crate::responder::Responder;
use crate::tls::{Acceptor, HANDSHAKE_RECORD};

/// Returns a listener on `address`.
///
/// # Errors
///
/// Fails if the address cannot be bound.
pub fn listen(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let bind = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        socket.listen(SERVE_BACKLOG.cast_signed())?;
        io::Result::Ok(socket.into())
    };
    bind().map_err(|error| {
        let message = format!(
            "failed to listen on {address}: {error}\n  \
             help: set --listen to an address of this host and a port that is not in use"
        );
        io::Error::new(error.kind(), message)
    })
}

/// Raises the limit on open files, and returns how many connections may wait for their first
/// response at once.
///
/// The number must be large, because a proxy may open one health check connection per server before
/// it sends any request.
fn raise_file_limit_and_count_slots() -> usize {
    let files = getrlimit(Resource::RLIMIT_NOFILE)
        .map(|(soft, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard));
    let files = files.ok().and_then(|it| usize::try_from(it).ok());
    let free =
        files.map(|it| it.saturating_sub(SERVE_KEEP_ALIVE_CONNECTIONS + SERVE_RESERVED_FILES));
    free.unwrap_or(usize::MAX).clamp(1, SERVE_NEW_CONNECTIONS)
}

/// The limits that all connections share.
pub(crate) struct Slots {
    new: Arc<Semaphore>,
    new_count: usize,
    keep_alive: Arc<Semaphore>,
    is_draining: Cell<bool>,
}

impl Slots {
    pub(crate) fn new() -> Rc<Self> {
        let new_count = raise_file_limit_and_count_slots();
        Rc::new(Self {
            new: Arc::new(Semaphore::new(new_count)),
            new_count,
            keep_alive: Arc::new(Semaphore::new(SERVE_KEEP_ALIVE_CONNECTIONS)),
            is_draining: Cell::new(false),
        })
    }

    /// Closes each keep-alive connection with its next response, because closing an idle one could
    /// fail a request that is in transit. `accepting` continues until they have all ended.
    pub(crate) async fn drain(&self, accepting: impl Future<Output = ()>) {
        let all = |count| u32::try_from(count).unwrap_or(u32::MAX);
        self.is_draining.set(true);
        let closed = self
            .keep_alive
            .acquire_many(all(SERVE_KEEP_ALIVE_CONNECTIONS));
        tokio::select! {
            () = accepting => {}
            _ = timeout(SERVE_DRAIN_TIMEOUT, closed) => {}
        }
        let answered = self.new.acquire_many(all(self.new_count));
        let _ = timeout(SERVE_LAST_REQUEST_TIMEOUT, answered).await;
    }
}

/// Accepts connections on `listener` forever, and serves each in a task on the current thread.
pub(crate) async fn accept(
    listener: TcpListener,
    tls: &Acceptor,
    responder: &Rc<RefCell<Responder>>,
    slots: &Rc<Slots>,
) {
    let overloaded = watch::Sender::new(false);
    let mut is_failing = false;
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(
                        %error,
                        "failed to accept a connection; retrying; check that the limit on open \
                         files is at least 1024"
                    );
                }
                sleep(SERVE_ACCEPT_RETRY).await;
                continue;
            }
        };
        is_failing = false;
        if slots.new.available_permits() == 0 {
            overloaded.send_replace(true);
        }
        let slot = Arc::clone(&slots.new).acquire_owned().await;
        overloaded.send_if_modified(std::mem::take);
        let connection = Connection {
            responder: Rc::clone(responder),
            slots: Rc::clone(slots),
            slot: RefCell::new(slot.expect("the semaphore is never closed")),
            last_request: Cell::new(None),
        };
        tokio::task::spawn_local(connection.serve(stream, tls.clone(), overloaded.subscribe()));
    }
}

struct Connection {
    responder: Rc<RefCell<Responder>>,
    slots: Rc<Slots>,
    /// The permit that counts this connection against a limit: first the limit on new connections,
    /// and later the limit on keep-alive connections.
    slot: RefCell<OwnedSemaphorePermit>,
    /// The time of the last request, or `None` until the connection is admitted for keep-alive.
    last_request: Cell<Option<Instant>>,
}

impl Connection {
    async fn serve(self, stream: TcpStream, tls: Acceptor, overloaded: watch::Receiver<bool>) {
        // The error is ignored, because responses are only slower without `TCP_NODELAY`.
        let _ = stream.set_nodelay(true);
        let connection = async {
            let mut first = [0];
            stream.peek(&mut first).await?;
            match first {
                [HANDSHAKE_RECORD] => self.answer_requests(tls.accept(stream).await?).await,
                _ => self.answer_requests(stream).await,
            }
            io::Result::Ok(())
        };
        tokio::select! {
            biased;
            _ = connection => {}
            () = self.wait_for_timeout(overloaded) => {}
        }
    }

    async fn answer_requests(&self, stream: impl AsyncRead + AsyncWrite + Unpin) {
        let service = service_fn(|request| {
            let (head, _body) = request.into_parts();
            let mut response = self.responder.borrow_mut().respond(&head);
            if !self.try_keep_alive() {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
            }
            ready(Ok::<_, Infallible>(response))
        });
        // hyper has already answered a malformed request with a 4xx status.
        let _ = http1::Builder::new()
            .half_close(true)
            .max_buf_size(SERVE_HEAD_BYTES)
            .serve_connection(TokioIo::new(stream), service)
            .await;
    }

    /// Records a request. Returns `true` if the connection may remain open afterwards.
    fn try_keep_alive(&self) -> bool {
        if self.slots.is_draining.get() {
            return false;
        }
        if self.last_request.get().is_none() {
            let Ok(slot) = Arc::clone(&self.slots.keep_alive).try_acquire_owned() else {
                return false;
            };
            *self.slot.borrow_mut() = slot;
        }
        self.last_request.set(Some(Instant::now()));
        true
    }

    /// Waits until the connection has timed out. The timeout also applies to a client that does not
    /// read its responses.
    async fn wait_for_timeout(&self, mut overloaded: watch::Receiver<bool>) {
        let overload = async {
            sleep(SERVE_OVERLOAD_TIMEOUT).await;
            let _ = overloaded.wait_for(|it| *it).await;
        };
        let _ = timeout(SERVE_REQUEST_TIMEOUT, overload).await;
        while let Some(last) = self.last_request.get()
            && last.elapsed() < SERVE_IDLE_TIMEOUT
        {
            sleep_until(last + SERVE_IDLE_TIMEOUT).await;
        }
    }
}
