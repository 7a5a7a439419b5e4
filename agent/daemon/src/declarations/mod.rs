//! Receives the pools that this server's own proxies declare, and passes their checks to the gossip thread.
//!
//! The [`server`] thread reads the [records](watchfire_table::link::pools) of all workers. [`holdings`] reduces
//! them to the distinct versions of each pool, and [`pools`] validates the pools whose versions have changed.

mod demands;
mod holdings;
mod last_valid;
mod pools;
mod queue;
mod record;
mod server;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use watchfire_api::DeclaredPools;
use watchfire_config::AgentConfig;
use watchfire_probe_core::demand::{Demand, Limits, ThrottledDestinations};
use watchfire_table::EntryName;
use watchfire_table::link::Channel;

pub(crate) use self::pools::Batch;
use self::pools::Pools;
pub(crate) use self::record::Rights;
pub(crate) use self::server::{DeclarationServer, Recipient};
use crate::limits::DECLARER_LINKS;

/// A handle to the declared pools. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Declarations {
    pools: Arc<Mutex<Pools>>,
    inbox: Arc<Mutex<Inbox>>,
}

/// The requests that the server's thread has not handled yet.
#[derive(Default)]
struct Inbox {
    links: Vec<(Channel, Rights)>,
    config: Option<AgentConfig>,
    closes_links: bool,
    /// Wakes that thread. It is `None` unless the thread should run.
    waker: Option<mio::Waker>,
}

impl std::fmt::Debug for Declarations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Declarations").finish_non_exhaustive()
    }
}

impl Declarations {
    fn lock(&self) -> MutexGuard<'_, Pools> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn post(&self, request: impl FnOnce(&mut Inbox)) {
        let mut inbox = self.lock_inbox();
        request(&mut inbox);
        // Without the wake-up, the thread finds the request within a second.
        let _ = inbox.waker.as_ref().map(mio::Waker::wake);
    }

    /// Takes over the `channel` of a worker that has sent its `hello`.
    pub(crate) fn accept(&self, channel: Channel, rights: Rights) {
        self.post(|inbox| {
            if inbox.links.len() < DECLARER_LINKS {
                inbox.links.push((channel, rights));
            }
        });
    }

    /// Makes all workers connect again, because their rights may have changed.
    pub(crate) fn close_links(&self) {
        self.post(|inbox| {
            inbox.links.clear();
            inbox.closes_links = true;
        });
    }

    /// Applies the defaults, the quotas and the address policy of `agent`.
    pub(crate) fn configure(&self, agent: &AgentConfig) {
        self.post(|inbox| inbox.config = Some(agent.clone()));
    }

    /// Returns the tenant of the pool that has the entry `origin`.
    pub(crate) fn find_tenant(&self, origin: &str) -> Option<Arc<str>> {
        let name = EntryName::parse(EntryName::strip_tag(origin).unwrap_or(origin))?;
        self.lock().find_tenant(name.origin).cloned()
    }

    /// Returns the names of all tenants that have checks.
    pub(crate) fn list_tenants(&self) -> Vec<Arc<str>> {
        self.lock().tenants.keys().cloned().collect()
    }

    /// Returns the state of the pools, unless there are none.
    pub(crate) fn summarize(&self) -> Option<DeclaredPools> {
        self.lock().summarize()
    }

    /// Returns whether the result of [`throttle`](Self::throttle) may have changed since its last call.
    pub(crate) fn has_new_demands(&self) -> bool {
        self.lock().demands.has_changed
    }

    /// Returns the destinations at which the declared checks and the `configured` ones exceed `limits`.
    pub(crate) fn throttle(
        &self,
        configured: impl Iterator<Item = Demand> + Clone,
        limits: &Limits,
    ) -> ThrottledDestinations {
        self.lock().demands.throttle(configured, limits)
    }
}
