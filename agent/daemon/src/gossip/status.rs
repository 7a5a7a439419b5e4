//! Collects the gossip thread's state and counters for `watchfire status` and the metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hdrhistogram::Histogram;
use watchfire_api::{Braked, Generation, KeyStatus, KeysStatus, Latency, Status};
use watchfire_core::counters::Counter;
use watchfire_core::gate::Sealing;
use watchfire_core::node::Node;
use watchfire_core::swim::{Member, State};
use watchfire_host::{Host, VerdictCounts};
use watchfire_probe::{KIND_KEYS, Stats};
use watchfire_table::{Entry, FileStorage};
use watchfire_wire::{CheckId, NodeId, Reason, Unmeasured};

use super::driver::GossipDriver;
use super::members::member_statuses;
use super::{local, overrides, reports};
use crate::clock;
use crate::limits::ORIGIN_SERIES;

/// An agent's status, and the descriptions of its counters.
pub(crate) struct Snapshot {
    pub(crate) status: Status,
    /// The counters with their help texts, for the metrics.
    pub(crate) counters: Vec<Counter>,
    /// The local entry and the POP's entry of each origin that is Down on this server alone.
    pub(crate) local_entries: BTreeMap<Vec<u8>, (Entry, Entry)>,
    /// The table entries that `status` does not count: the groups of service discovery, and `departed`.
    pub(crate) groups: BTreeSet<Arc<str>>,
    /// The entries of the origins that have left a polled list. They have no metrics.
    pub(crate) departed: BTreeSet<Arc<str>>,
    pub(crate) group_counts: VerdictCounts,
}

/// Builds the part of the status that the gossip thread knows. The control thread adds the rest.
pub(super) fn build_snapshot(driver: &mut GossipDriver, generations: Vec<Generation>) -> Snapshot {
    let prober = driver.prober.statistics();
    let (stats, cancelled) = (prober.sum(), prober.cancelled_probes());
    let mut counters = collect_counters(driver);
    counters.extend((driver.host).count_probes_by_cause(stats.measured(), cancelled));
    let host = &driver.host;
    let (node, catalogue) = (host.node(), host.catalogue());
    let tally = host.publisher().verdict_counts();
    let departed = list_departed_entries(driver);
    let mut groups = catalogue.group_entries();
    let count = |names: &mut dyn Iterator<Item = &Arc<str>>| {
        (host.publisher()).verdict_counts_of(names.map(|name| &**name))
    };
    let group_counts = count(&mut groups.difference(&departed));
    groups.extend(departed.iter().cloned());
    let uncounted = match departed.is_empty() {
        true => group_counts,
        false => count(&mut groups.iter()),
    };
    let (certificates, certificates_left_out) = earliest_certificate_expiries(host);
    let mut local = local::describe(driver, ORIGIN_SERIES, |name| !departed.contains(name));
    local.scheduled_probes_per_hour = Some(catalogue.scheduled_probes_per_hour());
    local.foreign_probes_per_hour = Some(host.foreign_probes_per_hour());
    local.measured_probes_per_hour = node.measured_probes_per_hour();
    local.checks_to_hand_over = node.count_checks_to_hand_over(crate::clock::now());
    local.duplicate_names = super::conditions::list_duplicate_names(node);
    local.rejected_senders = driver.rejected_senders.list();
    let status = Status {
        version: crate::version::VERSION.to_owned(),
        node: driver.name.clone(),
        node_id: NodeId::from_name(&driver.name).to_string(),
        epoch: node.actor().epoch,
        uptime_s: driver.uptime_s(),
        draining: driver.draining,
        braked: brake_status(node),
        members: member_statuses(node),
        origins: catalogue.origin_count().saturating_sub(groups.len()),
        checks: catalogue.check_count(),
        checks_refused: catalogue.refused_check_count(),
        checks_probed: node.probed_checks().count(),
        up: tally.up.saturating_sub(uncounted.up),
        down: tally.down.saturating_sub(uncounted.down),
        unknown: tally.unknown.saturating_sub(uncounted.unknown),
        origins_draining: tally.draining.saturating_sub(uncounted.draining),
        origins_forced: tally.forced.saturating_sub(uncounted.forced),
        origins_forced_over_down: tally
            .forced_over_down
            .saturating_sub(uncounted.forced_over_down),
        joins_others: driver.expects_peers,
        references: Vec::from_iter(catalogue.reference_names().map(ToString::to_string)),
        overrides: overrides::summarize_overrides(host),
        evictions: overrides::active_evictions(host),
        evicted: overrides::own_eviction(host),
        digest: format!("{:016x}", node.digest()),
        slots: node.store().len(),
        places_used: stats.slots,
        places_waiting: stats.waiting,
        interval_stretch_percent: host.probes().stretch().percent(),
        gossip_cpu_us: u64::try_from(clock::thread_cpu_time().as_micros()).unwrap_or(u64::MAX),
        backend: driver.prober.backend().to_string(),
        reported_while_up: reports::origins_reported_while_up(host),
        local,
        generations,
        keys: key_status(node.keys(), node.members()),
        certificates,
        certificates_left_out,
        prober_ailment: prober.fault().map(|reason| reason.key().to_owned()),
        ..Status::default()
    };
    let local_entries = host.publisher().local_entries();
    let local_entries =
        local_entries.map(|(name, local, shared)| (name.as_bytes().to_vec(), (local, shared)));
    Snapshot {
        status,
        counters,
        local_entries: local_entries.collect(),
        groups,
        departed,
        group_counts,
    }
}

/// Returns the departed origins that the table has, with their address entries.
fn list_departed_entries(driver: &GossipDriver) -> BTreeSet<Arc<str>> {
    let catalogue = driver.host.catalogue();
    let origins = (driver.departed.iter()).filter(|name| catalogue.checks_of(name).is_some());
    let entries = origins.flat_map(|name| catalogue.address_entries_of(name).chain([name]));
    entries.cloned().collect()
}

/// Returns the counters of the core, the gossip sockets and the table writer.
fn collect_counters(driver: &GossipDriver) -> Vec<Counter> {
    let mut counted = driver.host.node().counters_with_help();
    counted.extend([
        Counter::new(
            "datagrams_unsent",
            "Gossip datagrams that could not be sent, for example because the socket's send \
             buffer was full.",
            driver.udp.unsent,
        ),
        Counter::new(
            "bulk_refused",
            "TCP connections for bulk replication transfers that were refused because a \
             connection limit was reached or the request was not valid.",
            driver.streams.refused,
        ),
        Counter::new(
            "bulk_paced",
            "Times that bulk replication transfers were delayed because the gossip thread had \
             used up its CPU budget.",
            driver.cpu.throttled_count(),
        ),
        Counter::new(
            "table_writes_failed",
            "Failed writes to the shared-memory table. After a failed write, the table keeps its \
             previous content.",
            driver.host.publisher().failed_write_count(),
        ),
    ]);
    counted.extend(local::counters(driver));
    counted
}

/// Returns the checks that this agent probes, each with the name of one of its origins.
pub(super) fn list_probed(host: &Host<FileStorage>) -> Vec<(CheckId, Arc<str>)> {
    let with_name = |check| {
        let name = host.catalogue().origins_using_check(check).next()?;
        Some((check, Arc::clone(name)))
    };
    host.node().probed_checks().filter_map(with_name).collect()
}

/// Returns whether the agent has joined the POP and, if it has origins, a verdict on one of them.
pub(super) fn is_ready(host: &Host<FileStorage>) -> bool {
    let origins = host.catalogue().origin_count();
    host.node().is_ready() && (origins == 0 || host.publisher().verdict_counts().unknown < origins)
}

/// Returns the earliest certificate expiry times of the origins that this agent probes, in Unix
/// milliseconds by origin name, and the number of checks that were omitted.
fn earliest_certificate_expiries(host: &Host<FileStorage>) -> (BTreeMap<String, u64>, usize) {
    let (soonest, all) = host.probes().earliest_certificate_expiries(ORIGIN_SERIES);
    let left_out = all - soonest.len();
    let mut ends = BTreeMap::new();
    for (end_s, check) in soonest {
        for name in host.catalogue().origins_using_check(check) {
            if ends.len() < ORIGIN_SERIES {
                // The input is sorted, so an origin with several checks keeps its earliest expiry.
                ends.entry(name.to_string()).or_insert(end_s * 1_000);
            }
        }
    }
    (ends, left_out)
}

/// Returns the state of the brake, or `None` if the brake is not engaged.
pub(super) fn brake_status(node: &Node) -> Option<Braked> {
    let (lasts, held) = node.brake_status(clock::now())?;
    Some(Braked {
        for_s: lasts.as_secs(),
        held,
    })
}

/// Summarizes which gossip keys `members` advertise in their profiles, and which keys this agent
/// has (`own`).
pub(super) fn key_status<'a>(
    own: &Sealing,
    members: impl Iterator<Item = &'a Member>,
) -> KeysStatus {
    let mut known: BTreeMap<u32, KeyStatus> = BTreeMap::new();
    let mut dead = BTreeMap::new();
    for member in members {
        let (name, keys) = (&member.profile.name, &member.profile.keys);
        match member.state {
            State::Alive | State::Suspect => {}
            State::Dead => {
                dead.insert(name.clone(), keys.clone());
                continue;
            }
            State::Left => continue,
        }
        for (index, &key) in keys.iter().enumerate() {
            let it = known.entry(key).or_default();
            it.key = key;
            it.opens.push(name.clone());
            if index == 0 {
                it.seals.push(name.clone());
            }
        }
    }
    for it in known.values_mut() {
        it.seals.sort_unstable();
        it.opens.sort_unstable();
    }
    let opens = own.key_ids();
    KeysStatus {
        seals: opens.first().copied(),
        opens,
        known: known.into_values().collect(),
        dead,
    }
}

/// Returns the counters of the probe threads, except for the counts per outcome.
pub(crate) fn probe_thread_counters(stats: &Stats) -> [Counter; 4] {
    [
        Counter::new(
            "probes_started",
            "Probes that this agent started.",
            stats.started,
        ),
        Counter::new(
            "probes_skipped",
            "Scheduled probes that were skipped because an earlier probe of the same check ran \
             late.",
            stats.skipped,
        ),
        Counter::new(
            "probe_transitions",
            "Verdict changes indicated by this agent's own probes, counted before other members \
             confirm them.",
            stats.transitions,
        ),
        Counter::new(
            "probe_connections_reopened",
            "Keep-alive connections that were reopened because the origin had closed them. \
             Reopening a connection does not count as a failed probe.",
            stats.reopened,
        ),
    ]
}

/// Returns all counters and latency summaries of the probe threads, keyed by name.
pub(crate) fn probe_counters_and_latencies(
    stats: &Stats,
) -> (BTreeMap<String, u64>, BTreeMap<String, Latency>) {
    let plain = probe_thread_counters(stats).into_iter();
    let mut counters = BTreeMap::from_iter(plain.map(|it| (it.name.to_owned(), it.count)));
    for (reason, count) in Reason::ALL.iter().zip(stats.by_reason) {
        counters.insert(format!("probes_{}", reason.key()), count);
    }
    for (reason, count) in Unmeasured::ALL.iter().zip(stats.by_unmeasured) {
        counters.insert(format!("probes_not_measured_{}", reason.key()), count);
    }
    let mut latencies =
        BTreeMap::from([("lateness".to_owned(), summarize_latency(&stats.lateness_us))]);
    for (kind, phase, histogram) in list_phase_histograms(stats) {
        latencies.insert(format!("{kind}_{phase}"), summarize_latency(histogram));
    }
    (counters, latencies)
}

/// Returns each check kind and probe phase, with its histogram of durations in microseconds.
pub(crate) fn list_phase_histograms(
    stats: &Stats,
) -> impl Iterator<Item = (&'static str, &'static str, &Histogram<u64>)> {
    let kinds = KIND_KEYS.iter().zip(&stats.kinds);
    kinds.flat_map(|(&kind, times)| {
        [
            (kind, "connect", &times.connect_us),
            (kind, "tls", &times.tls_us),
            (kind, "first_byte", &times.first_byte_us),
            (kind, "total", &times.total_us),
        ]
    })
}

/// Summarizes a `histogram` of microseconds as its count, p50, p99 and maximum.
pub(crate) fn summarize_latency(histogram: &Histogram<u64>) -> Latency {
    Latency {
        count: histogram.len(),
        p50_us: histogram.value_at_quantile(0.5),
        p99_us: histogram.value_at_quantile(0.99),
        max_us: histogram.max(),
    }
}
