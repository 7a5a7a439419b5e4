//! The interface for a proxy that selects its own servers. A [`Client`] creates [pools](Pool), which
//! apply every routing rule and report failed tries to the agent.

mod declaration;
mod declarer;
mod evaluation;
mod health;
mod options;
mod pool;
mod registry;
mod rotation;
mod server;
mod shared;
mod slow_start;
mod surplus;
mod test_agent;
mod thread_state;
mod tried;
mod unmatched;

use std::io;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

pub use self::health::Health;
pub use self::options::{ClientOptions, InvalidSetting, PoolOptions};
pub use self::pool::Pool;
use self::registry::Registry;
pub use self::server::{PoolServer, ServerStatus};
use self::shared::SharedMemory;
pub use self::test_agent::{TestAgent, TestState};
pub use self::tried::{Picked, Tried, Try};
use crate::limits::TICK_INTERVAL;
use crate::link::pools::identify;
use crate::{LazyReader, Reader, Reporter, monotonic_ns};

/// Compiles the manual's example.
#[cfg(doctest)]
#[doc = include_str!("../../../../docs/proxies/own-proxy.md")]
struct Manual;

/// A proxy's connection to the agent on its server. Clones are cheap, and threads can share one.
///
/// It works before the agent runs, and uses every server until then. A proxy with several worker
/// processes must open it **before it forks them**, so that they count their tries together. No other
/// thread may be inside a call of the client or its pools during the fork.
///
/// If the process still has a client with the same name and options, as during a reload, the new one
/// continues the history of its tries.
#[derive(Clone, Debug)]
pub struct Client(Arc<ClientState>);

#[derive(Debug)]
struct ClientState {
    name: Box<str>,
    table: LazyReader,
    reporter: Option<Reporter>,
    shared: Arc<SharedMemory>,
    /// The table's change stamp at the last poll.
    polled: AtomicU64,
    /// Increases whenever every pool must be evaluated again.
    epoch: AtomicU64,
    /// The process that has last ticked the client.
    pid: AtomicU32,
    /// A random start of the pools' rotations. A forked worker draws its own with its first tick.
    rotation_offset: AtomicU32,
    /// A request only ever tries this lock, and uses its pool's last ranks if that fails.
    registry: Mutex<Registry>,
}

impl Client {
    /// Opens a client with the default paths. `watchfire status` and `doctor` show its `name`.
    ///
    /// # Errors
    /// Fails like [`with_options`](Self::with_options).
    pub fn open(name: &str) -> io::Result<Self> {
        Self::with_options(name, &ClientOptions::default())
    }

    /// Opens a client with `options`.
    ///
    /// # Errors
    /// Fails if `name` is empty, if the path of the reports socket is invalid, or if the process cannot
    /// create a socket or map memory. A missing agent is no error.
    pub fn with_options(name: &str, options: &ClientOptions) -> io::Result<Self> {
        if name.is_empty() {
            let message = "the client's name is empty; specify the name of the proxy";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let reporter = options.reports.as_deref().map(Reporter::open).transpose();
        let reporter = reporter.map_err(|error| {
            io::Error::new(io::Error::from_raw_os_error(error.errno()).kind(), error)
        })?;
        // A proxy may change its directory when it becomes a daemon.
        let table = std::path::absolute(&options.table)?;
        let state = ClientState {
            name: name.into(),
            shared: SharedMemory::find_or_create(name, &table, options.max_servers)?,
            table: LazyReader::new(table),
            reporter,
            polled: AtomicU64::new(0),
            epoch: AtomicU64::new(1),
            pid: AtomicU32::new(0),
            rotation_offset: AtomicU32::new(0),
            registry: Mutex::default(),
        };
        state.notice_fork();
        let now_ns = monotonic_ns();
        if state.table.table(now_ns).is_some() {
            state.poll_table(&mut state.lock_registry(), now_ns);
        }
        Ok(Self(Arc::new(state)))
    }

    /// Creates a pool with the default options. A server matches the origin `NAME/ADDRESS`, among
    /// [other names](crate::server). Dropping the pool removes it.
    pub fn pool(&self, name: &str, servers: impl IntoIterator<Item: Into<PoolServer>>) -> Pool {
        self.pool_with_options(name, servers, &PoolOptions::default())
    }

    /// Creates a pool with `options`. If they have a [check](PoolOptions::check), the next tick declares it.
    pub fn pool_with_options(
        &self,
        name: &str,
        servers: impl IntoIterator<Item: Into<PoolServer>>,
        options: &PoolOptions,
    ) -> Pool {
        let pool = Pool::register(Arc::clone(&self.0), name, options);
        pool.set_servers(servers);
        pool
    }

    /// Opens the table if necessary, notices that it is stale, and sends a heartbeat and the changed pools.
    /// Call it once a second in every process that picks servers. It never waits for the agent or for a lock.
    pub fn tick(&self) {
        let client = &*self.0;
        client.notice_fork();
        let Some(mut registry) = client.try_lock_registry() else {
            return;
        };
        let now_ns = monotonic_ns();
        if client.table.table(now_ns).is_some() {
            client.poll_table(&mut registry, now_ns);
        }
        registry.evaluate_pending(client, now_ns);
        registry
            .declarer
            .tick(client.table.path(), &client.name, now_ns);
        if client.shared.claim_heartbeat(now_ns) {
            let problem = client.find_problem(&registry, now_ns).unwrap_or_default();
            let unmatched = client.list_unmatched(&registry, now_ns);
            let (servers, matched) = (registry.servers, registry.matched);
            (client.table).send_state(&client.name, servers, matched, &problem, &unmatched);
        }
    }

    /// Starts a thread that calls [`tick`](Self::tick) until the client and its pools are dropped. A
    /// thread does not survive `fork`, so call this afterwards.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn tick_in_background(&self) -> io::Result<()> {
        let client = Arc::downgrade(&self.0);
        let run = move || {
            while let Some(client) = client.upgrade() {
                Self(client).tick();
                std::thread::sleep(TICK_INTERVAL);
            }
        };
        let builder = std::thread::Builder::new().name("watchfire".to_owned());
        builder.spawn(run).map(drop)
    }

    /// Returns the reason why the proxy does not get the agent's verdicts, or why the agent does not get
    /// its reports. `watchfire doctor` shows the same text. Otherwise, names any servers that match no origin.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let (client, now_ns) = (&*self.0, monotonic_ns());
        let registry = client.lock_registry();
        (client.find_problem(&registry, now_ns))
            .or_else(|| client.describe_unmatched(&registry, now_ns))
    }
}

impl ClientState {
    fn notice_fork(&self) {
        let pid = std::process::id();
        if self.pid.swap(pid, Relaxed) != pid {
            let offset = identify((pid, monotonic_ns())) as u32;
            self.rotation_offset.store(offset, Relaxed);
        }
    }

    #[inline]
    fn rotation_offset(&self) -> u64 {
        self.rotation_offset.load(Relaxed).into()
    }

    fn lock_registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn try_lock_registry(&self) -> Option<MutexGuard<'_, Registry>> {
        match self.registry.try_lock() {
            Ok(registry) => Some(registry),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Returns whether the table has changed since the last poll. This reads no clock.
    #[inline]
    fn has_unread_changes(&self) -> bool {
        let stamp = self.table.opened().map_or(0, Reader::change_stamp);
        stamp != self.polled.load(Acquire)
    }

    /// Marks the pools that the table's changes affect as outdated.
    fn poll_table(&self, registry: &mut Registry, now_ns: u64) {
        if let Some(table) = self.table.opened() {
            let stamp = table.change_stamp();
            registry.poll(self, table, now_ns);
            self.polled.store(stamp, Release);
        }
    }

    fn find_problem(&self, registry: &Registry, now_ns: u64) -> Option<String> {
        let of_table = self.table.find_problem(now_ns);
        if let Some(problem) = of_table.or_else(|| registry.declarer.find_missing_right()) {
            return Some(problem);
        }
        if let Some(name) = registry.find_name_if_nothing_matches() {
            return Some(format!(
                "none of its servers matches an origin; the agent needs origins with names such as {name}"
            ));
        }
        self.reporter.as_ref()?;
        if self.shared.lacks_records(now_ns) {
            let text = "it picks servers but never records a try, so it sends no failure reports; \
                        record the outcome of each try";
            return Some(text.to_owned());
        }
        Some(self.shared.last_report_error(now_ns)?.to_string())
    }
}
