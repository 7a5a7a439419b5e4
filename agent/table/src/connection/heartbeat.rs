//! The datagram with which an integration reports its state to the agent, for `watchfire doctor`.
//!
//! Its lines are `reader`, the integration's name, the number of servers, the number of matched
//! servers, and the problem, which may be empty. Each further line describes a pool that has taken servers
//! back: the reason, their number and the pool's name. The last lines start with `unmatched`, and name a
//! server without an origin. Agents ignore datagrams and lines of an unknown kind.

use std::fmt::Write as _;
use std::os::unix::net::UnixDatagram;

use crate::ReturnReason;
use crate::limits::{RETURN_MEMORY_NS, RETURNS_PER_HEARTBEAT, UNMATCHED_PER_HEARTBEAT};
use crate::routing::lazy::LazyReader;
use crate::storage::file::path_with_suffix;

/// A pool that has recently used servers which it would otherwise remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolReturn {
    /// The pool's name.
    pub pool: String,
    /// The number of those servers.
    pub servers: usize,
    /// The reason why they have returned.
    pub reason: ReturnReason,
}

impl PoolReturn {
    fn parse(line: &str) -> Option<Self> {
        let (name, rest) = line.split_once(' ')?;
        let (servers, pool) = rest.split_once(' ')?;
        let mut reasons = ReturnReason::ALL.into_iter();
        Some(Self {
            pool: pool.to_owned(),
            servers: servers.parse().ok()?,
            reason: reasons.find(|reason| reason.as_str() == name)?,
        })
    }
}

/// The state of an integration that reads the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReaderHeartbeat {
    /// The description that identifies the integration on this server.
    pub name: String,
    /// The number of the proxy's servers that the integration manages.
    pub servers: usize,
    /// The number of those servers to which an origin's verdict applies.
    pub matched: usize,
    /// The reason why the integration does not work, such as a stale table, if there is one.
    pub problem: Option<String>,
    /// The pools that have recently taken servers back.
    pub returns: Vec<PoolReturn>,
    /// Some of the servers that match no origin.
    pub unmatched: Vec<String>,
}

impl ReaderHeartbeat {
    /// Parses a `datagram`. Returns `None` if it is not a reader's heartbeat.
    #[must_use]
    pub fn parse(datagram: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(datagram);
        let mut lines = text.strip_prefix("reader\n")?.split('\n');
        Some(Self {
            name: lines.next()?.to_owned(),
            servers: lines.next()?.parse().ok()?,
            matched: lines.next()?.parse().ok()?,
            problem: Some(lines.next()?.to_owned()).filter(|it| !it.is_empty()),
            unmatched: (lines.clone())
                .filter_map(|line| Some(line.strip_prefix("unmatched ")?.to_owned()))
                .take(UNMATCHED_PER_HEARTBEAT)
                .collect(),
            returns: lines
                .take(RETURNS_PER_HEARTBEAT)
                .filter_map(PoolReturn::parse)
                .collect(),
        })
    }
}

impl LazyReader {
    /// Notifies the table's agent that the integration `name` is running, and that `matched` of its
    /// `servers` match an origin. Call it every 1 to 3 s, because the agent forgets an integration
    /// after 10 s.
    ///
    /// This method does not block. It ignores a failure, because the agent may not be running.
    pub fn send_heartbeat(&self, name: &str, servers: usize, matched: usize, now_ns: u64) {
        let problem = self.find_problem(now_ns).unwrap_or_default();
        self.send_state(name, servers, matched, &problem, &[]);
    }

    /// Makes the next heartbeats say that `pool` has taken `servers` back, unless that number is 0. Call it
    /// about once a second while that lasts.
    #[doc(hidden)]
    pub fn note_return(&self, pool: &str, servers: usize, reason: ReturnReason, now_ns: u64) {
        if servers == 0 {
            return;
        }
        let pool = format!("{:.64}", pool.replace(char::is_control, " "));
        let mut returns = self.lock_returns();
        if returns.len() < RETURNS_PER_HEARTBEAT || returns.contains_key(&pool) {
            returns.insert(pool, (servers, reason, now_ns + RETURN_MEMORY_NS));
        }
    }

    /// Returns the reason why the table has no verdicts, or only old ones.
    pub(crate) fn find_problem(&self, now_ns: u64) -> Option<String> {
        match self.table(now_ns) {
            Some(table) if table.freshness(now_ns).fresh => None,
            Some(_) => Some("the table is stale".to_owned()),
            None => Some(self.error()?.to_string()),
        }
    }

    /// Notifies the table's agent that the integration `name` cannot work because of `problem`. Call
    /// it instead of [`send_heartbeat`](Self::send_heartbeat).
    pub fn send_problem(&self, name: &str, problem: &str) {
        self.send_state(name, 0, 0, problem, &[]);
    }

    pub(crate) fn send_state(
        &self,
        name: &str,
        servers: usize,
        matched: usize,
        problem: &str,
        unmatched: &[String],
    ) {
        let name = name.replace('\n', " ");
        let problem = problem.lines().next().unwrap_or_default();
        let mut datagram = format!("reader\n{name:.256}\n{servers}\n{matched}\n{problem}");
        let now_ns = crate::monotonic_ns();
        let mut returns = self.lock_returns();
        returns.retain(|_, (_, _, until_ns)| now_ns < *until_ns);
        for (pool, (servers, reason, _)) in returns.iter() {
            let _ = write!(datagram, "\n{} {servers} {pool}", reason.as_str());
        }
        drop(returns);
        for server in unmatched {
            let server = server.replace(char::is_control, " ");
            let _ = write!(datagram, "\nunmatched {server:.400}");
        }
        let path = path_with_suffix(self.path(), ".sync");
        let _ = UnixDatagram::unbound().and_then(|socket| {
            socket.set_nonblocking(true)?;
            socket.send_to(datagram.as_bytes(), path)
        });
    }
}
