//! Derives failure reports from HAProxy's own counters, so that HAProxy needs no log configuration.
//!
//! Only a server's counters show its failures reliably. A backend's totals also count requests that
//! found no server, and they count the status that the client received, which a rule can change.
//! The totals therefore only determine when the servers are read: immediately after a failure, and
//! in a rate-limited queue after any other request.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use watchfire_table::{Finding, Outcomes, Tries};

use super::error::SocketError;
use super::limits::{
    BACKENDS_READ_PER_POLL, COUNTER_POLL_INTERVAL, COUNTER_POLL_INTERVAL_PER_BACKEND,
    QUEUED_ROW_PAUSE, QUEUED_ROWS_PER_REQUEST,
};
use super::statistics::{self, OF_BACKENDS, OF_SERVERS};

#[cfg(test)]
mod tests;

/// The successes that are added to a backend's share of failures, so that one error among few tries is not urgent.
const PRIOR_TRIES: u64 = 4;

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
    /// The tries that are no longer running.
    ended_tries: u64,
    /// The same in TCP mode, which has no counter of successes.
    ended_tcp_tries: u64,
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
    pub(super) finding: Finding,
}

#[derive(Debug, Default)]
struct Server {
    counts: Counts,
    /// The number of successes at the last 4xx response.
    successes_at_rejection: u64,
    outcomes: Outcomes,
}

impl Server {
    /// Stores the current `counts`, and returns the tries that have ended since the previous ones.
    fn update(&mut self, counts: Counts) -> Tries {
        let new = counts.since(std::mem::replace(&mut self.counts, counts));
        let is_denied = new.rejections > 0
            && std::mem::replace(&mut self.successes_at_rejection, counts.successes)
                == counts.successes;
        let (mut errors, connect_failures) = match new.find_failure() {
            Some(Kind::Connect) => (new.errors, new.connect + new.retries + new.redispatches),
            // The retries of one request on the same server are not independent, so they count once.
            _ => (new.errors + new.redispatches, 0),
        };
        if is_denied {
            errors += new.rejections;
        }
        let successes = new.successes
            + new
                .ended_tcp_tries
                .saturating_sub(errors + connect_failures);
        let narrow = |count| u32::try_from(count).unwrap_or(u32::MAX);
        Tries::new(narrow(successes), narrow(errors), narrow(connect_failures))
    }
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
    servers: Option<HashMap<String, Server>>,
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
    pub(super) fn poll(
        &mut self,
        now_ns: u64,
        execute: Execute<'_>,
    ) -> Result<Vec<Failure>, SocketError> {
        let mut changed = Vec::new();
        for row in parse(&execute(&[OF_BACKENDS.to_owned()])?.concat())? {
            let backend = self.backends.entry(row.backend).or_default();
            let before = std::mem::replace(&mut backend.totals, row.counts);
            let new = row.counts.since(before);
            let failure = new.find_failure().filter(|_| !row.is_down);
            let is_repeated = std::mem::replace(&mut backend.failure, failure) == failure;
            if row.counts != before {
                // Only a new failed connection precedes a higher share of failures.
                let kind = failure.map(|kind| {
                    if is_repeated {
                        kind.max(Kind::Error)
                    } else {
                        kind
                    }
                });
                changed.push((
                    failure.is_none(),
                    kind,
                    Reverse(new.failures_per_mille()),
                    row.backend,
                ));
            }
        }
        if self.servers.is_none() {
            let rows = parse(&execute(&[OF_SERVERS.to_owned()])?.concat())?;
            let servers = self.servers.insert(HashMap::new());
            for row in rows {
                self.backends.entry(row.backend).or_default().servers += 1;
                let server = servers.entry(row.id).or_default();
                server.counts = row.counts;
                server.successes_at_rejection = row.counts.successes;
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
        self.read_servers(&urgent, now_ns, execute)
    }

    /// Returns the failed servers of the backends at the front of the queue.
    pub(super) fn read_queued(
        &mut self,
        now_ns: u64,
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
        self.read_servers(&ids, now_ns, execute)
    }

    fn read_servers(
        &mut self,
        backends: &[u32],
        now_ns: u64,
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
                let server = servers.entry(id.clone()).or_default();
                let tries = server.update(counts);
                let finding = server.outcomes.record(tries, now_ns);
                failures.extend(finding.map(|finding| Failure { id, finding }));
            }
        }
        Ok(failures)
    }
}

impl Counts {
    /// Returns the increase of each counter since it was `before`.
    const fn since(self, before: Self) -> Self {
        Self {
            tries: self.tries.saturating_sub(before.tries),
            connect: self.connect.saturating_sub(before.connect),
            retries: self.retries.saturating_sub(before.retries),
            redispatches: self.redispatches.saturating_sub(before.redispatches),
            errors: self.errors.saturating_sub(before.errors),
            rejections: self.rejections.saturating_sub(before.rejections),
            successes: self.successes.saturating_sub(before.successes),
            ended_tries: self.ended_tries.saturating_sub(before.ended_tries),
            ended_tcp_tries: self.ended_tcp_tries.saturating_sub(before.ended_tcp_tries),
        }
    }

    /// Returns the share of the tries that have failed or, without any such try, that were rejected.
    const fn failures_per_mille(self) -> u64 {
        let failures = match self.connect + self.retries + self.redispatches + self.errors {
            0 => self.rejections,
            failures => failures,
        };
        failures.saturating_mul(1_000) / (self.tries + PRIOR_TRIES)
    }

    /// Returns the most urgent kind of failure in this increase.
    fn find_failure(self) -> Option<Kind> {
        let Self {
            retries,
            redispatches,
            ..
        } = self;
        // `retry-on` also retries error responses. Either the last try then counts as an error, or
        // one try counts both as a retry and as a redispatch, which a failed connection never does.
        let other_tries = self.ended_tries.saturating_sub(self.successes);
        let is_counted_twice =
            retries == redispatches && other_tries.saturating_sub(self.rejections) / 2 < retries;
        let has_error = self.errors > 0 || is_counted_twice;
        // With dropped packets, the retries precede the failed connection by several timeouts.
        if self.connect > 0 || !has_error && (retries > 0 || redispatches > 0) {
            Some(Kind::Connect)
        } else if has_error {
            Some(Kind::Error)
        } else {
            (self.rejections > 0).then_some(Kind::Rejection)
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
        "pxname", "svname", "iid", "status", "mode", "scur", "stot", "econ", "wretr", "wredis",
        "hrsp_4xx", "eresp", "hrsp_5xx", "hrsp_1xx", "hrsp_2xx", "hrsp_3xx",
    ];
    let rows = statistics::parse("show stat", response, columns)?;
    let rows = rows.filter_map(|[backend, name, id, status, mode, running, counts @ ..]| {
        let counts = counts.map(|it| it.parse::<u64>().unwrap_or(0));
        let sum = |counts: &[u64]| counts.iter().copied().fold(0, u64::wrapping_add);
        let [tries, connect, retries, redispatches, rejections, ..] = counts;
        // HAProxy counts a try when it begins.
        let ended_tries = tries.saturating_sub(running.parse().unwrap_or(0));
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
                ended_tries,
                ended_tcp_tries: if mode == "tcp" { ended_tries } else { 0 },
            },
        })
    });
    Ok(rows.collect())
}
