//! Gives request handlers the data that they can read without the gossip thread: the table, probe
//! statistics, the history and the DNS state.

use std::sync::Arc;

use tracing_appender::non_blocking::ErrorCounter;
use watchfire_api::CheckWhy;
use watchfire_config::{AgentConfig, MetricsOrigins, Redacted};
use watchfire_core::counters::Counter;
use watchfire_probe::{CheckSpec, Statistics};
use watchfire_table::Reader;
use watchfire_wire::NodeId;

use crate::credentials::admin_token::AccessLevel;
use crate::dns::{NamesView, address_entry_name_status, name_status, summarize_names};
use crate::gossip::Timings;
use crate::gossip::status::Snapshot;
use crate::gossip::timeout_advice::build_timeout_advice;
use crate::gossip::why::Explanation;
use crate::history::Recorder;
use crate::reports::IntakeCounters;
use crate::sync_monitor::SyncMonitor;
use crate::{clock, history};

/// The agent state that request handlers can read without querying the gossip thread.
pub(crate) struct Inspector {
    pub(crate) node_id: NodeId,
    /// The configuration with which the agent has started.
    pub(crate) initial_config: AgentConfig,
    pub(crate) check_host: crate::diagnosis::HostCheck,
    pub(crate) statistics: Statistics,
    pub(crate) timings: Timings,
    pub(crate) table: Reader,
    /// The patterns in `metrics.origins`, which select the origins that have per-origin metrics
    /// even while they are Up.
    pub(crate) metrics_origins: MetricsOrigins,
    pub(crate) dropped_log_counter: ErrorCounter,
    pub(crate) recorder: Recorder,
    /// The `User-Agent` header value that HTTP probes send.
    pub(crate) user_agent: String,
    pub(crate) names: NamesView,
    pub(crate) reports: Arc<IntakeCounters>,
    pub(crate) sync_monitor: SyncMonitor,
}

impl Inspector {
    /// Adds the origin's recorded transitions, probes and DNS state to `explanation`. Omits
    /// transitions and probes after `until_ms`, a Unix time in milliseconds. The values of a check's
    /// query are shown only to a caller with the `access` to make changes.
    pub(crate) fn add_history(
        &self,
        explanation: &mut Explanation,
        until_ms: u64,
        access: AccessLevel,
    ) {
        let Explanation {
            why,
            specs,
            template,
            ..
        } = explanation;
        let journal = self.recorder.lock_journal();
        let transitions = journal.records_for_origin(&why.origin);
        why.history = transitions.filter(|it| it.since_ms <= until_ms).collect();
        drop(journal);
        for check in why.checks.iter_mut().chain([&mut why.deciding_check]) {
            if let Some(spec) = specs.get(&check.check) {
                self.add_probe_history(check, spec, until_ms);
                match access {
                    AccessLevel::Change => check.definition = spec.to_string(),
                    // A response can repeat the query, as in a `Link` header.
                    AccessLevel::Read => {
                        let responses = check.answers.iter_mut().map(|answer| &mut answer.head);
                        for head in responses.chain(&mut check.sent) {
                            *head = Redacted(head).to_string();
                        }
                    }
                }
                if let Some(template) = template {
                    check.resolved =
                        address_entry_name_status(&self.names.lock_resolutions(), template, spec);
                }
            }
        }
    }

    /// Adds the DNS state, the request, and the probes up to `until_ms` of the check `spec` to
    /// `why`.
    fn add_probe_history(&self, why: &mut CheckWhy, spec: &CheckSpec, until_ms: u64) {
        let last = |part: &CheckSpec| {
            let traced = self.statistics.trace(part.id())?;
            Some(traced.probes.last()?.cause.key().to_owned())
        };
        why.resolved = name_status(&self.names.lock_resolutions(), spec, last);
        why.sent = spec
            .kind
            .redacted_request(&self.user_agent, spec.tls.is_some());
        // If a check has several addresses, each address is probed under its own check ID.
        let parts: Vec<_> = spec.parts().map(|part| part.id()).collect();
        let probed = if parts.is_empty() {
            vec![spec.id()]
        } else {
            parts
        };
        let zero_ms = clock::wall_ms_at_monotonic_zero();
        for id in probed {
            if let Some(traced) = self.statistics.trace(id) {
                let (mut probes, answers) = history::trace_to_api_records(traced, zero_ms);
                probes.retain(|it| it.at_ms <= until_ms);
                // Timeout advice is computed per address, because round-trip times differ.
                if why.timeout_advice.is_none() {
                    why.timeout_advice = build_timeout_advice(spec, &probes);
                }
                why.probes.extend(probes);
                why.answers.extend(answers);
            }
        }
        why.probes.sort_by_key(|it| it.at_ms);
        why.answers.retain(|it| it.at_ms <= until_ms);
        why.answers.sort_by_key(|it| it.at_ms);
    }

    /// Adds the state of host name resolution and the DNS query counters to `snapshot`.
    pub(crate) fn add_dns_status(&self, snapshot: &mut Snapshot) {
        let status = &mut snapshot.status;
        status.names = summarize_names(&self.names.lock_resolutions());
        let dns_counts = self.names.query_counters();
        let counters = [
            Counter::new(
                "name_queries",
                "DNS queries sent. Each name and record type counts as one query, and \
                 retransmissions are not counted.",
                dns_counts.queries,
            ),
            Counter::new(
                "name_queries_failed",
                "DNS queries that timed out or returned an error. After such a failure, the agent \
                 keeps using the name's previous addresses.",
                dns_counts.failed,
            ),
            Counter::new(
                "name_queries_missing",
                "DNS responses which reported that a name does not exist or has no address.",
                dns_counts.missing,
            ),
            Counter::new(
                "name_changes",
                "DNS responses that changed the addresses of a name.",
                dns_counts.changed,
            ),
        ];
        let by_name = counters.iter().map(|it| (it.name.to_owned(), it.count));
        status.counters.extend(by_name);
        snapshot.counters.extend(counters);
    }

    /// Adds the counters of the failure reports socket to `snapshot`.
    pub(crate) fn add_report_counters(&self, snapshot: &mut Snapshot) {
        let rejected = watchfire_core::counters::Counter::new(
            "integration_messages_rejected",
            "Messages from proxy integrations that were malformed, too large or from an untrusted user.",
            self.sync_monitor.links.rejected_messages(),
        );
        for counter in self.reports.snapshot().chain([rejected]) {
            let counters = &mut snapshot.status.counters;
            counters.insert(counter.name.to_owned(), counter.count);
            snapshot.counters.push(counter);
        }
    }

    /// Returns the memory used by the transition history and the probe history, in bytes.
    pub(crate) fn history_memory_bytes(&self) -> usize {
        self.recorder.allocated_bytes() + self.statistics.trace_size().0
    }

    /// Returns the number of log lines that were dropped because the log output was too slow.
    pub(crate) fn dropped_log_lines(&self) -> u64 {
        u64::try_from(self.dropped_log_counter.dropped_lines()).unwrap_or(u64::MAX)
    }
}
