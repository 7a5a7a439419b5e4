//! The thread that serves the workers' links, and that sends the validated pools to the gossip thread.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, bounded};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use watchfire_config::AgentConfig;
use watchfire_table::limits::LINK_MESSAGE_BYTES;
use watchfire_table::link::{Channel, append_record};
use watchfire_wire::timing::TokenBucket;

use super::holdings::Holdings;
use super::pools::{Batch, Settings};
use super::record::Rights;
use super::{Declarations, last_valid};
use crate::limits::{
    DECLARATION_REVIEW_INTERVAL, DECLARER_LINKS, REFUSAL_LINES_PER_S, STATE_FLUSH_TIMEOUT,
};
use crate::state::background;
use crate::threads::join_within;

const WAKER: Token = Token(usize::MAX);

/// The pause after a round that has left no work. It lets one round handle the same change of many workers.
const ROUND_PAUSE: Duration = Duration::from_millis(50);

const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of pools after whose evaluation the freed memory is worth releasing.
const HEAP_TRIM_POOLS: usize = 10_000;

/// The time after which that is repeated, because the POP's verdicts on those pools have then arrived.
const HEAP_TRIM_DELAY: Duration = Duration::from_secs(60);

/// The other parts of the agent, which receive the results.
pub(crate) trait Recipient: Send {
    /// Makes the gossip thread apply `batch`, and then notify `applied`.
    fn apply(&self, batch: Batch, applied: Sender<()>);

    /// Replaces the announced `hosts` of `pool`. An announcement `is_lost` if its worker has disconnected.
    fn announce(&self, pool: &str, hosts: &str, is_lost: bool);

    /// Counts a malformed message, or a link beyond the limit.
    fn count_rejection(&self);
}

/// The running thread. Dropping it closes all links, and leaves the table as it is.
pub(crate) struct DeclarationServer {
    declarations: Declarations,
    thread: Option<JoinHandle<()>>,
}

impl DeclarationServer {
    pub(crate) fn start(
        agent: &AgentConfig,
        declarations: Declarations,
        recipient: impl Recipient + 'static,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        declarations.lock_inbox().waker = Some(Waker::new(poll.registry(), WAKER)?);
        let file = agent
            .state_dir
            .join(format!("{}.declared.json", agent.name));
        let saved = background::read(&file).unwrap_or_else(|_| b"[]".into());
        match last_valid::decode(&saved) {
            Ok(checks) => declarations.lock().import(checks, Instant::now()),
            Err(_) => tracing::warn!(
                "the refused pools lose their last valid checks, because {} is invalid",
                file.display()
            ),
        }
        let server = Server {
            settings: Settings::new(agent),
            agent: agent.clone(),
            recipient: Box::new(recipient),
            poll,
            connections: HashMap::new(),
            next_id: 0,
            holdings: Holdings::default(),
            applied: None,
            file,
            saved,
            log: TokenBucket::new(REFUSAL_LINES_PER_S, 10 * REFUSAL_LINES_PER_S),
        };
        let builder = std::thread::Builder::new().name("declarations".into());
        Ok(Self {
            declarations: declarations.clone(),
            thread: Some(builder.spawn(move || server.run(&declarations))?),
        })
    }
}

impl Drop for DeclarationServer {
    fn drop(&mut self) {
        let waker = self.declarations.lock_inbox().waker.take();
        let _ = waker.as_ref().map(Waker::wake);
        if let Some(thread) = self.thread.take() {
            join_within(thread, STATE_FLUSH_TIMEOUT);
        }
    }
}

struct Server {
    agent: AgentConfig,
    settings: Settings,
    recipient: Box<dyn Recipient>,
    poll: Poll,
    /// Each worker's channel and user, by the token of the channel.
    connections: HashMap<usize, (Channel, u32)>,
    next_id: usize,
    holdings: Holdings,
    /// Receives a message when the gossip thread has applied the last batch.
    applied: Option<Receiver<()>>,
    /// The file for the last valid checks, and its content.
    file: PathBuf,
    saved: Vec<u8>,
    log: TokenBucket,
}

impl Server {
    fn run(mut self, declarations: &Declarations) {
        let mut events = Events::with_capacity(DECLARER_LINKS);
        let (mut next_save, mut next_review) = (Instant::now(), Instant::now());
        let (mut evaluated, mut next_trim) = (0, None);
        while self.read_inbox(declarations) {
            for event in events.iter().filter(|event| event.token() != WAKER) {
                self.exchange(event.token().0, declarations);
            }
            let (now, mut pools) = (Instant::now(), declarations.lock());
            self.holdings.adopt_awaited(&mut pools, now);
            pools.advance(now);
            if now >= next_review {
                next_review = now + DECLARATION_REVIEW_INTERVAL;
                self.settings.parser.forget_unused();
                if pools.review() {
                    self.settings.parser.test_host_again(&self.agent);
                }
            }
            let batch = pools.evaluate_next(&mut self.settings, now);
            let is_idle = |id| self.connections.get(&id).is_some_and(|it| it.0.is_idle());
            let replies = self.holdings.take_replies(&mut pools, now, is_idle);
            let has_work = pools.has_work();
            drop(pools);
            for (id, reply) in replies {
                if let Some((channel, _)) = self.connections.get_mut(&id) {
                    channel.queue(reply.into());
                    // An ended connection causes an event.
                    let _ = channel.flush();
                }
            }
            evaluated += batch.pools.len();
            self.submit(batch);
            if now >= next_save {
                next_save = now + IDLE_TIMEOUT;
                self.save(declarations);
            }
            let mut timeout = Duration::ZERO;
            if !has_work {
                timeout = IDLE_TIMEOUT;
                std::thread::sleep(ROUND_PAUSE);
                let is_due = next_trim.take_if(|at| now >= *at).is_some();
                let is_large = std::mem::take(&mut evaluated) >= HEAP_TRIM_POOLS;
                if is_large {
                    next_trim = Some(now + HEAP_TRIM_DELAY);
                }
                if is_large || is_due {
                    watchfire_probe::heap::release_free_pages();
                }
            }
            // Only a signal can cause a failure.
            let _ = self.poll.poll(&mut events, Some(timeout));
        }
        self.save(declarations);
    }

    /// Handles the other threads' requests. Returns `false` if this thread must end.
    fn read_inbox(&mut self, declarations: &Declarations) -> bool {
        let mut inbox = declarations.lock_inbox();
        let (links, config) = (std::mem::take(&mut inbox.links), inbox.config.take());
        let closes_links = std::mem::take(&mut inbox.closes_links);
        let is_running = inbox.waker.is_some();
        drop(inbox);
        for id in Vec::from_iter(self.connections.keys().copied().filter(|_| closes_links)) {
            self.close(id, declarations);
        }
        if let Some(agent) = config {
            let old = std::mem::replace(&mut self.agent, agent);
            let new = &self.agent;
            if (&old.defaults, &old.quotas, &old.policy)
                != (&new.defaults, &new.quotas, &new.policy)
                || new.defaults.sets("ca_file")
            {
                self.settings = Settings::new(new);
                declarations.lock().review_all();
            }
        }
        for (channel, rights) in links {
            self.open(channel, rights, declarations);
        }
        is_running
    }

    fn open(&mut self, mut channel: Channel, rights: Rights, declarations: &Declarations) {
        if self.connections.len() >= DECLARER_LINKS {
            return self.recipient.count_rejection();
        }
        let (mut reply, may_declare) = (String::new(), rights.may_declare.to_string());
        append_record(&mut reply, "rights", &may_declare, rights.may_announce);
        channel.queue(reply.into());
        let _ = channel.flush();
        let (id, interest) = (self.next_id, Interest::READABLE | Interest::WRITABLE);
        let source = &mut SourceFd(&channel.as_fd().as_raw_fd());
        let registry = self.poll.registry();
        if (rights.may_declare || rights.may_announce)
            && registry.register(source, Token(id), interest).is_ok()
        {
            self.next_id += 1;
            self.connections.insert(id, (channel, rights.user));
            self.holdings.add_worker(id, rights);
            // The channel may already hold the first message.
            self.exchange(id, declarations);
        }
    }

    fn close(&mut self, id: usize, declarations: &Declarations) {
        self.connections.remove(&id);
        (self.holdings).remove_worker(id, &mut declarations.lock(), Instant::now());
    }

    /// Applies the messages of the worker `id`, and sends the pending replies.
    fn exchange(&mut self, id: usize, declarations: &Declarations) {
        let Some((channel, user)) = self.connections.get_mut(&id) else {
            return;
        };
        let mut exchange = || {
            while let Some(message) = channel.receive(LINK_MESSAGE_BYTES)? {
                // A worker that has changed its user must connect again.
                let text = (message.sender == *user).then(|| message.into_text(LINK_MESSAGE_BYTES));
                let text = text.ok_or(io::ErrorKind::PermissionDenied)??;
                let applied =
                    (self.holdings).apply(id, &text, &mut declarations.lock(), Instant::now());
                applied.ok_or(io::ErrorKind::InvalidData)?;
            }
            channel.flush()
        };
        if let Err(error) = exchange() {
            if error.kind() == io::ErrorKind::InvalidData {
                self.recipient.count_rejection();
            }
            self.close(id, declarations);
        }
    }

    /// Passes the results in `batch` on, after the gossip thread has applied the previous one. A backlog thus
    /// stays in the queue of pools, where further changes merge with it or overtake it.
    fn submit(&mut self, mut batch: Batch) {
        for refused in batch.refusals.drain(..) {
            if self.log.try_acquire(crate::clock::now()) {
                let (pool, tenant) = (&refused.pool, &refused.tenant);
                tracing::warn!(pool, tenant, "refused a declaration: {}", refused.reason);
            }
        }
        for (pool, hosts, is_lost) in batch.announcements.drain(..) {
            self.recipient.announce(&pool, &hosts, is_lost);
        }
        if !batch.pools.is_empty() {
            let (sender, applied) = bounded(1);
            let previous = self.applied.replace(applied);
            // The gossip thread may have ended.
            let _ = previous.map(|applied| applied.recv_timeout(IDLE_TIMEOUT));
            self.recipient.apply(batch, sender);
        }
    }

    fn save(&mut self, declarations: &Declarations) {
        let json = declarations.lock().export();
        if let Some(json) = json.filter(|json| *json != self.saved) {
            self.saved.clone_from(&json);
            background::write_or_warn(&self.file, json);
        }
    }
}
