//! The metrics of one scrape, each with its name, help text and unit.
//!
//! The help texts become the descriptions in `docs/reference/metrics.md`.

mod conditions;
mod local;
mod origins;
mod probes;
mod sources;

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use watchfire_api::{MemberStatus, Status};
use watchfire_core::counters::Counter;
use watchfire_probe::ThreadFault;
use watchfire_wire::NodeId;

use super::native::u64_to_f64;
use super::series::{ExportSelector, ExportedOrigins};
use super::writer::{EncodeResult, FamilyWriter, ms_to_seconds};
use crate::admin::inspector::Inspector;
use crate::clock;
use crate::gossip::status::Snapshot;

/// The values of the `state` label.
const MEMBER_STATES: [&str; 4] = ["alive", "suspect", "dead", "left"];

/// The sources of everything that one scrape exports.
pub(super) struct Page {
    status: Status,
    group_counts: watchfire_host::VerdictCounts,
    counters: Vec<Counter>,
    origins: ExportedOrigins,
    inspector: Arc<Inspector>,
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Page").finish_non_exhaustive()
    }
}

impl Page {
    pub(super) fn new(snapshot: Snapshot, inspector: Arc<Inspector>) -> Self {
        let config = &inspector.initial_config;
        let origins = ExportedOrigins::from_table(
            &inspector.table,
            &snapshot.local_entries,
            &snapshot.departed,
            &ExportSelector::new(NodeId::from_name(&config.name), &snapshot.status),
            &config.metrics_origins,
        );
        Self {
            status: snapshot.status,
            group_counts: snapshot.group_counts,
            counters: snapshot.counters,
            origins,
            inspector,
        }
    }

    fn encode_members(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let members = &self.status.members;
        let count = |which: &dyn Fn(&&MemberStatus) -> bool| members.iter().filter(which).count();
        writer.write_labelled_gauge(
            "members",
            "Number of members that this agent knows, including itself. The `state` label is \
             `alive`, `suspect`, `dead` or `left`.",
            MEMBER_STATES.map(|state| ([("state", state)], count(&|it| it.state == state))),
        )?;
        writer.write_gauges(&[
            (
                "members_draining",
                "Number of members that are draining, which means that they hand their checks over \
                 to other members.",
                count(&|member| member.draining),
            ),
            (
                "members_braked",
                "Number of members whose brake is engaged. These members withhold new Down \
                 verdicts because too many checks are failing at once.",
                count(&|member| member.braked),
            ),
            (
                "members_unable",
                "Number of members that report that they are unable to run probes.",
                count(&|member| !member.prober_healthy),
            ),
        ])
    }

    fn encode_agent_state(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let status = &self.status;
        let build = [("version", &status.version), ("backend", &status.backend)];
        writer.write_labelled_gauge(
            "build_info",
            "Build information, with a constant value of 1. The `version` label is the Watchfire \
             version, and the `backend` label is the I/O backend of the probe threads (io_uring or \
             epoll).",
            [(build, 1)],
        )?;
        writer.write_seconds_gauge(
            "uptime",
            "Time since this agent started, in seconds.",
            u64_to_f64(status.uptime_s),
        )?;
        encode_heartbeat_age(writer, read_heartbeat_age(&self.inspector))?;
        writer.write_seconds_gauge(
            "config_loaded_timestamp",
            "Unix time at which the active configuration was loaded.",
            ms_to_seconds(status.config_loaded_ms),
        )?;
        self.encode_configuration(writer)?;
        sources::encode_sources(&status.origin_sources, writer)?;
        sources::encode_sync_processes(&status.sync_processes, writer)?;
        sources::encode_proxies(status, writer)?;
        let braked = status.braked;
        writer.write_gauges(&[
            (
                "draining",
                "1 if this agent is draining (handing its checks over to other members), otherwise \
                 0.",
                usize::from(status.draining),
            ),
            (
                "servers_disputed",
                "Servers of the local proxies whose own check contradicts the converted check's verdict.",
                status.integrations.iter().map(|integration| integration.disputes.len()).sum(),
            ),
            (
                "config_refused",
                "1 if the agent rejected all or part of the last configuration reload, otherwise \
                 0.",
                usize::from(status.config_error.is_some()),
            ),
            (
                "config_files_held",
                "Number of origins files whose current content the agent has rejected, plus one \
                 for each control plane or followed proxy from which the last fetch failed. The \
                 agent keeps using their last valid content.",
                status.files_held.len(),
            ),
            (
                "braked",
                "1 if this agent's brake is engaged, otherwise 0. The brake withholds new Down \
                 verdicts while too many checks are failing at once.",
                usize::from(braked.is_some()),
            ),
            (
                "checks_held",
                "Number of failing checks that this agent has not marked Down because its brake is \
                 engaged.",
                braked.map_or(0, |braked| braked.held),
            ),
            (
                "prober_healthy",
                "1 if this agent's probe threads are able to run probes, otherwise 0.",
                usize::from(status.prober_ailment.is_none()),
            ),
        ])?;
        let ailments = ThreadFault::ALL.map(|why| {
            let is = status.prober_ailment.as_deref() == Some(why.key());
            ([("cause", why.key())], usize::from(is))
        });
        writer.write_labelled_gauge(
            "prober_unhealthy",
            "1 if this agent cannot run probes for the reason in the `cause` label, otherwise 0. \
             The cause is `ended` (a probe thread exited), `stuck` (a probe thread stopped \
             responding) or `failing` (most probes fail because of local errors).",
            ailments,
        )?;
        self.encode_log_and_history(writer)
    }

    /// Encodes the metrics of the log and the history recorder.
    fn encode_log_and_history(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let recorder = &self.inspector.recorder;
        let (trace_bytes, probes_forgotten) = self.inspector.statistics.trace_size();
        writer.write_counter(
            "log_lines_lost",
            "Log lines that were dropped because the log output could not keep up.",
            self.inspector.dropped_log_counter.dropped_lines() as u64,
        )?;
        writer.write_gauges(&[(
            "recorder_memory_bytes",
            "Memory used by the history of recent transitions and probe results, in bytes.",
            recorder.allocated_bytes() + trace_bytes,
        )])?;
        writer.write_counter(
            "probes_forgotten",
            "Probe results that were omitted from the probe history because a buffer overflowed \
             while the history was being read. Verdicts are not affected.",
            probes_forgotten,
        )?;
        writer.write_counter(
            "happenings_lost",
            "Transitions and votes that were omitted from history and events because the history \
             recorder's queue was full. Verdicts are not affected.",
            recorder.dropped_counts().0,
        )
    }

    /// Encodes the metrics of event delivery.
    fn encode_event_delivery(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let recorder = &self.inspector.recorder;
        let queues = recorder.delivery_queues().iter();
        let counts = Vec::from_iter(queues.map(|it| ([("to", it.name)], it.event_counts())));
        let lost = counts.iter().map(|&(to, (.., lost))| (to, lost));
        writer.write_labelled_counter(
            "events_lost",
            "Events that were dropped because a buffer was full or the destination rejected them. \
             The `to` label is the destination: `file`, `webhook` or `nats`.",
            lost.chain([([("to", "file")], recorder.dropped_counts().1)]),
        )?;
        writer.write_labelled_counter(
            "events_delivered",
            "Events that the destination acknowledged. The `to` label is the destination: \
             `webhook` or `nats`.",
            counts.iter().map(|&(to, (delivered, ..))| (to, delivered)),
        )?;
        writer.write_labelled_gauge(
            "events_waiting",
            "Number of events that are queued for delivery. The `to` label is the destination: \
             `webhook` or `nats`.",
            counts.iter().map(|&(to, (_, waiting, _))| (to, waiting)),
        )
    }

    /// Encodes the active configuration and gossip keys of this agent and the POP.
    fn encode_configuration(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let status = &self.status;
        let mine = status.generations.iter();
        let mut mine = mine.filter(|it| it.members.contains(&status.node));
        let digest = mine.next().map_or("", |it| it.digest.as_str());
        writer.write_labelled_gauge(
            "config_info",
            "Configuration information, with a constant value of 1. The `digest` label is a hash \
             of the checks that this agent can probe, so members with the same checks have the \
             same digest.",
            [([("digest", digest)], 1)],
        )?;
        let live_members: usize = status.generations.iter().map(|it| it.members.len()).sum();
        let newest = status.generations.first();
        let behind = newest.map_or(0, |newest| live_members - newest.members.len());
        let for_s = newest
            .filter(|_| behind > 0)
            .map_or(0, |newest| newest.for_s);
        writer.write_gauges(&[(
            "members_behind",
            "Number of live members whose set of checks differs from the newest configuration in \
             the POP.",
            behind,
        )])?;
        writer.write_seconds_gauge(
            "members_behind_age",
            "Time since the newest configuration appeared in the POP, in seconds, or 0 if every \
             live member has that configuration.",
            u64_to_f64(for_s),
        )?;
        let labels = |id: u32, used: &str| [("key", id.to_string()), ("use", used.to_owned())];
        let seals = status.keys.seals.map(|id| (labels(id, "seal"), 1));
        let opens = status.keys.opens.iter().map(|&id| (labels(id, "open"), 1));
        writer.write_labelled_gauge(
            "key_info",
            "Gossip encryption keys that this agent has loaded, with a constant value of 1. The \
             `key` label is the key ID. The `use` label is `seal` for the key that encrypts, and \
             `open` for each key that decrypts.",
            seals.into_iter().chain(opens),
        )?;
        let members = status.keys.known.iter().flat_map(|it| {
            let uses = [("seal", it.seals.len()), ("open", it.opens.len())];
            uses.map(|(used, count)| (labels(it.key, used), count))
        });
        writer.write_labelled_gauge(
            "key_members",
            "Number of live members that use each gossip encryption key. The `key` label is the \
             key ID. The `use` label is `seal` for encryption and `open` for decryption.",
            members,
        )
    }

    /// Encodes the counters that the protocol core and the gossip thread declare. Counters of the
    /// same family become one labelled metric.
    fn encode_protocol_counters(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let all = &self.counters;
        for counter in all.iter().filter(|counter| counter.family.is_none()) {
            writer.write_counter(counter.name, counter.help, counter.count)?;
        }
        let labelled = || all.iter().filter_map(|it| Some((it.family?, it)));
        let mut written = Vec::new();
        for (family, first) in labelled() {
            if !written.contains(&family.name) {
                written.push(family.name);
                let members = labelled().filter(|(it, _)| it.name == family.name);
                let counts = members.map(|(it, counter)| ([(it.label, it.value)], counter.count));
                writer.write_labelled_counter(family.name, first.help, counts)?;
            }
        }
        Ok(())
    }

    fn encode_timings(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        writer.write_seconds_metric(
            "transition_to_table",
            "Time from a verdict change on the check's owner until the change is written to this \
             agent's table, in seconds. The measurement includes any clock offset between the two \
             servers.",
            &self.inspector.timings.transition_to_table,
        )?;
        writer.write_seconds_metric(
            "takeover_gap",
            "Time from when a member was first suspected of having failed until this agent \
             published a verdict for a check that it took over from that member, in seconds.",
            &self.inspector.timings.takeover_gap,
        )?;
        writer.write_cpu_time(
            "gossip_cpu",
            "CPU time used by the gossip thread, in seconds. If the thread uses more than 5% of \
             one core, the agent throttles replication over TCP.",
            self.status.gossip_cpu_us,
        )?;
        writer.write_seconds_metric(
            "gossip_turn",
            "Duration of each iteration of the gossip loop, in seconds. Messages from other \
             members wait while an iteration is running.",
            &self.inspector.timings.loop_iteration,
        )
    }
}

/// Returns the age of the table's heartbeat, in seconds.
pub(super) fn read_heartbeat_age(inspector: &Inspector) -> f64 {
    u64_to_f64(inspector.table.freshness(clock::now_ns()).age_ns) / 1e9
}

fn encode_heartbeat_age(writer: &mut FamilyWriter<'_, '_>, age_s: f64) -> EncodeResult {
    writer.write_seconds_gauge(
        "table_heartbeat_age",
        "Time since this agent last updated the heartbeat of its shared-memory table, in seconds. \
         By default, proxies treat the table as stale after 3 seconds.",
        age_s,
    )
}

/// A reduced scrape result that is served while the gossip thread is unresponsive. It contains only
/// the age of the table's heartbeat, in seconds.
#[derive(Debug)]
pub(super) struct FallbackPage(pub(super) f64);

impl Collector for FallbackPage {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> EncodeResult {
        encode_heartbeat_age(&mut FamilyWriter(&mut encoder), self.0)
    }
}

impl Collector for Page {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> EncodeResult {
        let writer = &mut FamilyWriter(&mut encoder);
        self.encode_agent_state(writer)?;
        local::encode(&self.status.local, writer)?;
        conditions::encode(&self.status.local, writer)?;
        self.encode_event_delivery(writer)?;
        self.encode_members(writer)?;
        self.encode_origin_counts(writer)?;
        self.encode_per_origin_series(writer)?;
        self.encode_overrides(writer)?;
        self.encode_probe_stats(writer)?;
        self.encode_timings(writer)?;
        self.encode_protocol_counters(writer)
    }
}
