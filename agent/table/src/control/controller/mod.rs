//! Switches servers between their verdicts and their own probes, for an integration that runs inside
//! a proxy. It combines the [tracker](Tracker), the [link](Link) and the [arbiter](Arbiter).
//!
//! While nothing changes, a poll evaluates at most one pool, and those that wait for a probe.
//! It also observes the servers of each pool that avoids one.

mod avoidance;
mod server;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use self::avoidance::Member;
use self::server::ControlledServer;
use crate::connection::link::Link;
use crate::control::arbiter::{Arbiter, Candidate, Found};
use crate::control::trial::Trial;
use crate::{Changes, Reader, Reserve, Server, ServerMatch, TableVerdict, Tracker, TryState};

/// The minimum interval at which a pool is evaluated while it waits for the results of its probes.
const RESULT_POLL_MS: u64 = 100;
/// The interval per server at which the pools are evaluated in turn, because the proxy does not signal
/// an operator's commands.
const RESCAN_MS_PER_SERVER: u64 = 20;
/// The interval at which a pool is evaluated while one of its origins is flagged as avoided.
const AVOIDANCE_POLL_MS: u64 = 1_000;
/// The interval at which each pool is evaluated in a trial.
const TRIAL_POLL_MS: u64 = 500;
/// The minimum interval between two reports of the disputes and the agreements.
const REPORT_MS: u64 = 1_000;
/// The maximum number of disputes that are reported to the agent.
const REPORTED_DISPUTES: usize = 1_000;

/// The source of a server's health. The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// The proxy decides, because no origin describes the server. This is the initial state.
    Unmatched = 0,
    /// The proxy decides, because the origin was converted from a probe that the server does not have.
    OtherProbe = 1,
    /// The proxy decides, because its probe has not agreed with the converted check.
    Unproven = 2,
    /// The proxy decides, because there is no current verdict.
    Own = 3,
    /// The server is up, and its probe pauses.
    Up = 4,
    /// The server is down, and its probe pauses.
    Down = 5,
    /// The server is down until its probe, which runs, has a result.
    Verify = 6,
    /// The proxy decides, because the verdicts are only compared with its probes.
    Trial = 7,
    /// The server is marked up, and its probe then decides. Only a server with a weight receives this.
    Restore = 8,
    /// The server is up and its probe pauses, but the proxy should select other servers. Only
    /// a server with a weight receives this.
    Avoided = 9,
}

/// The state of a server in the proxy.
#[derive(Clone, Copy, Debug, Default)]
pub struct Observation {
    /// Whether the last probe passed, or `None` if none has finished since the probe resumed.
    pub own_result: Option<bool>,
    /// Whether the proxy considers the server healthy.
    pub is_up: bool,
    /// Whether an operator has taken the server out of service.
    pub is_disabled: bool,
    /// Whether the proxy falls back to another address, so that a Down verdict is not conclusive.
    pub has_second_address: bool,
    /// The result of the server's recent tries.
    pub try_state: TryState,
}

#[derive(Debug, Default)]
struct Pool {
    servers: Vec<ControlledServer>,
    due_ms: Option<u64>,
    /// The probes per hour of the running probes, and of all probes.
    probes: [u64; 2],
}

/// The controlled servers of one loaded configuration.
#[derive(Debug, Default)]
pub struct Controller {
    pools: Vec<Pool>,
    pools_by_key: HashMap<u64, usize>,
    /// Whether the tracker watches all servers.
    is_watching: bool,
    tracker: Tracker,
    arbiter: Arbiter,
    /// The `due_ms` and the index of each pool that has one.
    deadlines: BTreeSet<(u64, usize)>,
    /// The reserve and the number of usable servers of each pool that has a reserve. Each poll observes them,
    /// because an avoided server must return at once if another is strained or an operator disables it.
    avoiding_pools: BTreeMap<usize, (Reserve, usize)>,
    rescanned_pool: usize,
    next_rescan_ms: u64,
    next_report_ms: u64,
    disputes: BTreeMap<usize, [String; 4]>,
    changes: Vec<(usize, Control)>,
    trial: Option<Trial>,
    /// The sums of the pools' `probes`.
    probes: [u64; 2],
    /// The servers' names of each pool without a usable origin.
    empty_pools: BTreeMap<usize, String>,
    /// Whether another configuration has replaced this one, which then reports nothing to the agent.
    pub is_replaced: bool,
}

impl Controller {
    /// Creates a controller. `seed` determines the jitter, and should differ between proxies.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            arbiter: Arbiter::new(seed),
            ..Self::default()
        }
    }

    /// Leaves every server to the proxy, and records the comparisons in `trial`. Call it before the first poll.
    pub fn start_trial(&mut self, trial: Trial) {
        self.trial = Some(trial);
    }

    /// Adds `server` as `id`. Servers that can replace each other have the same value of `pool`.
    ///
    /// `probe` is empty if the server has no probe. Otherwise, its first line has the interval and the
    /// timeout in milliseconds, the expected status, the window and the threshold, separated by spaces.
    /// The request and the version of the PROXY protocol, or 0, follow.
    ///
    /// A caller that specifies a `weight` must be able to apply [`Control::Restore`] and [`Control::Avoided`].
    /// A server whose weight is 0 is never avoided.
    pub fn add(
        &mut self,
        id: usize,
        pool: u64,
        server: &Server<'_>,
        probe: &[u8],
        weight: Option<u32>,
    ) {
        let server = ControlledServer::new(id, server, probe, weight);
        let index = *self.pools_by_key.entry(pool).or_insert_with(|| {
            self.pools.push(Pool::default());
            self.pools.len() - 1
        });
        self.pools[index].servers.push(server);
        self.is_watching = false;
    }

    /// Polls `link` and `table`, and calls `apply` for each server whose control has changed. Returns
    /// `true` while the agent's first reply is pending.
    pub fn poll(
        &mut self,
        link: &mut Link,
        table: Option<&Reader>,
        now_ns: u64,
        mut observe: impl FnMut(usize) -> Observation,
        mut apply: impl FnMut(usize, Control),
    ) -> bool {
        let has_update = link.poll(now_ns);
        self.arbiter.restore(link);
        let Some(table) = table else { return false };
        let mut due = self.find_due_pools(table, has_update, now_ns);
        for (&index, (reserve, usable)) in &self.avoiding_pools {
            let servers = self.pools[index].servers.iter();
            let observations = Vec::from_iter(servers.map(|server| observe(server.id)));
            if count_usable(&observations) != *usable
                || reserve.is_outdated(|at| observations[at].try_state, now_ns)
            {
                due.insert(index);
            }
        }
        for &index in &due {
            self.evaluate(index, table, link, now_ns, &mut observe);
        }
        if has_update && link.is_settled() {
            self.arbiter.forget_unused();
        }
        // Servers go up before others go down, so that no pool is empty in between.
        self.changes.sort_by_key(|(_, control)| {
            matches!(control, Control::Down | Control::Verify | Control::Avoided)
        });
        self.changes
            .drain(..)
            .for_each(|(id, control)| apply(id, control));
        let now_ms = now_ns / 1_000_000;
        if now_ms >= self.next_report_ms {
            self.next_report_ms = now_ms + REPORT_MS;
            let limit = match self.is_replaced {
                true => 0,
                false => REPORTED_DISPUTES,
            };
            link.report_disputes(self.disputes.values().take(limit).cloned());
            link.report_empty_pools(self.empty_pools.values().take(limit));
            link.report_probes(self.probes[0], self.probes[1]);
            if let Some(trial) = &self.trial {
                trial.report(link);
            } else if !self.is_replaced {
                self.arbiter.save(link);
            }
        }
        link.awaits_checks()
    }

    /// Returns the ID of the first server of each pool whose avoided servers have returned, and their number.
    pub fn returns(&self) -> impl Iterator<Item = (usize, usize)> {
        self.avoiding_pools
            .iter()
            .filter_map(|(&index, (reserve, _))| {
                Some((self.pools[index].servers[0].id, reserve.returned()?))
            })
    }

    fn find_due_pools(
        &mut self,
        table: &Reader,
        mut includes_all: bool,
        now_ns: u64,
    ) -> BTreeSet<usize> {
        if !std::mem::replace(&mut self.is_watching, true) {
            includes_all = true;
            for (index, pool) in self.pools.iter().enumerate() {
                self.tracker
                    .watch(index, pool.servers.iter().map(ControlledServer::describe));
            }
        }
        let now_ms = now_ns / 1_000_000;
        let expired = self.deadlines.range(..=(now_ms, usize::MAX));
        let mut due = BTreeSet::from_iter(expired.map(|&(_, index)| index));
        let mark_due = |index| _ = due.insert(index);
        if self.tracker.poll(table, now_ns, mark_due) == Changes::All || includes_all {
            return (0..self.pools.len()).collect();
        }
        if now_ms >= self.next_rescan_ms && !self.pools.is_empty() {
            self.rescanned_pool = (self.rescanned_pool + 1) % self.pools.len();
            self.next_rescan_ms = now_ms
                + RESCAN_MS_PER_SERVER * self.pools[self.rescanned_pool].servers.len() as u64;
            due.insert(self.rescanned_pool);
        }
        due
    }

    fn evaluate(
        &mut self,
        index: usize,
        table: &Reader,
        link: &Link,
        now_ns: u64,
        observe: &mut impl FnMut(usize) -> Observation,
    ) {
        let now_ms = now_ns / 1_000_000;
        let servers = &mut self.pools[index].servers;
        let find = |server: &ControlledServer| table.match_server(&server.describe(), now_ns);
        let matches = Vec::from_iter(servers.iter().map(find));
        if (matches.iter().flatten()).any(|found| Found::new(found, None).is_being_written()) {
            return self.set_deadline(index, Some(now_ms));
        }
        let observations = Vec::from_iter(servers.iter().map(|server| observe(server.id)));
        let (mut candidates, mut controls): (Vec<_>, Vec<_>) = (servers.iter_mut().enumerate())
            .map(|(at, server)| server.classify(matches[at].as_ref(), link, observations[at]))
            .unzip();
        let mut due_ms = Some(now_ms + TRIAL_POLL_MS);
        if self.trial.is_none() {
            due_ms = self
                .arbiter
                .decide(&index.to_le_bytes(), &mut candidates, false, now_ms);
        }
        let mut members = Vec::new();
        for (at, server) in servers.iter().enumerate() {
            let (candidate, observed) = (&candidates[at], observations[at]);
            let is_avoided = matches[at].is_some_and(|found| found.is_avoided);
            let objection = match (&mut self.trial, controls[at]) {
                (Some(_), Control::Unmatched | Control::OtherProbe) => None,
                (Some(trial), _) => {
                    controls[at] = Control::Trial;
                    record_in_trial(trial, server.id, candidate, is_avoided, now_ms)
                }
                (None, fallback) => {
                    controls[at] = server.translate(candidate, fallback);
                    candidate.own_result.filter(|_| candidate.is_disputed)
                }
            };
            self.disputes.remove(&server.id);
            self.disputes
                .extend(describe_dispute(server, objection, matches[at].as_ref()));
            members.push(Member {
                weight: server.weight.unwrap_or(0),
                is_usable: !observed.is_disabled && (observed.is_up || controls[at] == Control::Up),
                is_avoided: is_avoided && candidate.converted_check().is_some(),
                try_state: observed.try_state,
            });
        }
        let (mut reserve, _) = self.avoiding_pools.remove(&index).unzip();
        if avoidance::avoid(&members, &mut controls, &mut reserve, now_ns) {
            due_ms = due_ms.into_iter().chain([now_ms + AVOIDANCE_POLL_MS]).min();
        }
        if let Some(reserve) = reserve {
            self.avoiding_pools
                .insert(index, (reserve, count_usable(&observations)));
        }
        let mut probes = [0; 2];
        for (at, server) in self.pools[index].servers.iter_mut().enumerate() {
            let rate = candidates[at].check().probes_per_hour(true);
            probes[1] += rate;
            if !matches!(controls[at], Control::Up | Control::Down | Control::Avoided) {
                probes[0] += rate;
            }
            if std::mem::replace(&mut server.control, controls[at]) != controls[at] {
                self.changes.push((server.id, controls[at]));
            }
        }
        self.record_figures(index, probes, &matches);
        let due_ms = due_ms.map(|due_ms| due_ms.max(now_ms + RESULT_POLL_MS));
        self.set_deadline(index, due_ms);
    }

    fn record_figures(&mut self, index: usize, probes: [u64; 2], matches: &[Option<ServerMatch>]) {
        let pool = &mut self.pools[index];
        self.probes =
            std::array::from_fn(|kind| self.probes[kind] - pool.probes[kind] + probes[kind]);
        pool.probes = probes;
        let is_unusable = |found: &Option<ServerMatch>| {
            let entry = found.as_ref().and_then(|found| found.lookup.entry());
            entry
                .is_some_and(|it| matches!(it.verdict, TableVerdict::Down | TableVerdict::Draining))
        };
        if matches.iter().all(is_unusable) {
            let names = pool.servers.iter().map(|server| server.describe().name);
            let names = Vec::from_iter(names.map(String::from_utf8_lossy));
            self.empty_pools.insert(index, names.join(", "));
        } else {
            self.empty_pools.remove(&index);
        }
    }

    fn set_deadline(&mut self, index: usize, due_ms: Option<u64>) {
        if let Some(before_ms) = std::mem::replace(&mut self.pools[index].due_ms, due_ms) {
            self.deadlines.remove(&(before_ms, index));
        }
        self.deadlines.extend(due_ms.map(|due_ms| (due_ms, index)));
    }
}

fn count_usable(observations: &[Observation]) -> usize {
    let is_usable = |observed: &&Observation| observed.is_up && !observed.is_disabled;
    observations.iter().filter(is_usable).count()
}

/// Compares both sides of the server `id`. Returns whether it is up in the proxy, if they disagree.
fn record_in_trial(
    trial: &mut Trial,
    id: usize,
    server: &Candidate,
    is_avoided: bool,
    now_ms: u64,
) -> Option<bool> {
    let id = id.to_le_bytes();
    let results = server
        .verdict
        .zip(server.own_result.and(Some(server.is_up)));
    let disagrees = trial.compare(&id, results, server.converted_check(), now_ms);
    trial.compare_avoidance(&id, is_avoided, results, now_ms);
    disagrees.then_some(server.is_up)
}

/// Returns the ID of `server` and the fields for [`Link::report_disputes`], if its probe has an `objection`.
fn describe_dispute(
    server: &ControlledServer,
    objection: Option<bool>,
    found: Option<&ServerMatch>,
) -> Option<(usize, [String; 4])> {
    let found = found?;
    let own = if objection? { "passes" } else { "fails" };
    let entry = found.lookup.entry()?;
    let fields = [
        String::from_utf8_lossy(server.describe().name).into_owned(),
        String::from_utf8_lossy(found.origin.as_bytes()).into_owned(),
        own.to_owned(),
        format!("{} ({})", entry.verdict, entry.reason.words()),
    ];
    Some((server.id, fields))
}
