//! Records the agents' traffic, probes and CPU use per second and per window, and compares them
//! with the bounds that apply in every state. Recording does not affect the run.

mod kinds;
mod meter;

use std::collections::VecDeque;

pub(crate) use kinds::{MESSAGE_KINDS, MessageClassifier};
pub(crate) use meter::{PeakMeter, TokenBucket};
use serde::Serialize;

use crate::clock::SECOND_US;
use crate::limits;
use crate::options::Options;

/// The length of a statistics window, in seconds.
pub(crate) const WINDOW_S: u64 = 10;

/// The load statistics of one run.
#[derive(Debug)]
pub(crate) struct LoadMonitor {
    hosts: Vec<Sender>,
    kinds: MessageClassifier,
    /// The number of datagrams of each kind since the start of the run.
    pub(crate) by_kind: [u64; MESSAGE_KINDS.len()],
    /// The number of probes started, excluding those for second opinions.
    pub(crate) probes: u64,
    pub(crate) asked: u64,
    /// The number of suspicions, counted once at each observing node.
    pub(crate) suspected: u64,
    pub(crate) died: u64,
    /// The number of Down verdicts that were written for healthy origins.
    pub(crate) false_downs: u64,
    /// The checks whose verdict some table has lost.
    pub(crate) lost: std::collections::BTreeSet<u32>,
    /// For each check, the last time at which a probe left its verdict Unknown.
    pub(crate) undecided_us: Vec<u64>,
    /// For each check with a failed origin, the start of the first probe after the failure.
    pub(crate) dead_us: std::collections::BTreeMap<u32, u64>,
    /// The longest time that a failed origin took to become Down in every agent's table, in
    /// microseconds. Periods in which many origins had failed are excluded.
    pub(crate) slowest_down_us: Option<u64>,
    /// For each check, the first host that probed it in the current statistics window. The value is
    /// the host's index plus 1, or 0 if no host has.
    first: Vec<u32>,
    second: Vec<bool>,
    pub(crate) by_two: usize,
    /// The cumulative probe count at the end of each of the most recent seconds.
    pub(crate) seconds: VecDeque<u64>,
    /// The time at which the whole POP last started.
    pub(crate) began_us: u64,
    /// The number of mutually isolated parts into which the POP has recently been split.
    pub(crate) components: u64,
    pub(crate) overload_period: Option<(u64, Option<u64>)>,
    pub(crate) steady: SteadyState,
    pub(crate) broken: Vec<BrokenBound>,
    pub(crate) rows: Vec<Row>,
    pub(crate) last: Totals,
    /// The checks that too many nodes are probing, each with the time at which that began.
    pub(crate) overprobed: std::collections::BTreeMap<u32, u64>,
    /// The number of configured checks that do not have exactly one prober.
    pub(crate) uneven: usize,
    pub(crate) unprobed: usize,
}

#[derive(Debug)]
struct Sender {
    datagrams: TokenBucket,
    bytes: TokenBucket,
    bulk: TokenBucket,
    peak: PeakMeter,
    peak_bytes: PeakMeter,
    sent: u64,
    sent_bytes: u64,
    bulk_bytes: u64,
}

/// The times at which the POP formed and reached the steady state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SteadyState {
    pub(crate) formed_us: Option<u64>,
    pub(crate) since_us: Option<u64>,
    /// The total number of member suspicions at the previous round of invariant checks.
    pub(crate) suspected: u64,
}

/// A limit on traffic, probes or latency that the agents exceeded during a run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct BrokenBound {
    /// The name of the bound.
    pub bound: &'static str,
    /// The number of evaluations in which the bound was exceeded.
    pub times: u64,
    /// The time at which the bound was first exceeded, in seconds.
    pub first_s: f64,
    /// The worst observed value, in the unit of the bound.
    pub worst: f64,
}

/// The cumulative counters at the start of a window.
#[derive(Clone, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) sent: u64,
    pub(crate) bytes: u64,
    pub(crate) bulk: u64,
    pub(crate) probes: u64,
    pub(crate) asked: u64,
    pub(crate) suspected: u64,
    pub(crate) died: u64,
    pub(crate) false_downs: u64,
    pub(crate) gossip_ns: u64,
    pub(crate) probe_ns: u64,
    pub(crate) unmeasured: u64,
    pub(crate) dropped: u64,
}

/// The statistics of one window of 10 s.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Row {
    /// The end of the window, in seconds.
    pub until_s: u64,
    /// The number of running agents at the end of the window.
    pub agents: usize,
    /// The datagrams sent per agent and second, including acks.
    pub datagrams_per_s: f64,
    /// The most datagrams that one agent sent within one second.
    pub datagrams_peak: u64,
    /// The datagram bytes sent per agent and second, including headers.
    pub bytes_per_s: f64,
    /// The most datagram bytes that one agent sent within one second.
    pub bytes_peak: u64,
    /// The bytes sent on bulk streams per agent and second.
    pub bulk_bytes_per_s: f64,
    /// The average CPU use of a gossip thread, as a percentage of one core.
    pub gossip_cpu_percent: f64,
    /// The average CPU use of a probe thread, as a percentage of one core.
    pub probe_cpu_percent: f64,
    /// The CPU use of all agents, as a percentage of all cores.
    pub busy_percent: f64,
    /// The number of probes started, excluding those for second opinions.
    pub probes: u64,
    /// The number of probes that the check intervals call for.
    pub wanted: u64,
    /// The number of probes for second opinions.
    pub asked: u64,
    /// The number of probes whose outcome was *not measured*.
    pub unmeasured: u64,
    /// The number of checks that two or more agents probed.
    pub by_two: usize,
    /// The number of checks that no agent is probing at the end of the window.
    pub by_none: usize,
    /// The number of suspicions, counted once at each observing agent.
    pub suspected: u64,
    /// The number of running members declared dead, counted once at each observing agent.
    pub died: u64,
    /// The number of Down verdicts that were written for healthy origins.
    pub false_downs: u64,
    /// The number of healthy origins that are Down in the first running agent's table.
    pub table_down: usize,
    /// The number of healthy origins that are not Up in the first running agent's table.
    pub table_not_up: usize,
    /// The number of datagrams that were dropped because a socket buffer was full.
    pub dropped: u64,
    /// The longest time that a datagram waited in a socket, in milliseconds.
    pub oldest_ms: f64,
    /// The longest elapsed time and the longest CPU time of an iteration of a gossip thread, in
    /// milliseconds.
    pub turn_ms: (f64, f64),
}

impl LoadMonitor {
    pub(crate) fn new(options: &Options) -> Self {
        let sender = || Sender {
            datagrams: TokenBucket::new(limits::DATAGRAMS_PER_S, limits::DATAGRAM_BURST),
            bytes: TokenBucket::new(limits::DATAGRAM_BYTES_PER_S, limits::DATAGRAM_BYTES_BURST),
            bulk: TokenBucket::new(limits::BULK_BYTES_PER_S, limits::BULK_BYTES_BURST),
            peak: PeakMeter::default(),
            peak_bytes: PeakMeter::default(),
            sent: 0,
            sent_bytes: 0,
            bulk_bytes: 0,
        };
        Self {
            hosts: (0..options.nodes).map(|_| sender()).collect(),
            kinds: MessageClassifier::default(),
            by_kind: [0; MESSAGE_KINDS.len()],
            probes: 0,
            asked: 0,
            suspected: 0,
            died: 0,
            false_downs: 0,
            lost: std::collections::BTreeSet::new(),
            undecided_us: vec![0; options.checks],
            dead_us: std::collections::BTreeMap::new(),
            slowest_down_us: None,
            first: vec![0; options.checks],
            second: vec![false; options.checks],
            by_two: 0,
            seconds: VecDeque::new(),
            began_us: 0,
            components: 1,
            overload_period: None,
            steady: SteadyState::default(),
            broken: Vec::new(),
            rows: Vec::new(),
            last: Totals::default(),
            overprobed: std::collections::BTreeMap::new(),
            uneven: 0,
            unprobed: 0,
        }
    }

    /// Records a datagram from `host` with `headers` bytes of headers, and checks the rate bounds.
    pub(crate) fn record_datagram(&mut self, now_us: u64, host: usize, bytes: &[u8], headers: u64) {
        let kind = self.kinds.classify(bytes);
        self.by_kind[kind] += 1;
        let size = bytes.len() as u64 + headers;
        let it = &mut self.hosts[host];
        it.sent += 1;
        it.sent_bytes += size;
        it.peak.record(now_us, 1);
        it.peak_bytes.record(now_us, size);
        let over = it.datagrams.consume(now_us, 1.0);
        let over_bytes = it.bytes.consume(now_us, bytes.len() as f64);
        self.record_excess(now_us, "datagrams", over);
        self.record_excess(now_us, "datagram bytes", over_bytes);
    }

    /// Refills the token buckets that check the send rates of `host`, for example when a new agent
    /// process starts.
    pub(crate) fn refill_buckets(&mut self, host: usize) {
        let it = &mut self.hosts[host];
        it.datagrams.refill();
        it.bytes.refill();
        it.bulk.refill();
    }

    /// Records a bulk frame of `frame` bytes plus `headers` bytes from `host`, and checks the rate
    /// bound.
    pub(crate) fn record_bulk_frame(
        &mut self,
        now_us: u64,
        host: usize,
        frame: usize,
        headers: u64,
    ) {
        let it = &mut self.hosts[host];
        it.bulk_bytes += frame as u64 + headers;
        let over = it.bulk.consume(now_us, frame as f64);
        self.record_excess(now_us, "bulk bytes", over);
    }

    /// Records that `host` has started a probe of `check`.
    pub(crate) fn record_probe(&mut self, host: usize, check: u32) {
        self.probes += 1;
        let (host, check) = (host as u32 + 1, check as usize);
        let first = &mut self.first[check];
        if *first == 0 {
            *first = host;
        } else if *first != host && !std::mem::replace(&mut self.second[check], true) {
            self.by_two += 1;
        }
    }

    /// Records the start of an overload period if `on` is set, and its end otherwise.
    pub(crate) fn set_overloaded(&mut self, now_us: u64, on: bool) {
        match &mut self.overload_period {
            Some((_, ended)) if !on => *ended = Some(now_us),
            overload_period => *overload_period = Some((now_us, None)),
        }
    }

    /// Returns the entry of [`MESSAGE_KINDS`] that describes the datagram `bytes`.
    pub(crate) fn message_kind(&mut self, bytes: &[u8]) -> &'static str {
        MESSAGE_KINDS[self.kinds.classify(bytes)]
    }

    /// Records that the limit named `bound` was exceeded, with `over` as the observed value. Does
    /// nothing if `over` is `None`.
    pub(crate) fn record_excess(&mut self, now_us: u64, bound: &'static str, over: Option<f64>) {
        let Some(worst) = over else { return };
        match self.broken.iter_mut().find(|known| known.bound == bound) {
            Some(known) => {
                known.times += 1;
                known.worst = known.worst.max(worst);
            }
            None => self.broken.push(BrokenBound {
                bound,
                times: 1,
                first_s: now_us as f64 / SECOND_US as f64,
                worst,
            }),
        }
    }

    /// Returns the total numbers of datagrams, datagram bytes and bulk bytes that all hosts have
    /// sent.
    pub(crate) fn traffic_totals(&self) -> (u64, u64, u64) {
        self.hosts
            .iter()
            .fold((0, 0, 0), |(sent, bytes, bulk), it| {
                (sent + it.sent, bytes + it.sent_bytes, bulk + it.bulk_bytes)
            })
    }

    /// Returns the most datagrams and bytes that one agent sent within a second of this window, and
    /// starts a new window.
    pub(crate) fn take_peaks(&mut self) -> (u64, u64) {
        let mut most = (0, 0);
        for it in &mut self.hosts {
            most.0 = most.0.max(it.peak.take_peak());
            most.1 = most.1.max(it.peak_bytes.take_peak());
        }
        self.first.fill(0);
        self.second.fill(false);
        self.by_two = 0;
        most
    }
}
