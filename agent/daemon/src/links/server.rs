//! The thread that serves the links. It may block while it looks up a user or reads a file.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind::InvalidData};
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use socket2::{Socket, Type};
use watchfire_config::AgentConfig;
use watchfire_config::followed::Proxy;
use watchfire_table::limits::LINK_MESSAGE_BYTES;
use watchfire_table::link::{Channel, Message, append_record, parse_records, pools, socket_path};
use xxhash_rust::xxh3::xxh3_64;

use super::peer::{self, Kind, Peer};
use super::users::TrustedUsers;
use super::{Links, ProxyKind};
use crate::declarations::Rights;
use crate::limits::{DECLARER_LINKS, LINKS, STATE_FLUSH_TIMEOUT};
use crate::state::background;
use crate::threads::join_within;
use crate::unix_socket::{SocketFile, SocketSpec};

/// The maximum size of a message from an untrusted user, which suffices for `hello`.
const HELLO_BYTES: usize = 8 << 10;

/// The time after which an untrusted link is closed, so that its user is looked up again.
const UNTRUSTED_LIFETIME: Duration = Duration::from_secs(60);

/// The pause after each round, which bounds the CPU time that a flood can take.
const ROUND_PAUSE: Duration = Duration::from_millis(2);

const IDLE_TIMEOUT_MS: u16 = 2_000;

/// The running thread. Dropping it closes all links and removes the socket.
pub(crate) struct LinkServer {
    links: Links,
    thread: Option<JoinHandle<()>>,
}

impl LinkServer {
    /// Listens beside the table, for every user that can read it.
    pub(crate) fn start(agent: &AgentConfig, links: &Links) -> io::Result<Self> {
        let path = socket_path(&agent.table.path);
        let spec = SocketSpec::for_readers("link socket", path, Type::STREAM, &agent.table);
        let (listener, file) = listen(spec)?;
        let flags = EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC;
        let waker = Arc::new(EventFd::from_flags(flags)?);
        links.configure(agent);
        links.lock().waker = Some(Arc::clone(&waker));
        let context = Context {
            links: links.clone(),
            users: TrustedUsers::new(agent),
            state_dir: agent.state_dir.clone(),
            node: agent.name.clone(),
        };
        if let Ok(json) = std::fs::read(context.trials_file()) {
            match serde_json::from_slice(&json) {
                Ok(trials) => links.lock().trials = trials,
                Err(error) => tracing::warn!(
                    "the trial starts again, because {} is invalid: {error}",
                    context.trials_file().display()
                ),
            }
        }
        let run = move || serve(listener, file, &waker, context);
        let thread = std::thread::Builder::new()
            .name("links".into())
            .spawn(run)?;
        Ok(Self {
            links: links.clone(),
            thread: Some(thread),
        })
    }
}

impl Drop for LinkServer {
    fn drop(&mut self) {
        let mut state = self.links.lock();
        state.wake_server();
        state.waker = None;
        drop(state);
        if let Some(thread) = self.thread.take() {
            join_within(thread, STATE_FLUSH_TIMEOUT);
        }
    }
}

fn listen(spec: SocketSpec) -> io::Result<(Socket, SocketFile)> {
    let (listener, file) = spec
        .bind()
        .map_err(|error| io::Error::other(error.to_string()))?;
    listener.listen(DECLARER_LINKS as i32)?;
    Ok((listener, file))
}

struct Context {
    links: Links,
    users: TrustedUsers,
    state_dir: PathBuf,
    node: String,
}

impl Context {
    fn trials_file(&self) -> PathBuf {
        self.state_dir.join(format!("{}.trials.json", self.node))
    }
}

fn serve(mut listener: Socket, mut file: SocketFile, waker: &EventFd, mut context: Context) {
    let mut connections: Vec<Connection> = Vec::new();
    for id in 0.. {
        let _ = waker.read();
        let state = context.links.lock();
        if state.waker.is_none() {
            return;
        }
        let users = state.users.clone();
        drop(state);
        if std::mem::replace(&mut context.users, users) != context.users {
            connections.clear();
            context.links.declarations.close_links();
        }
        if let Some(recreated) = file.recreate_if_deleted(listen) {
            (listener, file) = recreated;
        }
        if let Ok((socket, _)) = listener.accept() {
            connections.push(Connection::new(id, socket, &context.links));
        }
        let mut has_received = false;
        connections.retain_mut(|connection| {
            let result = connection.exchange(&context);
            if matches!(&result, Err(error) if error.kind() == InvalidData) {
                context.links.count_rejection();
            }
            has_received |= matches!(result, Ok(true));
            result.is_ok()
                && (connection.is_trusted || connection.since.elapsed() < UNTRUSTED_LIFETIME)
        });
        let declarations = &context.links.declarations;
        for connection in connections.extract_if(.., |connection| connection.rights.is_some()) {
            if let Some(rights) = connection.rights {
                declarations.accept(connection.channel, rights);
            }
        }
        close_excess(&mut connections, &context.links);
        std::thread::sleep(ROUND_PAUSE);
        let own = [listener.as_fd(), waker.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        let mut fds = Vec::from_iter(connections.iter().map(Connection::poll_fd).chain(own));
        // A channel can hold further messages, which `poll` does not report.
        let _ = poll(&mut fds, if has_received { 0 } else { IDLE_TIMEOUT_MS });
    }
}

/// Closes one link of each class that exceeds [`LINKS`]: untrusted, starting and established links.
///
/// An integration reconnects, so the choice among the established links must not depend on the age of
/// the connection. Otherwise, they would displace each other in turn.
fn close_excess(connections: &mut Vec<Connection>, links: &Links) {
    let mut classes = [Vec::new(), Vec::new(), Vec::new()];
    let state = links.lock();
    for connection in &*connections {
        let peer = state.peers.get(&connection.peer.id);
        let importance = peer.and_then(Peer::importance);
        let class = match importance {
            _ if !connection.is_trusted => 0,
            None => 1,
            Some(_) => 2,
        };
        classes[class].push((importance, connection.peer.id));
    }
    drop(state);
    for class in classes.iter().filter(|class| class.len() > LINKS) {
        let least = class.iter().min().map(|(_, id)| *id);
        connections.retain(|connection| Some(connection.peer.id) != least);
    }
}

struct Connection {
    peer: PeerHandle,
    channel: Channel,
    since: Instant,
    /// The proxy, once the integration has sent `hello`.
    proxy: Option<ProxyKind>,
    /// The sender's rights, if its `hello` has shown that the link declares pools. Another thread serves those.
    rights: Option<Rights>,
    /// Whether a trusted user wrote the last message.
    is_trusted: bool,
    /// Whether a trusted user has opened the connection.
    is_opened_by_trusted: bool,
    /// The file that persists the instance's `memory` records.
    memory_file: PathBuf,
    /// The last queued versions of the two published messages.
    sent: [Option<Arc<str>>; 2],
}

/// Removes a connection's peer when it is dropped.
struct PeerHandle {
    id: u64,
    links: Links,
}

impl Drop for PeerHandle {
    fn drop(&mut self) {
        let mut state = self.links.lock();
        state.connection_tests.take_reply(self.id);
        if let Some(peer) = state.peers.remove(&self.id) {
            state.retain_announcements(&peer);
            self.links.address_events.notify_one();
        }
    }
}

impl Connection {
    fn new(id: u64, socket: Socket, links: &Links) -> Self {
        Self {
            peer: PeerHandle {
                id,
                links: links.clone(),
            },
            channel: Channel::new(socket.into()),
            since: Instant::now(),
            proxy: None,
            rights: None,
            is_trusted: false,
            is_opened_by_trusted: false,
            memory_file: PathBuf::new(),
            sent: [None, None],
        }
    }

    fn poll_fd(&self) -> PollFd<'_> {
        let mut flags = PollFlags::POLLIN;
        flags.set(PollFlags::POLLOUT, !self.channel.is_idle());
        PollFd::new(self.channel.as_fd(), flags)
    }

    /// Handles at most one message, and sends the pending ones. Returns `true` if one was received.
    fn exchange(&mut self, context: &Context) -> io::Result<bool> {
        let limit = if self.is_opened_by_trusted {
            LINK_MESSAGE_BYTES
        } else {
            HELLO_BYTES
        };
        let message = self.channel.receive(limit)?;
        let has_received = message.is_some();
        match (message, self.proxy) {
            (Some(message), None) => self.handle_hello(message, context)?,
            (Some(message), Some(proxy)) if context.users.include(proxy, message.sender) => {
                if self.apply(message, context).is_none() {
                    context.links.count_rejection();
                }
            }
            // The user may have lost its trust, or its lookup may have failed. Both need a new start.
            (Some(_), _) if self.is_trusted => return Err(InvalidData.into()),
            (Some(_), _) => context.links.count_rejection(),
            (None, _) => {}
        }
        self.channel.flush()?;
        // Only these proxies have checks of their own.
        let stock = self.proxy.and_then(ProxyKind::stock);
        if self.channel.is_idle() && matches!(stock, Some(Proxy::Haproxy | Proxy::Varnish)) {
            let mut state = context.links.lock();
            if let Some(reply) = state.connection_tests.take_reply(self.peer.id) {
                self.channel.queue(reply.into());
            }
            for (sent, latest) in self.sent.iter_mut().zip([&state.checks, &state.applied]) {
                let is_new =
                    |text: &&Arc<str>| sent.as_ref().is_none_or(|old| !Arc::ptr_eq(old, text));
                if let Some(text) = latest.as_ref().filter(is_new) {
                    *sent = Some(Arc::clone(text));
                    // The assumptions come last, and contain hashes of values that may be secret.
                    self.channel.queue(match text.find("\nvariable\t") {
                        Some(end) if !self.is_opened_by_trusted => text[..=end].into(),
                        _ => Arc::clone(text),
                    });
                }
            }
        }
        self.channel.flush().map(|()| has_received)
    }

    fn handle_hello(&mut self, message: Message, context: &Context) -> io::Result<()> {
        let sender = message.sender;
        let text = message.into_text(HELLO_BYTES)?;
        let Some(Some(["hello", key, value])) = parse_records(&text).next() else {
            return Err(InvalidData.into());
        };
        let (name, instance) = value.split_once('\t').ok_or(InvalidData)?;
        if key == pools::HELLO {
            self.rights = Some(context.users.find_rights(sender));
            return Ok(());
        }
        let proxy = ProxyKind::from_key(key);
        // The sender's own word must not become part of a file's name.
        let key = proxy.key();
        self.proxy = Some(proxy);
        self.is_trusted = context.users.include(proxy, sender);
        self.is_opened_by_trusted = self.is_trusted;
        let hash = xxh3_64(instance.as_bytes());
        self.memory_file = context
            .state_dir
            .join(format!("{}.link-{key}-{hash:016x}.json", context.node));
        let mut reply = String::new();
        append_record(&mut reply, "welcome", "", self.is_trusted);
        if self.is_trusted {
            for (key, value) in &self.read_memory() {
                append_record(&mut reply, "memory", key, value);
            }
        }
        self.channel.queue(reply.into());
        let peer = Peer::new(proxy, name, (!self.is_trusted).then_some(sender));
        context.links.lock().peers.insert(self.peer.id, peer);
        Ok(())
    }

    /// Returns the persisted records. Their loss only makes the integration repeat its comparisons.
    fn read_memory(&self) -> BTreeMap<String, String> {
        serde_json::from_slice(&background::read(&self.memory_file).unwrap_or_default())
            .unwrap_or_default()
    }

    /// Applies a trusted `message` completely. Returns `None` if it is invalid.
    fn apply(&mut self, message: Message, context: &Context) -> Option<()> {
        let text = message.into_text(LINK_MESSAGE_BYTES).ok()?;
        let mut records = peer::parse(&text)?;
        if self.proxy == Some(ProxyKind::Own) {
            records.retain(|record| record.0 == Kind::Addresses);
        }
        let mut state = context.links.lock();
        let peer = state.peers.get_mut(&self.peer.id)?;
        if !peer.apply(&records) {
            return None;
        }
        peer.untrusted_user = None;
        let of_kind = |kind| records.iter().filter(move |record| record.0 == kind);
        for (_, pool, _) in of_kind(Kind::Addresses) {
            state.announcements.record_change(self.proxy?, pool);
            context.links.address_events.notify_one();
        }
        for (_, origin, load) in of_kind(Kind::Connect).filter(|record| !record.2.is_empty()) {
            state.connection_tests.request(self.peer.id, origin, load);
            context.links.connection_events.notify_one();
        }
        let trials = state.update_trial(self.peer.id);
        drop(state);
        if let Some(json) = trials {
            background::write_or_warn(&context.trials_file(), json);
        }
        self.is_trusted = true;
        // The hosts of Envoy's clusters show which versions it runs.
        let shows_load = |&(kind, ..): &peer::Record<'_>| match kind {
            Kind::Load | Kind::Variable | Kind::Property => true,
            Kind::Addresses => self.proxy == Some(ProxyKind::Stock(Proxy::Envoy)),
            _ => false,
        };
        if records.iter().any(shows_load) {
            // If the queue is full, an event is already pending.
            let _ = context.links.load_sender.try_send(());
        }
        if of_kind(Kind::Memory).next().is_some() {
            let mut memory = self.read_memory();
            memory.extend(of_kind(Kind::Memory).map(|&(_, key, value)| (key.into(), value.into())));
            memory.retain(|_, value| !value.is_empty());
            let json = serde_json::to_vec(&memory).expect("all map keys are strings");
            background::write_or_warn(&self.memory_file, json);
        }
        Some(())
    }
}
