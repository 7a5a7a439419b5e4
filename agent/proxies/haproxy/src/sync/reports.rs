//! Derives failure reports from HAProxy's own counters, so that HAProxy needs no log configuration.
//!
//! Only a server's counters show its failures reliably. A backend's totals also count requests that
//! found no server, and they count the status that the client received, which a rule can change.
//! The totals therefore only determine when the servers are read: immediately after a failure, and
//! in a rate-limited queue after any other request.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use super::error::SocketError;
use super::limits::{
    BACKENDS_READ_PER_POLL, COUNTER_POLL_INTERVAL, COUNTER_POLL_INTERVAL_PER_BACKEND,
    QUEUED_ROW_PAUSE, QUEUED_ROWS_PER_REQUEST,
};
use super::statistics::{self, OF_BACKENDS, OF_SERVERS};

#[cfg(test)]
mod tests;

/// The counters of a backend or a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    tries: u64,
    /// The connections that failed after all retries.
    connect: u64,
    retries: u64,
    redispatches: u64,
    errors: u64,
    rejections: u64,
    successes: u64,
}

/// The kind of a failure, with the most urgent one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Connect,
    Error,
    Rejection,
}

/// A server whose counters show new failures.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// The server, as `backend/server`.
    pub(super) id: String,
    pub(super) is_connect_failure: bool,
}

#[derive(Debug, Default)]
struct Backend {
    totals: Counts,
    /// The failure that the totals showed at the last poll.
    failure: Option<Kind>,
    servers: u32,
    is_queued: bool,
}

/// The counters of one HAProxy process, as they were last read.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// The backends by numeric ID.
    backends: HashMap<u32, Backend>,
    /// The counters of each server, and the number of its successes at its last 4xx response.
    servers: Option<HashMap<String, (Counts, u64)>>,
    /// The backends that have had requests since their servers were read.
    queue: VecDeque<u32>,
    /// The number of rows that were last requested from the queue.
    queued_rows: u32,
}

/// Runs commands on HAProxy's socket, and returns their responses.
type Execute<'a> = &'a mut dyn FnMut(&[String]) -> Result<Vec<String>, SocketError>;

impl Counters {
    pub(super) fn poll_interval(&self) -> Duration {
        let backends = u32::try_from(self.backends.len()).unwrap_or(u32::MAX);
        COUNTER_POLL_INTERVAL.max(COUNTER_POLL_INTERVAL_PER_BACKEND * backends)
    }

    /// Returns the minimum time between the last call of [`Counters::read_queued`] and the next, or
    /// `None` if the queue is empty.
    pub(super) fn queue_pause(&self) -> Option<Duration> {
        (!self.queue.is_empty()).then(|| QUEUED_ROW_PAUSE * self.queued_rows)
    }

    /// Reads the totals, and returns the failed servers of the most urgent backends. Queues the
    /// other backends whose totals have changed.
    pub(super) fn poll(&mut self, execute: Execute<'_>) -> Result<Vec<Failure>, SocketError> {
        let mut changed = Vec::new();
        for row in parse(&execute(&[OF_BACKENDS.to_owned()])?.concat())? {
            let backend = self.backends.entry(row.backend).or_default();
            let before = std::mem::replace(&mut backend.totals, row.counts);
            let failure = row.counts.failure_since(before).filter(|_| !row.is_down);
            let is_repeated = std::mem::replace(&mut backend.failure, failure) == failure;
            if row.counts != before {
                changed.push((failure.is_none(), failure, is_repeated, row.backend));
            }
        }
        if self.servers.is_none() {
            let rows = parse(&execute(&[OF_SERVERS.to_owned()])?.concat())?;
            let servers = self.servers.insert(HashMap::new());
            for row in rows {
                self.backends.entry(row.backend).or_default().servers += 1;
                servers.insert(row.id, (row.counts, row.counts.successes));
            }
            return Ok(Vec::new());
        }
        changed.sort_unstable();
        let mut urgent = Vec::new();
        for (_, failure, _, id) in changed {
            if failure.is_some() && urgent.len() < BACKENDS_READ_PER_POLL {
                urgent.push(id);
            } else if !std::mem::replace(&mut self.backends.entry(id).or_default().is_queued, true)
            {
                self.queue.push_back(id);
            }
        }
        self.read_servers(&urgent, execute)
    }

    /// Returns the failed servers of the backends at the front of the queue.
    pub(super) fn read_queued(
        &mut self,
        execute: Execute<'_>,
    ) -> Result<Vec<Failure>, SocketError> {
        let mut ids = Vec::new();
        self.queued_rows = 0;
        while self.queued_rows < QUEUED_ROWS_PER_REQUEST
            && let Some(id) = self.queue.pop_front()
        {
            let backend = self.backends.entry(id).or_default();
            backend.is_queued = false;
            self.queued_rows += 1 + backend.servers;
            ids.push(id);
        }
        self.read_servers(&ids, execute)
    }

    fn read_servers(
        &mut self,
        backends: &[u32],
        execute: Execute<'_>,
    ) -> Result<Vec<Failure>, SocketError> {
        let mut failures = Vec::new();
        let Some(servers) = self.servers.as_mut().filter(|_| !backends.is_empty()) else {
            return Ok(failures);
        };
        // HAProxy looks the argument up as a name first, and no name contains a plus sign.
        let commands = Vec::from_iter(backends.iter().map(|it| format!("show stat +{it} 4 -1")));
        for (backend, response) in backends.iter().zip(execute(&commands)?) {
            let rows = parse(&response)?;
            self.backends.entry(*backend).or_default().servers =
                u32::try_from(rows.len()).unwrap_or_default();
            for Row { id, counts, .. } in rows {
                let (last, successes) = servers.entry(id.clone()).or_default();
                let before = std::mem::replace(last, counts);
                let is_denied = counts.rejections > before.rejections
                    && std::mem::replace(successes, counts.successes) == counts.successes;
                let kind = counts.failure_since(before);
                failures.extend(
                    kind.filter(|it| *it != Kind::Rejection || is_denied)
                        .map(|it| Failure {
                            id,
                            is_connect_failure: it == Kind::Connect,
                        }),
                );
            }
        }
        Ok(failures)
    }
}

impl Counts {
    /// Returns the most urgent kind of failure that has occurred since the counters were `before`.
    fn failure_since(self, before: Self) -> Option<Kind> {
        let new = |counter: fn(Self) -> u64| counter(self).saturating_sub(counter(before));
        let (retries, redispatches) = (new(|it| it.retries), new(|it| it.redispatches));
        // `retry-on` also retries error responses. Either the last try then counts as an error, or
        // one try counts both as a retry and as a redispatch, which a failed connection never does.
        let other_tries = new(|it| it.tries).saturating_sub(new(|it| it.successes));
        let is_counted_twice = retries == redispatches
            && other_tries.saturating_sub(new(|it| it.rejections)) / 2 < retries;
        let has_error = new(|it| it.errors) > 0 || is_counted_twice;
        // With dropped packets, the retries precede the failed connection by several timeouts.
        if new(|it| it.connect) > 0 || !has_error && (retries > 0 || redispatches > 0) {
            Some(Kind::Connect)
        } else if has_error {
            Some(Kind::Error)
        } else {
            (new(|it| it.rejections) > 0).then_some(Kind::Rejection)
        }
    }
}

/// A row of `show stat`.
struct Row {
    /// The numeric ID of the backend.
    backend: u32,
    id: String,
    is_down: bool,
    counts: Counts,
}

fn parse(response: &str) -> Result<Vec<Row>, SocketError> {
    let columns = [
        "pxname", "svname", "iid", "status", "stot", "econ", "wretr", "wredis", "hrsp_4xx",
        "eresp", "hrsp_5xx", "hrsp_1xx", "hrsp_2xx", "hrsp_3xx",
    ];
    let rows = statistics::parse("show stat", response, columns)?;
    let rows = rows.filter_map(|[backend, name, id, status, counts @ ..]| {
        let counts = counts.map(|it| it.parse::<u64>().unwrap_or(0));
        let sum = |counts: &[u64]| counts.iter().copied().fold(0, u64::wrapping_add);
        let [tries, connect, retries, redispatches, rejections, ..] = counts;
        Some(Row {
            backend: id.parse().ok()?,
            id: format!("{backend}/{name}"),
            is_down: status.starts_with("DOWN"),
            counts: Counts {
                tries,
                connect,
                retries,
                redispatches,
                errors: sum(&counts[5..7]),
                rejections,
                successes: sum(&counts[7..]),
            },
        })
    });
    Ok(rows.collect())
}
