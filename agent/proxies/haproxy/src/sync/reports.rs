//! Derives failures and strains from HAProxy's own counters, so that HAProxy needs no log configuration.
//!
//! Only a server's counters show its failures reliably. A backend's totals also count requests that
//! found no server, and they count the status that the client received, which a rule can change.
//! The totals therefore only determine when the servers are read: immediately after a failure, and
//! in a rate-limited queue after any other request. A backend that may need its reserve is *watched*, and
//! has priority in that queue.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use watchfire_table::{Finding, Outcomes, Tries, TryState};

use super::durations::{Durations, Sample};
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
    /// The numeric ID of the backend.
    backend: u32,
    counts: Counts,
    /// The number of successes at the last 4xx response.
    successes_at_rejection: u64,
    outcomes: Outcomes,
    durations: Durations,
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
    /// The time of the last poll that has found nothing to read.
    quiet_at_ns: u64,
}

/// The counters of one HAProxy process, as they were last read.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// The backends by numeric ID.
    backends: HashMap<u32, Backend>,
    servers: HashMap<String, Server>,
    /// Whether `servers` has the counters of this process.
    has_baseline: bool,
    /// The backends that have had requests since their servers were read.
    queue: VecDeque<u32>,
    /// The watched backends that have not been read in the current round.
    watched: VecDeque<u32>,
    /// The number of rows that were last requested from the queue.
    queued_rows: u32,
}

/// Runs commands on HAProxy's socket, and returns their responses.
type Execute<'a> = &'a mut dyn FnMut(&[String]) -> Result<Vec<String>, SocketError>;

impl Counters {
    /// Forgets the counters after a reload. The servers keep their usual durations.
    pub(super) fn restart(&mut self) {
        *self = Self {
            servers: std::mem::take(&mut self.servers),
            ..Self::default()
        };
    }

    /// Returns the interval of [`Counters::poll`]. Unless it `sends_reports`, the process needs only the usual
    /// durations, for which rare samples are enough.
    pub(super) fn poll_interval(&self, sends_reports: bool) -> Duration {
        let servers = if sends_reports || !self.has_baseline {
            0
        } else {
            self.servers.len()
        };
        let rows = u32::try_from(self.backends.len() + servers).unwrap_or(u32::MAX);
        COUNTER_POLL_INTERVAL.max(COUNTER_POLL_INTERVAL_PER_BACKEND * rows)
    }

    /// Queues the backends of the servers `ids` with priority, unless the last round is unfinished.
    pub(super) fn watch<'a>(&mut self, ids: impl Iterator<Item = &'a str>) {
        if self.has_baseline && self.watched.is_empty() {
            self.watched
                .extend(ids.filter_map(|id| Some(self.servers.get(id)?.backend)));
        }
    }

    /// Returns the result of the recent tries of the server `id`.
    pub(super) fn try_state(&self, id: &str, now_ns: u64) -> TryState {
        self.servers
            .get(id)
            .map_or_default(|server| server.durations.try_state(now_ns))
    }

    /// Returns the minimum time between the last call of [`Counters::read_queued`] and the next, or
    /// `None` if the queue is empty.
    pub(super) fn queue_pause(&self) -> Option<Duration> {
        (self.queue.len() + self.watched.len() > 0).then(|| QUEUED_ROW_PAUSE * self.queued_rows)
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
                let kind = failure.map(|kind| match kind {
                    Kind::Connect if is_repeated => Kind::Error,
                    kind => kind,
                });
                let share = Reverse(new.failures_per_mille());
                changed.push((failure.is_none(), kind, share, row.backend));
            } else if !backend.is_queued {
                backend.quiet_at_ns = now_ns;
            }
        }
        if !self.has_baseline {
            let rows = parse(&execute(&[OF_SERVERS.to_owned()])?.concat())?;
            let mut earlier = std::mem::take(&mut self.servers);
            for row in rows {
                self.backends.entry(row.backend).or_default().servers += 1;
                let mut durations = earlier
                    .remove(&row.id)
                    .map_or_default(|server| server.durations);
                durations.resume(row.open, now_ns);
                let server = Server {
                    backend: row.backend,
                    counts: row.counts,
                    successes_at_rejection: row.counts.successes,
                    outcomes: Outcomes::default(),
                    durations,
                };
                self.servers.insert(row.id, server);
            }
            self.has_baseline = true;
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
        // Many watched backends must not starve the others.
        while self.queued_rows < QUEUED_ROWS_PER_REQUEST / 2
            && let Some(id) = self.watched.pop_front()
        {
            self.queued_rows += 1 + self.backends.entry(id).or_default().servers;
            ids.push(id);
        }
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
        if backends.is_empty() {
            return Ok(failures);
        }
        // HAProxy looks the argument up as a name first, and no name contains a plus sign.
        let commands = Vec::from_iter(backends.iter().map(|it| format!("show stat +{it} 6 -1")));
        for (backend, response) in backends.iter().zip(execute(&commands)?) {
            let mut rows = parse(&response)?;
            // With `maxconn`, the backend's queue holds the requests that would otherwise wait in the origins.
            let waiting = rows
                .pop_if(|row| row.is_backend)
                .map_or(0.0, |row| row.waiting);
            let open: f64 = rows.iter().map(|row| row.open).sum();
            let backend = self.backends.entry(*backend).or_default();
            backend.servers = u32::try_from(rows.len()).unwrap_or_default();
            for row in rows {
                let server = self.servers.entry(row.id.clone()).or_default();
                server.backend = row.backend;
                let ended = row.counts.since(server.counts).ended_tries;
                let tries = server.update(row.counts);
                let sample = Sample {
                    open: row.open + row.waiting + waiting * row.open / open.max(1.0),
                    ended,
                    failed: u64::from(tries.errors) + u64::from(tries.connect_failures),
                    quiet_at_ns: backend.quiet_at_ns,
                };
                server.durations.record(sample, now_ns);
                let finding = server.outcomes.record(tries, now_ns);
                failures.extend(finding.map(|finding| Failure {
                    id: row.id,
                    finding,
                }));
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
        let (retries, redispatches) = (self.retries, self.redispatches);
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
    is_backend: bool,
    is_down: bool,
    /// The tries that are running, and the requests in this row's own queue.
    open: f64,
    waiting: f64,
    counts: Counts,
}

fn parse(response: &str) -> Result<Vec<Row>, SocketError> {
    let columns = [
        "pxname", "svname", "iid", "type", "status", "mode", "scur", "qcur", "stot", "econ",
        "wretr", "wredis", "hrsp_4xx", "eresp", "hrsp_5xx", "hrsp_1xx", "hrsp_2xx", "hrsp_3xx",
    ];
    let rows = statistics::parse("show stat", response, columns)?;
    let rows = rows.filter_map(|[backend, name, id, kind, status, rest @ ..]| {
        let [mode, running, waiting, counts @ ..] = rest;
        let counts = counts.map(|it| it.parse::<u64>().unwrap_or(0));
        let sum = |counts: &[u64]| counts.iter().copied().fold(0, u64::wrapping_add);
        let [tries, connect, retries, redispatches, rejections, ..] = counts;
        // HAProxy counts a try when it begins.
        let ended_tries = tries.saturating_sub(running.parse().unwrap_or(0));
        Some(Row {
            backend: id.parse().ok()?,
            id: format!("{backend}/{name}"),
            is_backend: kind == "1",
            open: running.parse::<u32>().map_or(0.0, f64::from),
            waiting: waiting.parse::<u32>().map_or(0.0, f64::from),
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
