//! The resolver thread. It sends the queries that the [`Cache`] schedules, and feeds it the
//! answers. No other thread waits for the network.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::task::{Id, JoinError, JoinSet};
use watchfire_config::{FileStamp, ResolverConfig};
use watchfire_host::NameDemand;
use watchfire_host::dns::{Cache, DnsAnswer, DnsQuestion};
use watchfire_host::resolve::{NameChange, NameTenants, QueryCounters, Resolution};
use watchfire_probe_core::HostName;
use watchfire_wire::Time;

use super::lock::lock_ignoring_poison;
use super::servers::NameServers;
use super::system;
use crate::clock;

/// How often resolv.conf and the hosts file are polled for changes.
const FILES_POLL: Duration = Duration::from_secs(2);

/// The maximum time that `resolve_once` waits for the remaining DNS answers after it has a partial
/// result.
const ONCE_GRACE: Duration = Duration::from_millis(500);

/// The DNS cache, which the resolver thread and the control thread share.
#[derive(Debug)]
pub(super) struct SharedCache {
    cache: Mutex<Cache>,
    /// Wakes the resolver thread, because queries may be due.
    scheduled: Notify,
    /// Wakes the control thread, because resolutions have changed.
    changed: Notify,
}

impl SharedCache {
    /// Calls `change` on the DNS cache and then wakes the resolver thread.
    pub(super) fn update(&self, change: impl FnOnce(&mut Cache)) {
        change(&mut lock_ignoring_poison(&self.cache));
        self.scheduled.notify_one();
    }

    /// Waits until the DNS result of any host name has changed.
    pub(super) async fn wait_for_change(&self) {
        self.changed.notified().await;
    }

    /// Removes and returns up to `limit` changed DNS results from the cache.
    pub(super) fn take_changes(&self, limit: usize) -> Vec<NameChange> {
        let mut cache = lock_ignoring_poison(&self.cache);
        let changes = cache.take_changes(limit);
        if cache.has_changes() {
            self.changed.notify_one();
        }
        changes
    }

    pub(super) fn counters(&self) -> QueryCounters {
        lock_ignoring_poison(&self.cache).counters()
    }
}

/// Starts the resolver thread, which ends when the returned sender is dropped.
pub(super) fn start(
    config: &ResolverConfig,
) -> io::Result<(Arc<SharedCache>, oneshot::Sender<()>)> {
    let runtime = build_runtime()?;
    let mut driver = QueryDriver::new(config);
    let cache = Arc::clone(&driver.shared);
    let (stop, stopped) = oneshot::channel();
    let run = async move {
        tokio::select! {
            () = driver.run() => {}
            _ = stopped => {}
        }
    };
    std::thread::Builder::new()
        .name("resolver".into())
        .spawn(move || runtime.block_on(run))?;
    Ok((cache, stop))
}

/// Resolves `name` once on the calling thread, with the same logic as a running agent.
///
/// # Errors
///
/// Fails if the Tokio runtime cannot be created.
pub fn resolve_once(config: &ResolverConfig, name: &HostName) -> io::Result<Resolution> {
    let mut driver = QueryDriver::new(config);
    let shared = Arc::clone(&driver.shared);
    shared.update(|cache| {
        let wanted = NameTenants::from([(name.clone(), "".into())]);
        cache.set_names(&wanted, |_| Resolution::default());
        cache.set_demand(clock::now(), name, NameDemand::Needed);
    });
    let mut known = Resolution::default();
    let mut next_change = async || {
        shared.wait_for_change().await;
        let change = shared.take_changes(1).pop();
        known = change.map_or(known.clone(), |it| it.known);
        known.is_pending || known == Resolution::default()
    };
    let lookup = async {
        if next_change().await {
            let complete = async { while next_change().await {} };
            // A partial result is usable, as it is in the agent.
            let _ = tokio::time::timeout(ONCE_GRACE, complete).await;
        }
    };
    build_runtime()?.block_on(async {
        tokio::select! {
            () = driver.run() => {}
            () = lookup => {}
        }
    });
    Ok(known)
}

fn build_runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

/// Sends the DNS queries that a [`Cache`] schedules, and passes the answers back to it.
struct QueryDriver {
    config: ResolverConfig,
    shared: Arc<SharedCache>,
    servers: Arc<NameServers>,
    stamps: [FileStamp; 2],
    tasks: JoinSet<DnsAnswer>,
    /// The DNS question that each running task resolves. If a task panics, its question is looked
    /// up here and reported as failed.
    questions: HashMap<Id, DnsQuestion>,
}

impl QueryDriver {
    fn new(config: &ResolverConfig) -> Self {
        let shared = Arc::new(SharedCache {
            cache: Mutex::new(Cache::new(config.cache)),
            scheduled: Notify::new(),
            changed: Notify::new(),
        });
        Self {
            stamps: system::current_stamps(config),
            servers: load_system_files(config, &shared),
            config: config.clone(),
            shared,
            tasks: JoinSet::new(),
            questions: HashMap::new(),
        }
    }

    /// Sends due queries and processes their answers until the future is dropped.
    async fn run(&mut self) {
        let mut poll_files = tokio::time::interval(FILES_POLL);
        poll_files.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let (due, has_names) = self.start_due_queries();
            let sleep =
                tokio::time::sleep(due.saturating_duration_since(clock::now()).min(FILES_POLL));
            tokio::select! {
                () = self.shared.scheduled.notified() => {}
                Some(ended) = self.tasks.join_next_with_id() => {
                    self.on_query_finished(ended);
                    while let Some(ended) = self.tasks.try_join_next_with_id() {
                        self.on_query_finished(ended);
                    }
                }
                () = sleep, if due != Time::NEVER => {}
                _ = poll_files.tick(), if has_names => {
                    let stamps = system::current_stamps(&self.config);
                    if std::mem::replace(&mut self.stamps, stamps) != stamps {
                        self.servers = load_system_files(&self.config, &self.shared);
                    }
                }
            }
        }
    }

    /// Starts the DNS queries that are due. Returns the time at which the next query is due, and
    /// whether any host name is configured.
    fn start_due_queries(&mut self) -> (Time, bool) {
        let mut cache = lock_ignoring_poison(&self.shared.cache);
        let now = clock::now();
        while let Some(question) = cache.poll_query(now) {
            let (servers, asked) = (Arc::clone(&self.servers), question.clone());
            let task = self.tasks.spawn(async move { servers.query(asked).await });
            self.questions.insert(task.id(), question);
        }
        if cache.has_changes() {
            self.shared.changed.notify_one();
        }
        (cache.next_timeout(), !cache.is_empty())
    }

    fn on_query_finished(&mut self, ended: Result<(Id, DnsAnswer), JoinError>) {
        let internal = |error: JoinError| (error.id(), DnsAnswer::Error("internal error".into()));
        let (task, answer) = ended.unwrap_or_else(internal);
        if let Some(question) = self.questions.remove(&task) {
            lock_ignoring_poison(&self.shared.cache).handle_answer(clock::now(), &question, answer);
        }
    }
}

fn load_system_files(config: &ResolverConfig, shared: &SharedCache) -> Arc<NameServers> {
    let (conf, hosts, addresses) = system::read_files(config);
    let servers = NameServers::new(&addresses, config.timeout, conf.use_tcp);
    lock_ignoring_poison(&shared.cache).set_system_config(clock::now(), conf, hosts);
    Arc::new(servers)
}
