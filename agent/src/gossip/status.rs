//! What an agent says of itself: the shape of `watchfire status --json`.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use watchfire_core::counters::Counter;
use watchfire_core::gate::Sealing;
use watchfire_core::node::Node;
use watchfire_core::swim::{Member, State};
use watchfire_host::Host;
use watchfire_probe::{KIND_KEYS, Stats};
use watchfire_table::FileHome;
use watchfire_wire::{NodeId, Reason, Unmeasured};

use super::generations::Generation;
use super::members::{MemberStatus, members};
use super::overrides::{self, OverrideStatus, OverridesStatus};
use super::shell::Shell;
use crate::clock;
use crate::config::ConfigErrors;
use crate::files::HeldFile;
use crate::limits::ORIGIN_SERIES;
use crate::names::NamesStatus;

/// The whole of it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub(crate) struct Status {
    /// The agent's version.
    pub(crate) version: String,
    /// The node's configured name.
    pub(crate) node: String,
    /// Its id, 16 hexadecimal digits.
    pub(crate) node_id: String,
    /// The epoch of this start.
    pub(crate) epoch: u64,
    /// Seconds since the start.
    pub(crate) uptime_s: u64,
    /// Whether it hands over what it owns.
    pub(crate) draining: bool,
    /// Since when this agent holds new Downs back, because so much fails at
    /// once, and for how many checks; nothing if it does not.
    pub(crate) braked: Option<Braked>,
    /// Members of the POP, this one included, by name.
    pub(crate) members: Vec<MemberStatus>,
    /// Origins configured here.
    pub(crate) origins: usize,
    /// Checks behind them.
    pub(crate) checks: usize,
    /// Checks of those that this agent does not take part in, by its own file.
    pub(crate) checks_refused: usize,
    /// Checks that this agent probes.
    pub(crate) checks_probed: usize,
    /// Origins by verdict.
    pub(crate) up: usize,
    /// Origins by verdict.
    pub(crate) down: usize,
    /// Origins by verdict.
    pub(crate) unknown: usize,
    /// Origins that an operator drains.
    #[serde(default)]
    pub(crate) origins_draining: usize,
    /// Origins, among all of these, whose verdict is an operator's.
    #[serde(default)]
    pub(crate) origins_forced: usize,
    /// Those of them that an operator shows as Up while their checks say Down.
    #[serde(default)]
    pub(crate) origins_forced_over_down: usize,
    /// Whether `gossip.join` names others.
    #[serde(default)]
    pub(crate) joins_others: bool,
    /// Names, among the origins', that say whether the POP reaches the world.
    #[serde(default)]
    pub(crate) references: Vec<String>,
    /// What operators decided.
    #[serde(default)]
    pub(crate) overrides: OverridesStatus,
    /// Members that operators put out of the POP.
    #[serde(default)]
    pub(crate) evictions: Vec<OverrideStatus>,
    /// Who put this agent itself out, if somebody did.
    #[serde(default)]
    pub(crate) evicted: Option<OverrideStatus>,
    /// Digest of the replicated state: equal on all members when calm.
    pub(crate) digest: String,
    /// Records in that state: one for each check, and those of earlier probers until they are
    /// collected.
    #[serde(default)]
    pub(crate) slots: usize,
    /// Places that probes hold, connections kept open among them.
    pub(crate) places_used: u64,
    /// Checks that are due and wait for a place.
    pub(crate) places_waiting: u64,
    /// CPU time of the gossip thread since the start, microseconds.
    #[serde(default)]
    pub(crate) gossip_cpu_us: u64,
    /// The driver in use.
    pub(crate) backend: String,
    /// Table file.
    pub(crate) table: String,
    /// When the configuration in force was read, milliseconds since 1970.
    pub(crate) config_loaded_ms: u64,
    /// Why the last reload was refused, in whole or in part, if it was.
    pub(crate) config_error: Option<String>,
    /// Files that do not count as they are, and a control plane that does not answer well.
    pub(crate) files_held: Vec<HeldStatus>,
    /// Origins that were added to this agent at run time.
    #[serde(default)]
    pub(crate) origins_added: usize,
    /// The control plane that is asked for origins, if one is.
    #[serde(default)]
    pub(crate) origins_remote: Option<RemoteStatus>,
    /// Counters by name, since the start.
    pub(crate) counters: BTreeMap<String, u64>,
    /// Histograms by name.
    pub(crate) latencies: BTreeMap<String, Latency>,
    /// Which living members hold which configuration, the newest first: a digest of
    /// the checks that they can take part in.
    pub(crate) generations: Vec<Generation>,
    /// The key that seals and those that open; none without keys.
    pub(crate) keys: KeysStatus,
    /// When the certificates of origins end that this agent probes, milliseconds
    /// since 1970: those that end first.
    #[serde(default)]
    pub(crate) certificates: BTreeMap<String, u64>,
    /// Checks with a certificate that ends later than those.
    #[serde(default)]
    pub(crate) certificates_left_out: usize,
    /// The names that checks have.
    #[serde(default)]
    pub(crate) names: NamesStatus,
    /// Why this agent cannot probe, if it cannot: ended, stuck or failing.
    pub(crate) prober_ailment: Option<String>,
    /// The counters with their explanations, for metrics.
    #[serde(skip)]
    pub(crate) counted: Vec<Counter>,
}

impl Status {
    /// What the gossip thread knows; the control thread adds what only it does.
    pub(super) fn of(shell: &mut Shell, generations: Vec<Generation>) -> Self {
        let counted = counted(shell);
        let counters = counted.iter();
        let counters = counters.map(|counter| (counter.name.to_owned(), counter.count));
        let stats = shell.prober.statistics().sum();
        let host = &shell.host;
        let (node, catalogue, tally) = (host.node(), host.catalogue(), host.publisher().tally());
        let (certificates, certificates_left_out) = certificates(host);
        Self {
            version: crate::version::VERSION.to_owned(),
            node: shell.name.clone(),
            node_id: NodeId::of_name(&shell.name).to_string(),
            epoch: node.actor().epoch,
            uptime_s: shell.uptime_s(),
            draining: shell.draining,
            braked: Braked::of(node),
            members: members(node),
            origins: catalogue.names(),
            checks: catalogue.checks(),
            checks_refused: catalogue.refused(),
            checks_probed: node.checks_owned().count(),
            up: tally.up,
            down: tally.down,
            unknown: tally.unknown,
            origins_draining: tally.draining,
            origins_forced: tally.forced,
            origins_forced_over_down: tally.forced_over_down,
            joins_others: shell.expects_peers,
            references: catalogue.references().map(ToString::to_string).collect(),
            overrides: overrides::in_short(host),
            evictions: overrides::evictions(host),
            evicted: overrides::own_eviction(host),
            digest: format!("{:016x}", node.digest()),
            slots: node.store().len(),
            places_used: stats.slots,
            places_waiting: stats.waiting,
            gossip_cpu_us: u64::try_from(clock::thread_cpu().as_micros()).unwrap_or(u64::MAX),
            backend: shell.prober.backend().to_string(),
            counters: counters.collect(),
            generations,
            keys: KeysStatus::of(node.keys(), node.members()),
            certificates,
            certificates_left_out,
            prober_ailment: shell
                .prober
                .statistics()
                .ailment()
                .map(|why| why.key().to_owned()),
            counted,
            ..Self::default()
        }
    }
}

/// What the core and the threads around it counted.
fn counted(shell: &Shell) -> Vec<Counter> {
    let mut counted = shell.host.node().counted();
    counted.extend([
        Counter::new(
            "datagrams_unsent",
            "Datagrams that the socket did not take.",
            shell.udp.unsent,
        ),
        Counter::new(
            "bulk_refused",
            "Bulk streams closed because there were too many.",
            shell.streams.refused,
        ),
        Counter::new(
            "bulk_paced",
            "Turns after which bulk streams waited, for the gossip thread had no CPU time left.",
            shell.cpu.paced_turns(),
        ),
        Counter::new(
            "table_writes_failed",
            "Writes that the table refused; what it said before stands.",
            shell.host.publisher().failed_writes(),
        ),
    ]);
    counted
}

/// When the certificates of origins end that are probed here, milliseconds since
/// 1970, those that end first; and how many checks are left out.
fn certificates(host: &Host<FileHome>) -> (BTreeMap<String, u64>, usize) {
    let (soonest, all) = host.probes().certificates(ORIGIN_SERIES);
    let left_out = all - soonest.len();
    let mut ends = BTreeMap::new();
    for (end_s, check) in soonest {
        for name in host.catalogue().all_names_of(check) {
            if ends.len() < ORIGIN_SERIES {
                // Of an origin's several the first that ends, which comes first.
                ends.entry(name.to_string()).or_insert(end_s * 1_000);
            }
        }
    }
    (ends, left_out)
}

/// A control plane that is asked for origins.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub(crate) struct RemoteStatus {
    /// What is asked.
    pub(crate) url: String,
    /// Origins that are in force of what it told.
    pub(crate) origins: usize,
    /// When it last answered well, milliseconds since 1970; nothing if it did not since
    /// the start.
    pub(crate) answered_ms: Option<u64>,
}

/// A file that does not count as it is.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub(crate) struct HeldStatus {
    /// The file.
    pub(crate) file: String,
    /// What is wrong with it.
    pub(crate) why: String,
    /// Since when, milliseconds since 1970.
    pub(crate) since_ms: u64,
    /// Whether an earlier content of it is in force.
    pub(crate) has_last_good: bool,
}

impl HeldStatus {
    pub(crate) fn of(held: &HeldFile) -> Self {
        Self {
            file: held.file.display().to_string(),
            why: ConfigErrors(held.errors.clone()).to_string(),
            since_ms: held.since_ms,
            has_last_good: held.has_last_good,
        }
    }
}

/// How this agent holds new Downs back.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub(crate) struct Braked {
    /// For so long, seconds.
    pub(crate) for_s: u64,
    /// Checks that it probes, that fail, and that are not called Down.
    pub(crate) held: usize,
}

impl Braked {
    /// Nothing if it does not.
    pub(super) fn of(node: &Node) -> Option<Self> {
        let (lasts, held) = node.braked(clock::now())?;
        Some(Self {
            for_s: lasts.as_secs(),
            held,
        })
    }
}

/// This agent's keys, and the POP's.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub(crate) struct KeysStatus {
    /// The id of the one that seals.
    pub(crate) seals: Option<u32>,
    /// The ids of those that open.
    pub(crate) opens: Vec<u32>,
    /// Each key that a living member has, with who has it.
    #[serde(default)]
    pub(crate) known: Vec<KeyStatus>,
    /// Members that died, with the keys that they had: they may come back with them.
    #[serde(default)]
    pub(crate) dead: BTreeMap<String, Vec<u32>>,
}

/// Who has a key, as they said last.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub(crate) struct KeyStatus {
    /// Its id.
    pub(crate) key: u32,
    /// Living members that seal with it.
    pub(crate) seals: Vec<String>,
    /// Living members that open with it, those that seal with it among them.
    pub(crate) opens: Vec<String>,
}

impl KeysStatus {
    /// By what members say of themselves; `own` says what this node has.
    pub(super) fn of<'a>(own: &Sealing, members: impl Iterator<Item = &'a Member>) -> Self {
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
            for (place, &key) in keys.iter().enumerate() {
                let it = known.entry(key).or_default();
                it.key = key;
                it.opens.push(name.clone());
                if place == 0 {
                    it.seals.push(name.clone());
                }
            }
        }
        for it in known.values_mut() {
            it.seals.sort_unstable();
            it.opens.sort_unstable();
        }
        let opens = own.ids();
        Self {
            seals: opens.first().copied(),
            opens,
            known: known.into_values().collect(),
            dead,
        }
    }
}

/// A histogram in short, microseconds.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub(crate) struct Latency {
    /// Values recorded.
    pub(crate) count: u64,
    /// Half are at most this.
    pub(crate) p50_us: u64,
    /// 99 of 100 are at most this.
    pub(crate) p99_us: u64,
    /// The greatest.
    pub(crate) max_us: u64,
}

/// What the probe threads counted, outcomes aside.
pub(crate) fn of_stats(stats: &Stats) -> [Counter; 4] {
    [
        Counter::new("probes_started", "Probes started.", stats.started),
        Counter::new(
            "probes_skipped",
            "Times that a probe was due and left out because an earlier one was late.",
            stats.skipped,
        ),
        Counter::new(
            "probe_transitions",
            "Changes of verdict that the probe threads saw, before any second opinion.",
            stats.transitions,
        ),
        Counter::new(
            "probe_connections_reopened",
            "Kept connections that the origin had closed, opened anew without a fail.",
            stats.reopened,
        ),
    ]
}

/// What the probe threads counted and timed, by name.
pub(crate) fn of_probes(stats: &Stats) -> (BTreeMap<String, u64>, BTreeMap<String, Latency>) {
    let plain = of_stats(stats).into_iter();
    let mut counters: BTreeMap<String, u64> = plain
        .map(|counter| (counter.name.to_owned(), counter.count))
        .collect();
    for (reason, count) in Reason::ALL.iter().zip(stats.by_reason) {
        counters.insert(format!("probes_{}", reason.key()), count);
    }
    for (reason, count) in Unmeasured::ALL.iter().zip(stats.by_unmeasured) {
        counters.insert(format!("probes_not_measured_{}", reason.key()), count);
    }
    let mut latencies = BTreeMap::from([("lateness".to_owned(), latency(&stats.lateness_us))]);
    for (kind, times) in KIND_KEYS.iter().zip(&stats.kinds) {
        let phases = [
            ("connect", &times.connect_us),
            ("tls", &times.tls_us),
            ("first_byte", &times.first_byte_us),
            ("total", &times.total_us),
        ];
        for (phase, histogram) in phases {
            latencies.insert(format!("{kind}_{phase}"), latency(histogram));
        }
    }
    (counters, latencies)
}

/// A histogram of microseconds in short.
pub(crate) fn latency(histogram: &Histogram<u64>) -> Latency {
    Latency {
        count: histogram.len(),
        p50_us: histogram.value_at_quantile(0.5),
        p99_us: histogram.value_at_quantile(0.99),
        max_us: histogram.max(),
    }
}
