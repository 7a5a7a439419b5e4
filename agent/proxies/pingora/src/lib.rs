//! Selects a Pingora proxy's upstream servers with Watchfire's verdicts, and reports their failed tries.
//!
//! A [`Balancer`] replaces Pingora's `LoadBalancer` and its health check. Keep a [`Tries`] in the context
//! of each request, and call the balancer from these methods of `ProxyHttp`:
//!
//! | Method of `ProxyHttp` | Call |
//! | --- | --- |
//! | `upstream_peer` | [`Balancer::select`] |
//! | `upstream_response_filter` | [`Balancer::record_status`], or [`Balancer::retry_status`] |
//! | `fail_to_connect` | [`Balancer::fail_to_connect`] |
//! | `error_while_proxy` | [`Balancer::error_while_proxy`] |
//! | `should_serve_stale`, if the proxy has a cache | [`Balancer::should_serve_stale`] |
//!
//! `example/` is a complete proxy.

mod outcome;
mod selection;

use arc_swap::ArcSwap;
use pingora_core::protocols::http::ServerSession;
use pingora_core::{Error, ErrorSource, ErrorType, Result};
use pingora_load_balancing::selection::{BackendIter, BackendSelection};
pub use watchfire_table::{
    Client, ClientOptions, Health, Picked, Pool, PoolOptions, PoolServer, TestAgent, TestState,
};
use watchfire_table::{Tried, Try};

use self::selection::Selection;

/// The default number of tries of one request.
const MAX_TRIES: usize = 3;

/// The tries of one request. Start each request with the default value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tries(Tried);

/// A pool whose servers are ordered by Pingora's selection algorithm `S`, such as `RoundRobin` or
/// `Consistent`.
pub struct Balancer<S> {
    pool: Pool,
    selection: ArcSwap<Selection<S>>,
    max_tries: usize,
}

impl<S: BackendSelection<Iter: BackendIter>> Balancer<S> {
    /// Creates the pool `name` with the default options.
    pub fn new(client: &Client, name: &str, servers: Vec<PoolServer>) -> Self {
        Self::with_options(client, name, servers, &PoolOptions::default())
    }

    /// Creates the pool `name` with `options`, such as [a check](PoolOptions::with_check).
    pub fn with_options(
        client: &Client,
        name: &str,
        servers: Vec<PoolServer>,
        options: &PoolOptions,
    ) -> Self {
        Self {
            selection: ArcSwap::from_pointee(Selection::new(&servers)),
            pool: client.pool_with_options(name, servers, options),
            max_tries: MAX_TRIES,
        }
    }

    /// Limits the tries of one request. The default is 3, and 1 disables retries.
    #[must_use]
    pub fn with_max_tries(self, max_tries: usize) -> Self {
        Self { max_tries, ..self }
    }

    /// Replaces the servers. Those that keep their address keep the history of their tries.
    pub fn set_servers(&self, servers: Vec<PoolServer>) {
        self.selection.store(Selection::new(&servers).into());
        self.pool.set_servers(servers);
    }

    /// Replaces the servers and the options. If the check changes, each server keeps its verdict until the new
    /// check has one.
    pub fn update(&self, servers: Vec<PoolServer>, options: &PoolOptions) {
        self.selection.store(Selection::new(&servers).into());
        self.pool.update(servers, options);
    }

    /// Returns the pool, which has the state of each server and the reason for a refused check. Replace its
    /// servers only through the balancer.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Returns the server of the next try. It is the first with the best rank, in the algorithm's order
    /// for `key`.
    ///
    /// # Errors
    /// Fails with the status 502 if no server is left. A cache can serve a stale object after that error.
    pub fn select(&self, tries: &mut Tries, key: &[u8]) -> Result<Picked> {
        let selection = self.selection.load();
        let order = selection.order(key);
        self.pool.pick_in_order(&mut tries.0, order).ok_or_else(|| {
            let text = format!("the pool {} has no server left", self.pool.name());
            Error::explain(ErrorType::HTTPStatus(502), text).into_up()
        })
    }

    /// Lets a caching proxy skip a pool that is [suspect or down](Health). Call it before [`select`](Self::select),
    /// with whether the cache `has_stale` object for the request.
    ///
    /// # Errors
    /// Fails with the status 502 if the request should not contact the pool. Pingora then serves the stale object.
    pub fn admit(&self, tries: &Tries, has_stale: bool) -> Result<()> {
        if tries.0.count() > 0 || self.pool.admit(has_stale) {
            return Ok(());
        }
        let text = format!("the pool {} is not healthy", self.pool.name());
        Err(Error::explain(ErrorType::HTTPStatus(502), text).into_up())
    }

    /// Records the `status` of the server's response.
    pub fn record_status(&self, tries: &mut Tries, status: u16) {
        self.pool.record(&mut tries.0, Try::Status(status));
    }

    /// Records a `status` after which the proxy would rather try another server.
    ///
    /// # Errors
    /// Fails with an error that makes Pingora repeat the request, if that is safe and a server is left. Otherwise,
    /// the client gets the response.
    pub fn retry_status(
        &self,
        tries: &mut Tries,
        session: &ServerSession,
        status: u16,
    ) -> Result<()> {
        self.record_status(tries, status);
        if !is_repeatable(session) || !self.can_retry(tries, Try::Status(status)) {
            return Ok(());
        }
        let mut error = Error::new_up(ErrorType::HTTPStatus(status));
        error.set_retry(true);
        Err(error)
    }

    /// Records the status of a response that a stale object may replace, because Pingora then calls no other
    /// method. Returns Pingora's default decision.
    pub fn should_serve_stale(&self, tries: &mut Tries, error: Option<&Error>) -> bool {
        let error = error.filter(|error| *error.esource() == ErrorSource::Upstream);
        if let Some(&ErrorType::HTTPStatus(status)) = error.map(Error::etype) {
            self.record_status(tries, status);
        }
        error.is_some()
    }

    /// Records a failed connection, and makes Pingora try another server if one is left.
    pub fn fail_to_connect(&self, tries: &mut Tries, mut error: Box<Error>) -> Box<Error> {
        let outcome = outcome::of_connect(&error);
        self.pool.record(&mut tries.0, outcome);
        error.set_retry(self.can_retry(tries, outcome));
        error
    }

    /// Records an `error` on an established connection. If no response has arrived, makes Pingora repeat
    /// an idempotent request. `is_reused` is the argument `client_reused` of `ProxyHttp`.
    pub fn error_while_proxy(
        &self,
        tries: &mut Tries,
        session: &ServerSession,
        mut error: Box<Error>,
        is_reused: bool,
    ) -> Box<Error> {
        error.retry.decide_reuse(is_reused);
        let outcome = outcome::of_exchange(&error, is_reused);
        let is_unanswered = tries.0.is_running() && outcome != Try::Cancelled;
        self.pool.record(&mut tries.0, outcome);
        // Pingora and the proxy's own filters can also ask for a retry.
        let is_wanted = error.retry() || is_unanswered && self.can_retry(tries, outcome);
        error.set_retry(is_wanted && is_repeatable(session));
        error
    }

    fn can_retry(&self, tries: &Tries, outcome: Try) -> bool {
        tries.0.count() < self.max_tries && self.pool.can_retry(&tries.0, outcome)
    }
}

fn is_repeatable(session: &ServerSession) -> bool {
    session.req_header().method.is_idempotent() && !session.retry_buffer_truncated()
}
