//! The metrics of one scrape, each with its name, help text and unit.
//!
//! The help texts become the descriptions in `docs/reference/metrics.md`.

mod origins;
mod probes;
mod sources;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use watchfire_api::Status;
use watchfire_core::counters::Counter;
use watchfire_probe::{Ailment, Stats};

use super::put::{Done, Put, integer, microseconds, milliseconds, nanoseconds, whole};
use super::series::{AllSeries, Speaker};
use crate::admin::inspector::Inspector;
use crate::clock;
use crate::gossip::Timings;
use crate::gossip::status::Snapshot;

/// The values of the `state` label.
const MEMBER_STATES: [&str; 4] = ["alive", "suspect", "dead", "left"];

/// A snapshot of everything that one scrape exports.
#[derive(Debug)]
pub(super) struct Page {
    status: Status,
    counted: Vec<Counter>,
    stats: Stats,
    cpu_us: u64,
    timings: Timings,
    origins: AllSeries,
    heartbeat_age_ns: u64,
    lines_lost: u64,
    recorder_bytes: usize,
    probes_forgotten: u64,
    happenings_lost: u64,
    /// The delivered, queued and lost events of each destination.
    events: Vec<(&'static str, (u64, u64, u64))>,
}

impl Page {
    pub(super) fn new(snapshot: Snapshot, inspector: &Inspector) -> Self {
        let Snapshot { status, counted } = snapshot;
        let (happenings_lost, unwritten) = inspector.recorder.lost();
        let posts = inspector.recorder.posts().iter();
        let events = posts.map(|post| (post.name, post.counts()));
        Self {
            stats: inspector.statistics.sum(),
            cpu_us: inspector.statistics.cpu_us(),
            timings: inspector.timings.clone(),
            origins: AllSeries::read(
                &inspector.table,
                &Speaker::of(inspector.me, &status),
                &inspector.chosen,
            ),
            heartbeat_age_ns: inspector.table.freshness(clock::now_ns()).age_ns,
            lines_lost: inspector.dropped_log_lines(),
            recorder_bytes: inspector.history_memory_bytes(),
            probes_forgotten: inspector.statistics.trace_size().1,
            happenings_lost,
            events: events.chain([("file", (0, 0, unwritten))]).collect(),
            status,
            counted,
        }
    }

    fn members(&self, put: &mut Put<'_, '_>) -> Done {
        let members = &self.status.members;
        let count = |which: &dyn Fn(&&watchfire_api::MemberStatus) -> bool| {
            members.iter().filter(which).count()
        };
        let states = MEMBER_STATES.map(|state| (state, count(&|member| member.state == state)));
        put.by_label(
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
        put.gauges(&remarks)
    }

    fn agent(&self, put: &mut Put<'_, '_>) -> Done {
        let status = &self.status;
        let build = [
            ("version", status.version.as_str()),
            ("backend", status.backend.as_str()),
        ];
        put.labelled(
            "build_info",
            "Build information, with a constant value of 1. The `version` label is the Watchfire \
             version, and the `backend` label is the I/O backend of the probe threads (io_uring or \
             epoll).",
            &[(build, 1)],
        )?;
        put.seconds(
            "uptime",
            "Time since this agent started, in seconds.",
            whole(status.uptime_s),
        )?;
        heartbeat_age(put, self.heartbeat_age_ns)?;
        put.seconds(
            "config_loaded_timestamp",
            "Unix time at which the active configuration was loaded.",
            milliseconds(status.config_loaded_ms),
        )?;
        self.configuration(put)?;
        sources::encode(&status.origin_sources, put)?;
        let braked = status.braked;
        put.gauges(&[
            (
                "draining",
                "1 if this agent is draining (handing its checks over to other members), otherwise \
                 0.",
                usize::from(status.draining),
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
        let ailments = Ailment::ALL.map(|why| {
            let is = status.prober_ailment.as_deref() == Some(why.key());
            (why.key(), usize::from(is))
        });
        put.by_label(
            "prober_unhealthy",
            "1 if this agent cannot run probes for the reason in the `cause` label, otherwise 0. \
             The cause is `ended` (a probe thread exited), `stuck` (a probe thread stopped \
             responding) or `failing` (most probes fail because of local errors).",
            "cause",
            &ailments,
        )?;
        self.records(put)
    }

    /// Encodes the metrics of the log and the history recorder.
    fn records(&self, put: &mut Put<'_, '_>) -> Done {
        put.count(
            "log_lines_lost",
            "Log lines that were dropped because the log output could not keep up.",
            self.lines_lost,
        )?;
        put.gauges(&[(
            "recorder_memory_bytes",
            "Memory used by the history of recent transitions and probe results, in bytes.",
            self.recorder_bytes,
        )])?;
        put.count(
            "probes_forgotten",
            "Probe results that were omitted from the probe history because a buffer overflowed \
             while the history was being read. Verdicts are not affected.",
            self.probes_forgotten,
        )?;
        put.count(
            "happenings_lost",
            "Transitions and votes that were omitted from history and events because the history \
             recorder's queue was full. Verdicts are not affected.",
            self.happenings_lost,
        )
    }

    /// Encodes the metrics of event delivery.
    fn events(&self, put: &mut Put<'_, '_>) -> Done {
        let all = self.events.iter();
        let lost: Vec<_> = all
            .map(|(to, (_, _, lost))| ([("to", *to)], *lost))
            .collect();
        put.counts(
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
        put.counts(
            "events_delivered",
            "Events that the destination acknowledged. The `to` label is the destination: \
             `webhook` or `nats`.",
            &delivered,
        )?;
        let waiting: Vec<_> = sent
            .map(|(to, (_, waiting, _))| (*to, usize::try_from(*waiting).unwrap_or(usize::MAX)))
            .collect();
        put.by_label(
            "events_waiting",
            "Number of events that are queued for delivery. The `to` label is the destination: \
             `webhook` or `nats`.",
            "to",
            &waiting,
        )
    }

    /// Encodes the active configuration and gossip keys of this agent and the POP.
    fn configuration(&self, put: &mut Put<'_, '_>) -> Done {
        let status = &self.status;
        let mine = status.generations.iter();
        let mut mine = mine.filter(|it| it.members.contains(&status.node));
        let digest = mine.next().map_or("", |it| it.digest.as_str());
        put.labelled(
            "config_info",
            "Configuration information, with a constant value of 1. The `digest` label is a hash \
             of the checks that this agent can probe, so members with the same checks have the \
             same digest.",
            &[([("digest", digest)], 1)],
        )?;
        let living: usize = status.generations.iter().map(|it| it.members.len()).sum();
        let newest = status.generations.first();
        let behind = newest.map_or(0, |newest| living - newest.members.len());
        let for_s = newest
            .filter(|_| behind > 0)
            .map_or(0, |newest| newest.for_s);
        put.gauges(&[(
            "members_behind",
            "Number of live members whose set of checks differs from the newest configuration in \
             the POP.",
            behind,
        )])?;
        put.seconds(
            "members_behind_age",
            "Time since the newest configuration appeared in the POP, in seconds, or 0 if every \
             live member has that configuration.",
            whole(for_s),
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
        put.labelled(
            "key_info",
            "Gossip encryption keys that this agent has loaded, with a constant value of 1. The \
             `key` label is the key ID. The `use` label is `seal` for the key that encrypts, and \
             `open` for each key that decrypts.",
            &keys,
        )?;
        let known = status.keys.known.iter();
        let known: Vec<_> = known.map(|it| (it.key.to_string(), it)).collect();
        let members = known.iter().flat_map(|(id, it)| {
            [("seal", &it.seals), ("open", &it.opens)]
                .map(|(used, names)| ([("key", id.as_str()), ("use", used)], integer(names.len())))
        });
        put.labelled(
            "key_members",
            "Number of live members that use each gossip encryption key. The `key` label is the \
             key ID. The `use` label is `seal` for encryption and `open` for decryption.",
            &members.collect::<Vec<_>>(),
        )
    }

    /// Encodes the counters that the core and the gossip thread declare.
    fn counted(&self, put: &mut Put<'_, '_>) -> Done {
        let all = &self.counted;
        for counter in all.iter().filter(|counter| counter.family.is_none()) {
            put.count(counter.name, counter.help, counter.count)?;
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
            put.counts(family.name, members[0].help, &counts)?;
        }
        Ok(())
    }

    fn timings(&self, put: &mut Put<'_, '_>) -> Done {
        put.metric(
            "transition_to_table",
            "Time from a verdict change on the check's owner until the change is written to this \
             agent's table, in seconds. The measurement includes any clock offset between the two \
             servers.",
            &self.timings.transition_to_table,
        )?;
        put.metric(
            "takeover_gap",
            "Time from when a member was first suspected of having failed until this agent \
             published a verdict for a check that it took over from that member, in seconds.",
            &self.timings.takeover_gap,
        )?;
        put.count_seconds(
            "gossip_cpu",
            "CPU time used by the gossip thread, in seconds. If the thread uses more than 5% of \
             one core, the agent throttles replication over TCP.",
            microseconds(self.status.gossip_cpu_us),
        )?;
        put.metric(
            "gossip_turn",
            "Duration of each iteration of the gossip loop, in seconds. Messages from other \
             members wait while an iteration is running.",
            &self.timings.turn,
        )
    }
}

fn heartbeat_age(put: &mut Put<'_, '_>, age_ns: u64) -> Done {
    put.seconds(
        "table_heartbeat_age",
        "Time since this agent last updated the heartbeat of its shared-memory table, in seconds. \
         By default, proxies treat the table as stale after 3 seconds.",
        nanoseconds(age_ns),
    )
}

/// The only metric that is exported while the gossip thread is unresponsive.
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
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Done {
        heartbeat_age(&mut Put(&mut encoder), self.heartbeat_age_ns)
    }
}

impl Collector for Page {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Done {
        let put = &mut Put(&mut encoder);
        self.agent(put)?;
        self.events(put)?;
        self.members(put)?;
        self.origins(put)?;
        self.each_origin(put)?;
        self.overrides(put)?;
        self.probes(put)?;
        self.timings(put)?;
        self.counted(put)
    }
}
