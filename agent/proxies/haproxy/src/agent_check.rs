//! The listener for HAProxy's agent checks. It receives an origin's name and replies with `up`,
//! `down` or a weight from the table.

mod protocol;

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use watchfire_table::{Reader, monotonic_ns};

pub use self::protocol::SentStates;
use self::protocol::{INVALID_REQUEST_REPLY, LINE_BYTES, Request, parse_request};
use crate::limits::{AGENT_CHECK_CONNECTIONS, AGENT_CHECK_PER_ADDRESS, AGENT_CHECK_TIMEOUT};
use crate::sessions::ConnectionLimiter;

/// Persistent storage for the server states that agent-check replies have sent to HAProxy. HAProxy
/// keeps those states when the agent restarts, so the new process must know them.
pub trait SentStore: Send + 'static {
    /// Returns the states that an earlier agent instance sent.
    fn load(&mut self) -> SentStates;

    /// Persists `sent`. Since the previous call, no origin other than `name` can have been added to
    /// it. The agent-check listener calls this before every reply.
    fn store(&mut self, sent: &SentStates, name: &[u8]);
}

/// Spawns a task on the current tokio runtime that answers agent checks from `reader`.
///
/// # Errors
///
/// Fails if `listener` cannot be registered with the runtime.
pub fn serve(
    listener: std::net::TcpListener,
    reader: Reader,
    mut store: impl SentStore,
) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let responder = Responder {
        sent: store.load(),
        store: Box::new(store),
    };
    tokio::spawn(accept(listener, Arc::new(reader), responder));
    Ok(())
}

struct Responder {
    sent: SentStates,
    store: Box<dyn SentStore>,
}

async fn accept(listener: TcpListener, reader: Arc<Reader>, responder: Responder) {
    let mut connections = ConnectionLimiter::new(AGENT_CHECK_CONNECTIONS, AGENT_CHECK_PER_ADDRESS);
    let responder = Arc::new(Mutex::new(responder));
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            // The process has probably run out of file descriptors, so the retry waits for
            // connections to close.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let (reader, responder) = (reader.clone(), responder.clone());
        let task = tokio::spawn(async move {
            // After a timeout or a disconnect, HAProxy keeps the server's current state.
            let _ = tokio::time::timeout(
                AGENT_CHECK_TIMEOUT,
                serve_connection(stream, &reader, &responder),
            )
            .await;
        });
        connections.add(peer.ip().to_canonical(), task.abort_handle());
    }
}

async fn serve_connection(
    mut stream: TcpStream,
    reader: &Reader,
    responder: &Mutex<Responder>,
) -> std::io::Result<()> {
    let mut received = [0; LINE_BYTES];
    let mut length = 0;
    let reply = loop {
        match parse_request(&received[..length]) {
            Request::Name(name) => {
                let found = reader.get(name, monotonic_ns());
                let mut responder = responder.lock().unwrap_or_else(PoisonError::into_inner);
                let Responder { sent, store } = &mut *responder;
                let reply = sent.build_reply(name, &found);
                store.store(sent, name);
                break reply;
            }
            Request::Invalid => break INVALID_REQUEST_REPLY.to_owned(),
            Request::Incomplete => {}
        }
        let count = stream.read(&mut received[length..]).await?;
        if count == 0 {
            return Ok(());
        }
        length += count;
    };
    stream.write_all(reply.as_bytes()).await?;
    stream.shutdown().await
}
