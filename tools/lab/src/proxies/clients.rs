//! Client traffic: HEAD requests that arrive at random times, each at a random proxy and pool.
//!
//! The clients are open-loop, so a slow response does not delay the next request.

use std::collections::HashMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::{canary, net};

/// The clients' real-time priority, which keeps the request rate constant on a busy machine.
const PRIORITY: &str = "4";

/// The pause between two batches of requests.
const TICK: Duration = Duration::from_millis(1);

/// Maximum number of open connections. At the limit, a request counts as unsent.
const CONNECTIONS_MAX: usize = 16_000;

/// The rate of the extra requests that ask the origin in [`ClientState::provoked`] to respond with
/// 503, in requests per second for each proxy.
const PROVOCATIONS_PER_SECOND: f64 = 10.0;

/// The clients' traffic settings and their results so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientState {
    /// The total rate of normal client requests to all proxies, in requests per second.
    pub(crate) per_s: f64,
    /// The indices of an origin and of its upstream pool. If set, the clients send extra requests
    /// to that pool, which only that origin answers with 503.
    pub(crate) provoked: Option<(usize, usize)>,
    /// The number of requests that received the status 200.
    pub(crate) succeeded: u64,
    /// The number of requests that received a status other than 200, or no response.
    pub(crate) failed: u64,
    /// The number of requests that could not be sent.
    pub(crate) unsent: u64,
    stop: bool,
}

/// The thread that sends client requests to the proxies. It stops when this value is dropped.
pub(crate) struct Clients {
    state: Arc<Mutex<ClientState>>,
    thread: Option<JoinHandle<()>>,
}

impl Clients {
    /// Starts the client thread with a request rate of zero. The proxies listen on `sockets`, and
    /// each has `pools` upstream pools.
    pub(crate) fn start(sockets: Vec<PathBuf>, pools: usize, seed: u64) -> Result<Self> {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
        let state = Arc::new(Mutex::new(ClientState::default()));
        let connections = Connections {
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            idle: vec![Vec::new(); sockets.len()],
            sockets,
            open: HashMap::new(),
            next_id: 0,
        };
        let shared = state.clone();
        let thread = Some(thread::spawn(move || {
            generate_requests(connections, pools, seed, &shared);
        }));
        Ok(Self { state, thread })
    }

    pub(crate) fn lock_state(&self) -> MutexGuard<'_, ClientState> {
        self.state.lock().expect("mutex is not poisoned")
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.lock_state().stop = true;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has already been printed.
            let _ = thread.join();
        }
    }
}

/// Sends requests as a Poisson process until `state` has `stop` set.
fn generate_requests(
    mut connections: Connections,
    pools: usize,
    seed: u64,
    state: &Mutex<ClientState>,
) {
    canary::set_realtime_priority(PRIORITY);
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let proxies = connections.sockets.len();
    let mut due = Instant::now();
    loop {
        thread::sleep(TICK);
        let mut state = state.lock().expect("mutex is not poisoned");
        if state.stop {
            return;
        }
        connections.receive_responses(&mut state);
        let provocations = PROVOCATIONS_PER_SECOND * proxies as f64;
        let rate = state.per_s + state.provoked.map_or(0.0, |_| provocations);
        let now = Instant::now();
        if rate == 0.0 {
            due = now;
        }
        while due < now {
            due += Duration::from_secs_f64(-(1.0 - rng.random::<f64>()).ln() / rate);
            let target = match state.provoked {
                Some((origin, pool)) if rng.random::<f64>() * rate >= state.per_s => {
                    format!("/p{pool}?fail={}", net::origin_address(origin))
                }
                _ => format!("/p{}", rng.random_range(0..pools)),
            };
            let sent = connections.send_request(rng.random_range(0..proxies), &target);
            state.unsent += u64::from(sent.is_none());
        }
    }
}

/// Keep-alive connections to all proxies.
struct Connections {
    epoll: Epoll,
    sockets: Vec<PathBuf>,
    open: HashMap<u64, Connection>,
    /// The ids of each proxy's connections that have no pending request.
    idle: Vec<Vec<u64>>,
    next_id: u64,
}

struct Connection {
    stream: UnixStream,
    proxy: usize,
    /// The response bytes received so far, or `None` if the connection has no pending request.
    response: Option<Vec<u8>>,
}

impl Connections {
    /// Sends a request for `target` to `proxy`. Returns `None` on failure.
    fn send_request(&mut self, proxy: usize, target: &str) -> Option<()> {
        let id = self.idle[proxy].pop().or_else(|| self.connect(proxy))?;
        let connection = self.open.get_mut(&id)?;
        let request = format!("HEAD {target} HTTP/1.1\r\nHost: lab\r\n\r\n");
        connection.stream.write_all(request.as_bytes()).ok()?;
        connection.response = Some(Vec::new());
        Some(())
    }

    fn connect(&mut self, proxy: usize) -> Option<u64> {
        if self.open.len() >= CONNECTIONS_MAX {
            return None;
        }
        let stream = UnixStream::connect(&self.sockets[proxy]).ok()?;
        stream.set_nonblocking(true).ok()?;
        self.next_id += 1;
        let event = EpollEvent::new(EpollFlags::EPOLLIN, self.next_id);
        self.epoll.add(&stream, event).ok()?;
        let connection = Connection {
            stream,
            proxy,
            response: None,
        };
        self.open.insert(self.next_id, connection);
        Some(self.next_id)
    }

    /// Reads the available responses, and counts the complete ones in `state`.
    fn receive_responses(&mut self, state: &mut ClientState) {
        let mut events = [EpollEvent::empty(); 512];
        let ready = self.epoll.wait(&mut events, EpollTimeout::ZERO);
        let mut buffer = [0; 1_024];
        for id in events[..ready.unwrap_or(0)].iter().map(EpollEvent::data) {
            let Some(connection) = self.open.get_mut(&id) else {
                continue;
            };
            match (
                connection.stream.read(&mut buffer),
                &mut connection.response,
            ) {
                (Err(error), _) if error.kind() == ErrorKind::WouldBlock => {}
                (Ok(length @ 1..), Some(response)) => {
                    response.extend(&buffer[..length]);
                    if response.ends_with(b"\r\n\r\n") {
                        let is_ok = response.starts_with(b"HTTP/1.1 200");
                        state.succeeded += u64::from(is_ok);
                        state.failed += u64::from(!is_ok);
                        connection.response = None;
                        self.idle[connection.proxy].push(id);
                    }
                }
                (_, response) => {
                    state.failed += u64::from(response.is_some());
                    self.idle[connection.proxy].retain(|&it| it != id);
                    self.open.remove(&id);
                }
            }
        }
    }
}
