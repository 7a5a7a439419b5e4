//! Bundles the channels and shared state that request handlers use.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::Instant;
use watchfire_api::HostFaultStatus;

use super::inspector::Inspector;
use super::screen::ScreenService;
use crate::dns::summarize_names;
use crate::gossip::command::{Command, CommandSender};
use crate::gossip::status::{Snapshot, probe_counters_and_latencies};
use crate::gossip::why::Explanation;
use crate::limits::{OUTAGES_REPORTS, WHY_RESOLVE_TIMEOUT};
use crate::sources::added::AddedOrigins;
use crate::sources::reload::ConfigState;
use crate::sources::request::Requests;
use crate::state::overrides::PersistResult;

/// The channels and shared state through which admin API and metrics handlers reach the rest of the
/// agent.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) gossip: CommandSender,
    pub(crate) requests: Requests,
    pub(crate) config: watch::Receiver<ConfigState>,
    /// The result of the last write of the overrides.
    pub(crate) on_disk: watch::Receiver<PersistResult>,
    pub(crate) inspector: Arc<Inspector>,
    pub(crate) screens: Arc<ScreenService>,
    pub(crate) members: Arc<crate::member_history::MemberClient>,
    pub(crate) outages: Arc<OutageService>,
    /// The origins that were added at run time through the admin API.
    pub(crate) added: Arc<AddedOrigins>,
}

impl Handles {
    /// Explains the verdict of `origin`. Returns `None` if the agent is shutting down, and
    /// `Some(None)` if the origin is not configured.
    ///
    /// The request makes this agent resolve the origin's host names, so this method waits up to
    /// [`WHY_RESOLVE_TIMEOUT`] for names that have no fresh DNS answer.
    pub(crate) async fn explain_origin(&self, origin: &str) -> Option<Option<Explanation>> {
        const POLL: Duration = Duration::from_millis(10);
        let deadline = Instant::now() + WHY_RESOLVE_TIMEOUT;
        loop {
            let request = |reply| Command::Why(origin.to_owned(), reply);
            let why = self.gossip.send_and_await_reply(request).await?;
            let is_waiting = why.as_ref().is_some_and(|it| it.awaits_name);
            if !is_waiting || Instant::now() >= deadline {
                return Some(why);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Returns the gossip thread's status snapshot, extended with the state of DNS, failure
    /// reports, probes and the configuration. Returns `None` if the agent is shutting down.
    pub(crate) async fn collect_status(&self) -> Option<Box<Snapshot>> {
        let mut snapshot = self.gossip.send_and_await_reply(Command::Status).await?;
        let inspector = &self.inspector;
        snapshot.counters.extend(inspector.collect_counters());
        let status = &mut snapshot.status;
        let (of_probes, latencies) = probe_counters_and_latencies(&inspector.statistics.sum());
        let by_name = snapshot
            .counters
            .iter()
            .map(|it| (it.name.to_owned(), it.count));
        (status.counters, status.latencies) = (by_name.chain(of_probes).collect(), latencies);
        status.names = summarize_names(&inspector.names.lock_resolutions());
        for fault in inspector.statistics.host_faults() {
            status.local.host_faults.push(HostFaultStatus {
                cause: fault.key().to_owned(),
                subject: fault.subject().to_owned(),
                text: fault.to_string(),
                remedy: fault.remedy(),
            });
        }
        status.pop = inspector.recorder.labels().pop().map(str::to_owned);
        status.sync_processes = inspector.sync_monitor.statuses();
        status.integrations = inspector.sync_monitor.integrations();
        status.local.trials = inspector.sync_monitor.links.trials();
        status.local.declared = inspector.sync_monitor.links.declarations.summarize();
        status.local.slow_write = crate::state::latency::find_slow_write();
        status.local.history_problem = inspector.recorder.find_problem();
        self.config.borrow().add_to_status(status);
        Some(snapshot)
    }

    /// Returns the result of [`collect_status`](Self::collect_status) with the coverage of each
    /// followed proxy, which the metrics do not need.
    pub(crate) async fn collect_status_with_coverage(&self) -> Option<Box<Snapshot>> {
        let mut snapshot = self.collect_status().await?;
        let envoy_hosts = self.config.borrow().snapshots.envoy_hosts.clone();
        if snapshot.status.local.followed.is_empty() && envoy_hosts.is_empty() {
            return Some(snapshot);
        }
        let generated = self.config.borrow().generated.clone();
        let inspector = Arc::clone(&self.inspector);
        let mut probed = Vec::new();
        let mut followed = snapshot.status.local.followed.iter();
        if followed.any(|proxy| proxy.kind == "nginx" && proxy.state == "trial") {
            let request = self.gossip.send_and_await_reply(Command::ProbedOrigins);
            probed = request.await?;
        }
        let evaluate = move || {
            let last_status = |check| {
                let traced = inspector.statistics.trace(check)?;
                traced.probes.last()?.phases.status
            };
            probed.retain(|(check, _)| matches!(last_status(*check), Some(300..400)));
            let redirected = probed.iter().map(|(_, name)| &**name).collect();
            generated.add_coverage(&inspector.table, &redirected, &mut snapshot.status);
            for hosts in &envoy_hosts {
                hosts.add_unchecked_hosts(&inspector.table, &mut snapshot.status);
            }
            snapshot
        };
        tokio::task::spawn_blocking(evaluate).await.ok()
    }
}

/// Limits the work that the clients of the route cause.
pub(crate) struct OutageService {
    /// The earliest start of the next round of requests to the members.
    pub(super) next_round: Mutex<Instant>,
    /// The slots for reports of the whole POP, which hold the members' responses.
    pub(super) rounds: Semaphore,
    /// The slot for building a report, which takes a thread and some memory for each outage.
    pub(super) builder: Arc<Semaphore>,
    /// The last report for all origins that a status page has requested.
    pub(super) for_pages: Mutex<Option<super::outages::SharedReport>>,
}

impl Default for OutageService {
    fn default() -> Self {
        Self {
            next_round: Mutex::new(Instant::now()),
            rounds: Semaphore::new(OUTAGES_REPORTS),
            builder: Arc::new(Semaphore::new(1)),
            for_pages: Mutex::default(),
        }
    }
}
