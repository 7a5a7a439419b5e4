//! Derives failure reports from HAProxy's own counters, so that HAProxy needs no log configuration.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use super::error::SocketError;
use super::limits::{
    BACKENDS_READ_PER_POLL, COUNTER_POLL_INTERVAL, COUNTER_POLL_INTERVAL_PER_BACKEND,
};
use super::statistics::{self, OF_BACKENDS, OF_SERVERS};

/// The counters of a backend or a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    /// With dropped packets, `wretr` moves after one connect timeout, and `econ` after all retries.
    connect: u64,
    errors: u64,
    rejections: u64,
    successes: u64,
}

/// A server whose counters show new failures.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// The server, as `backend/server`.
    pub(super) id: String,
    pub(super) is_connect_failure: bool,
}

/// The counters of one HAProxy process, as they were last read.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// The totals of each backend when its servers were last read, by the backend's numeric ID.
    backends: BTreeMap<u32, Counts>,
    servers: Option<HashMap<String, Counts>>,
    /// The backend after which the next poll continues, so that all backends get their turn.
    last_read: u32,
}

impl Counters {
    pub(super) fn poll_interval(&self) -> Duration {
        let backends = u32::try_from(self.backends.len()).unwrap_or(u32::MAX);
        COUNTER_POLL_INTERVAL.max(COUNTER_POLL_INTERVAL_PER_BACKEND * backends)
    }

    /// Returns the servers that have failed since they were last read. `execute` runs commands on
    /// HAProxy's socket. The servers of a backend are read only if its totals have moved.
    pub(super) fn poll(
        &mut self,
        mut execute: impl FnMut(&[String]) -> Result<Vec<String>, SocketError>,
    ) -> Result<Vec<Failure>, SocketError> {
        let totals = parse(&execute(&[OF_BACKENDS.to_owned()])?.concat())?;
        let totals = totals
            .into_iter()
            .map(|(backend, _, counts)| (backend, counts));
        let Some(servers) = &mut self.servers else {
            let all = parse(&execute(&[OF_SERVERS.to_owned()])?.concat())?;
            self.servers = Some(
                all.into_iter()
                    .map(|(_, id, counts)| (id, counts))
                    .collect(),
            );
            self.backends = totals.collect();
            return Ok(Vec::new());
        };
        let mut moved = Vec::new();
        for (backend, now) in totals {
            let before = self.backends.get(&backend).copied().unwrap_or_default();
            if now.failures() != before.failures() {
                let priority = (now.connect == before.connect, backend <= self.last_read);
                moved.push((priority, backend, now));
            }
        }
        moved.sort_unstable_by_key(|it| (it.0, it.1));
        moved.truncate(BACKENDS_READ_PER_POLL);
        let Some(last) = moved.last() else {
            return Ok(Vec::new());
        };
        self.last_read = last.1;
        self.backends.extend(moved.iter().map(|it| (it.1, it.2)));
        let commands: Vec<_> =
            (moved.iter().map(|it| format!("show stat {} 4 -1", it.1))).collect();
        let mut failures = Vec::new();
        for response in execute(&commands)? {
            for (_, id, now) in parse(&response)? {
                let before = servers.insert(id.clone(), now).unwrap_or_default();
                let is_connect_failure = now.connect > before.connect;
                let is_denied =
                    now.rejections > before.rejections && now.successes == before.successes;
                if is_connect_failure || is_denied || now.errors > before.errors {
                    failures.push(Failure {
                        id,
                        is_connect_failure,
                    });
                }
            }
        }
        Ok(failures)
    }
}

impl Counts {
    const fn failures(self) -> [u64; 3] {
        [self.connect, self.errors, self.rejections]
    }
}

/// Returns the backend's numeric ID, the name and the counters of each row of `response`.
fn parse(response: &str) -> Result<Vec<(u32, String, Counts)>, SocketError> {
    let columns = [
        "pxname", "svname", "iid", "econ", "wretr", "wredis", "eresp", "hrsp_5xx", "hrsp_4xx",
        "hrsp_1xx", "hrsp_2xx", "hrsp_3xx",
    ];
    let rows = statistics::parse("show stat", response, columns)?;
    let rows = rows.filter_map(|[backend, name, id, counts @ ..]| {
        let counts = counts.map(|it| it.parse::<u64>().unwrap_or(0));
        let sum = |counts: &[u64]| counts.iter().copied().fold(0, u64::wrapping_add);
        let counts = Counts {
            connect: sum(&counts[..3]),
            errors: sum(&counts[3..5]),
            rejections: counts[5],
            successes: sum(&counts[6..]),
        };
        Some((id.parse().ok()?, format!("{backend}/{name}"), counts))
    });
    Ok(rows.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls an HAProxy whose backend N has one server with the counters `servers[N]`. Returns the
    /// failures, and the number of backends whose servers were read.
    fn poll(counters: &mut Counters, servers: &[[u64; 4]]) -> (Vec<(String, bool)>, usize) {
        let mut reads = 0;
        let mut respond = |command: &String| {
            let only = command.split(' ').nth(2).unwrap().parse::<usize>().ok();
            reads += usize::from(only.is_some());
            let rows = (0..)
                .zip(servers)
                .filter(|(at, _)| only.is_none_or(|it| it == *at));
            let rows = rows.map(|(at, [a, b, c, d])| format!("b{at},s,{at},{a},{b},{c},{d},\n"));
            "# pxname,svname,iid,wretr,hrsp_5xx,hrsp_4xx,hrsp_2xx,\n".to_owned()
                + &rows.collect::<String>()
        };
        let failures = counters.poll(|commands| Ok(commands.iter().map(&mut respond).collect()));
        let failures = failures.unwrap().into_iter();
        (
            failures.map(|it| (it.id, it.is_connect_failure)).collect(),
            reads,
        )
    }

    #[test]
    fn only_new_failures_are_reported_and_only_their_backends_are_read() {
        let counters = &mut Counters::default();
        assert_eq!(poll(counters, &[[7, 7, 7, 7]; 5]), (vec![], 0));
        let now = [
            [8, 7, 7, 7],
            [7, 8, 7, 9],
            [7, 7, 8, 7],
            [7, 7, 8, 8],
            [7, 7, 7, 9],
        ];
        let expected = [("b0/s", true), ("b1/s", false), ("b2/s", false)];
        assert_eq!(
            poll(counters, &now),
            (expected.map(|it| (it.0.to_owned(), it.1)).into(), 4)
        );
        assert_eq!(poll(counters, &now), (vec![], 0));
        assert_eq!(
            poll(counters, &[[0; 4]; 5]),
            (vec![], 5),
            "the counters were cleared"
        );
    }

    #[test]
    fn error_responses_do_not_delay_a_failed_connection_or_each_other() {
        let (counters, count) = (&mut Counters::default(), 2 * BACKENDS_READ_PER_POLL - 2);
        poll(counters, &vec![[0; 4]; count]);
        let mut seen = std::collections::HashSet::new();
        for round in 1..=2 {
            let mut now = vec![[0, round, 0, 0]; count];
            now[count - 1][0] = round;
            let (failures, reads) = poll(counters, &now);
            assert_eq!((failures[0].1, reads), (true, BACKENDS_READ_PER_POLL));
            seen.extend(failures);
        }
        assert_eq!(seen.len(), count);
    }
}
