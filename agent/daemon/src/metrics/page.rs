//! The metrics of one scrape, each with its name, help text and unit.
//!
//! The help texts become the descriptions in `docs/reference/metrics.md`.

mod conditions;
mod local;
mod origins;
mod probes;
mod sources;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use watchfire_api::Status;
use watchfire_core::counters::Counter;
use watchfire_probe::{Stats, ThreadFault};

use super::native::{u64_to_f64, us_to_seconds};
use super::series::{ExportSelector, ExportedOrigins};
use super::writer::{EncodeResult, FamilyWriter, ms_to_seconds, ns_to_seconds, saturating_i64};
use crate::admin::inspector::Inspector;
use crate::clock;
use crate::gossip::Timings;
use crate::gossip::status::Snapshot;
use crate::labels::Labels;

/// The values of the `state` label.
const MEMBER_STATES: [&str; 4] = ["alive", "suspect", "dead", "left"];

/// A snapshot of everything that one scrape exports.
#[derive(Debug)]
pub(super) struct Page {
    status: Status,
    group_counts: watchfire_host::VerdictCounts,
    counters: Vec<Counter>,
    stats: Stats,
    cpu_us: u64,
    timings: Timings,
    origins: ExportedOrigins,
    labels: Labels,
    heartbeat_age_ns: u64,
    lines_lost: u64,
    recorder_bytes: usize,
    probes_forgotten: u64,
    history_entries_lost: u64,
    /// The name of each event destination, with its numbers of delivered, queued and lost events.
    events: Vec<(&'static str, (u64, u64, u64))>,
}

impl Page {
    pub(super) fn new(snapshot: Snapshot, inspector: &Inspector) -> Self {
        let Snapshot {
            status,
            counters,
            local_entries,
            departed,
            group_counts,
            ..
        } = snapshot;
        let (history_entries_lost, unwritten) = inspector.recorder.dropped_counts();
        let posts = inspector.recorder.delivery_queues().iter();
        let events = posts.map(|post| (post.name, post.event_counts()));
        Self {
            group_counts,
            stats: inspector.statistics.sum(),
            cpu_us: inspector.statistics.cpu_us(),
            timings: inspector.timings.clone(),
            origins: ExportedOrigins::from_table(
                &inspector.table,
                &local_entries,
                &departed,
                &ExportSelector::new(inspector.node_id, &status),
                &inspector.metrics_origins,
            ),
            labels: inspector.recorder.labels().clone(),
            heartbeat_age_ns: inspector.table.freshness(clock::now_ns()).age_ns,
            lines_lost: inspector.dropped_log_lines(),
            recorder_bytes: inspector.history_memory_bytes(),
            probes_forgotten: inspector.statistics.trace_size().1,
            history_entries_lost,
            events: events.chain([("file", (0, 0, unwritten))]).collect(),
            status,
            counters,
        }
    }

    fn encode_members(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let members = &self.status.members;
        let count = |which: &dyn Fn(&&watchfire_api::MemberStatus) -> bool| {
            members.iter().filter(which).count()
        };
        let states = MEMBER_STATES.map(|state| (state, count(&|member| member.state == state)));
        writer.write_gauge_by_label(
            "members",
            "Number of members that this agent knows, including itself. The `state` label is \
             `alive`, `suspect`, `dead` or `left`.",
            "state",
            &states,
        )?;
        let remarks = [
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
        ];
        writer.write_gauges(&remarks)
    }

    fn encode_agent_state(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let status = &self.status;
        let build = [
            ("version", status.version.as_str()),
            ("backend", status.backend.as_str()),
        ];
        writer.write_labelled_gauge(
            "build_info",
            "Build information, with a constant value of 1. The `version` label is the Watchfire \
             version, and the `backend` label is the I/O backend of the probe threads (io_uring or \
             epoll).",
            &[(build, 1)],
        )?;
        writer.write_seconds_gauge(
            "uptime",
            "Time since this agent started, in seconds.",
            u64_to_f64(status.uptime_s),
        )?;
        encode_heartbeat_age(writer, self.heartbeat_age_ns)?;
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
            (why.key(), usize::from(is))
        });
        writer.write_gauge_by_label(
            "prober_unhealthy",
            "1 if this agent cannot run probes for the reason in the `cause` label, otherwise 0. \
             The cause is `ended` (a probe thread exited), `stuck` (a probe thread stopped \
             responding) or `failing` (most probes fail because of local errors).",
            "cause",
            &ailments,
        )?;
        self.encode_log_and_history(writer)
    }

    /// Encodes the metrics of the log and the history recorder.
    fn encode_log_and_history(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        writer.write_counter(
            "log_lines_lost",
            "Log lines that were dropped because the log output could not keep up.",
            self.lines_lost,
        )?;
        writer.write_gauges(&[(
            "recorder_memory_bytes",
            "Memory used by the history of recent transitions and probe results, in bytes.",
            self.recorder_bytes,
        )])?;
        writer.write_counter(
            "probes_forgotten",
            "Probe results that were omitted from the probe history because a buffer overflowed \
             while the history was being read. Verdicts are not affected.",
            self.probes_forgotten,
        )?;
        writer.write_counter(
            "happenings_lost",
            "Transitions and votes that were omitted from history and events because the history \
             recorder's queue was full. Verdicts are not affected.",
            self.history_entries_lost,
        )
    }

    /// Encodes the metrics of event delivery.
    fn encode_event_delivery(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let all = self.events.iter();
        let lost: Vec<_> = all
            .map(|(to, (_, _, lost))| ([("to", *to)], *lost))
            .collect();
        writer.write_labelled_counter(
            "events_lost",
            "Events that were dropped because a buffer was full or the destination rejected them. \
             The `to` label is the destination: `file`, `webhook` or `nats`.",
            &lost,
        )?;
        let sent = self.events.iter().filter(|(to, _)| *to != "file");
        let delivered: Vec<_> = sent
            .clone()
            .map(|(to, (delivered, ..))| ([("to", *to)], *delivered))
            .collect();
        writer.write_labelled_counter(
            "events_delivered",
            "Events that the destination acknowledged. The `to` label is the destination: \
             `webhook` or `nats`.",
            &delivered,
        )?;
        let waiting: Vec<_> = sent
            .map(|(to, (_, waiting, _))| (*to, usize::try_from(*waiting).unwrap_or(usize::MAX)))
            .collect();
        writer.write_gauge_by_label(
            "events_waiting",
            "Number of events that are queued for delivery. The `to` label is the destination: \
             `webhook` or `nats`.",
            "to",
            &waiting,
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
            &[([("digest", digest)], 1)],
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
        let opens = status.keys.opens.iter().map(|id| (*id, "open"));
        let keys = status
            .keys
            .seals
            .iter()
            .map(|id| (*id, "seal"))
            .chain(opens);
        let keys: Vec<_> = keys.map(|(id, used)| ((id.to_string()), used)).collect();
        let keys: Vec<_> = keys
            .iter()
            .map(|(id, used)| ([("key", id.as_str()), ("use", *used)], 1))
            .collect();
        writer.write_labelled_gauge(
            "key_info",
            "Gossip encryption keys that this agent has loaded, with a constant value of 1. The \
             `key` label is the key ID. The `use` label is `seal` for the key that encrypts, and \
             `open` for each key that decrypts.",
            &keys,
        )?;
        let known = status.keys.known.iter();
        let known: Vec<_> = known.map(|it| (it.key.to_string(), it)).collect();
        let members = known.iter().flat_map(|(id, it)| {
            [("seal", &it.seals), ("open", &it.opens)].map(|(used, names)| {
                (
                    [("key", id.as_str()), ("use", used)],
                    saturating_i64(names.len()),
                )
            })
        });
        writer.write_labelled_gauge(
            "key_members",
            "Number of live members that use each gossip encryption key. The `key` label is the \
             key ID. The `use` label is `seal` for encryption and `open` for decryption.",
            &members.collect::<Vec<_>>(),
        )
    }

    /// Encodes the counters that the protocol core and the gossip thread declare. Counters of the
    /// same family become one labelled metric.
    fn encode_protocol_counters(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        let all = &self.counters;
        for counter in all.iter().filter(|counter| counter.family.is_none()) {
            writer.write_counter(counter.name, counter.help, counter.count)?;
        }
        let mut families: Vec<&str> = Vec::new();
        for family in all.iter().filter_map(|counter| counter.family) {
            if families.contains(&family.name) {
                continue;
            }
            families.push(family.name);
            let of_it =
                |counter: &&Counter| counter.family.is_some_and(|it| it.name == family.name);
            let members: Vec<&Counter> = all.iter().filter(of_it).collect();
            let counts: Vec<_> = members
                .iter()
                .filter_map(|counter| {
                    let family = counter.family?;
                    Some(([(family.label, family.value)], counter.count))
                })
                .collect();
            writer.write_labelled_counter(family.name, members[0].help, &counts)?;
        }
        Ok(())
    }

    fn encode_timings(&self, writer: &mut FamilyWriter<'_, '_>) -> EncodeResult {
        writer.write_seconds_metric(
            "transition_to_table",
            "Time from a verdict change on the check's owner until the change is written to this \
             agent's table, in seconds. The measurement includes any clock offset between the two \
             servers.",
            &self.timings.transition_to_table,
        )?;
        writer.write_seconds_metric(
            "takeover_gap",
            "Time from when a member was first suspected of having failed until this agent \
             published a verdict for a check that it took over from that member, in seconds.",
            &self.timings.takeover_gap,
        )?;
        writer.write_seconds_counter(
            "gossip_cpu",
            "CPU time used by the gossip thread, in seconds. If the thread uses more than 5% of \
             one core, the agent throttles replication over TCP.",
            us_to_seconds(self.status.gossip_cpu_us),
        )?;
        writer.write_seconds_metric(
            "gossip_turn",
            "Duration of each iteration of the gossip loop, in seconds. Messages from other \
             members wait while an iteration is running.",
            &self.timings.loop_iteration,
        )
    }
}

fn encode_heartbeat_age(writer: &mut FamilyWriter<'_, '_>, age_ns: u64) -> EncodeResult {
    writer.write_seconds_gauge(
        "table_heartbeat_age",
        "Time since this agent last updated the heartbeat of its shared-memory table, in seconds. \
         By default, proxies treat the table as stale after 3 seconds.",
        ns_to_seconds(age_ns),
    )
}

/// A reduced scrape result that is served while the gossip thread is unresponsive. It contains only
/// the age of the table's heartbeat.
#[derive(Debug)]
pub(super) struct FallbackPage {
    heartbeat_age_ns: u64,
}

impl FallbackPage {
    pub(super) fn new(inspector: &Inspector) -> Self {
        Self {
            heartbeat_age_ns: inspector.table.freshness(clock::now_ns()).age_ns,
        }
    }
}

impl Collector for FallbackPage {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> EncodeResult {
        encode_heartbeat_age(&mut FamilyWriter(&mut encoder), self.heartbeat_age_ns)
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
