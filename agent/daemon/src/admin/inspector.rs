//! Gives request handlers the data that they can read without the gossip thread: the table, probe
//! statistics, the history and the DNS state.

use std::sync::Arc;

use tracing_appender::non_blocking::ErrorCounter;
use watchfire_api::CheckWhy;
use watchfire_config::{AgentConfig, Redacted};
use watchfire_core::counters::Counter;
use watchfire_probe::{CheckSpec, Statistics};
use watchfire_table::Reader;

use crate::credentials::admin_token::AccessLevel;
use crate::dns::{NamesView, address_entry_name_status, name_status};
use crate::gossip::Timings;
use crate::gossip::timeout_advice::build_timeout_advice;
use crate::gossip::why::Explanation;
use crate::history::Recorder;
use crate::reports::IntakeCounters;
use crate::sync_monitor::SyncMonitor;
use crate::{clock, history};

/// The agent state that request handlers can read without querying the gossip thread.
pub(crate) struct Inspector {
    /// The configuration with which the agent has started.
    pub(crate) initial_config: AgentConfig,
    pub(crate) check_host: crate::diagnosis::HostCheck,
    pub(crate) statistics: Statistics,
    pub(crate) timings: Timings,
    pub(crate) table: Reader,
    pub(crate) dropped_log_counter: ErrorCounter,
    pub(crate) recorder: Recorder,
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
        let why = &mut explanation.why;
        let journal = self.recorder.lock_journal();
        let transitions = journal.records_for_origin(&why.origin);
        why.history = transitions.filter(|it| it.since_ms <= until_ms).collect();
        drop(journal);
        for check in why.checks.iter_mut().chain([&mut why.deciding_check]) {
            if let Some(spec) = explanation.specs.get(&check.check) {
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
                if let Some(template) = &explanation.template {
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
        let user_agent = &self.initial_config.probe.user_agent;
        why.sent = spec.kind.redacted_request(user_agent, spec.tls.is_some());
        // If a check has several addresses, each address is probed under its own check ID.
        let mut probed: Vec<_> = spec.parts().map(|part| part.id()).collect();
        if probed.is_empty() {
            probed.push(spec.id());
        }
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

    /// Returns the counters of DNS, of the failure reports and of the integrations' messages.
    pub(crate) fn collect_counters(&self) -> impl Iterator<Item = Counter> {
        let dns_counts = self.names.query_counters();
        let dns = [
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
        let rejected = Counter::new(
            "integration_messages_rejected",
            "Messages from proxy integrations that were malformed, too large or from an untrusted user.",
            self.sync_monitor.links.rejected_messages(),
        );
        dns.into_iter()
            .chain(self.reports.snapshot())
            .chain([rejected])
    }
}
