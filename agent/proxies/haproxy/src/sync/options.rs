//! The settings of a synchronization.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use watchfire_table::{PoolRule, Reader, ServerMatch};

use super::error::{Error, SocketError};
use super::limits::{RECONCILE_INTERVAL_MIN, RECONCILE_INTERVAL_PER_SERVER};
use super::servers::Server;

/// The settings of [`run`](super::run), [`compare`](super::compare) and
/// [`shadow`](super::shadow()).
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The path of HAProxy's runtime socket.
    pub socket: PathBuf,
    /// The path of the table.
    pub table: PathBuf,
    /// The panic thresholds and the stale-table policy that apply to each HAProxy backend.
    pub rule: PoolRule,
    /// The panic thresholds that replace those of `rule` for some backends, by backend name.
    pub panic: BTreeMap<String, PanicThreshold>,
    /// The origin names that the operator assigned to HAProxy servers, keyed by `backend/server`.
    pub origins: BTreeMap<String, String>,
    /// The file that lists the HAProxy servers that Watchfire has changed, so that the changes can
    /// be undone after a crash.
    pub state_file: Option<PathBuf>,
    /// The interval at which the state of all servers is read. By default, the interval grows with
    /// the number of servers.
    pub reconcile_interval: Option<Duration>,
    /// The agent's `reports.socket`, to which the failures in HAProxy's counters are reported.
    pub reports: Option<PathBuf>,
}

/// The amount of usable servers below which one backend enters panic mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanicThreshold {
    /// A number of servers. Zero disables panic mode.
    Count(u32),
    /// A percentage of the backend's servers.
    Percent(u8),
}

impl Options {
    /// Creates the default settings for a runtime socket and a table.
    #[must_use]
    pub fn new(socket: PathBuf, table: PathBuf) -> Self {
        Self {
            socket,
            table,
            ..Self::default()
        }
    }

    pub(super) fn reconcile_interval_for(&self, servers: usize) -> Duration {
        let servers = u32::try_from(servers).unwrap_or(u32::MAX);
        let default = (RECONCILE_INTERVAL_PER_SERVER * servers).max(RECONCILE_INTERVAL_MIN);
        self.reconcile_interval.unwrap_or(default)
    }

    pub(super) fn rule_of(&self, backend: &str) -> PoolRule {
        let (at_least, share_percent) = match self.panic.get(backend) {
            None => return self.rule,
            Some(PanicThreshold::Count(count)) => (*count, 0),
            Some(PanicThreshold::Percent(percent)) => (0, *percent),
        };
        PoolRule {
            at_least,
            share_percent,
            ..self.rule
        }
    }

    /// Returns the origin that `server` matches by name.
    pub(super) fn find_origin(
        &self,
        table: &Reader,
        server: &Server,
        now_ns: u64,
    ) -> Option<ServerMatch> {
        table.match_server(&self.describe(server), now_ns)
    }

    /// Returns the names by which `server` is matched to an origin.
    pub(super) fn describe<'a>(&'a self, server: &'a Server) -> watchfire_table::Server<'a> {
        let origin = self.origins.get(&server.id).map_or("", String::as_str);
        server.describe().with_origin(origin.as_bytes())
    }

    pub(super) fn socket_error(&self, cause: SocketError) -> Error {
        let path = self.socket.clone();
        Error::Socket { path, cause }
    }
}
