//! A simulated server, with its clocks, its agent process and the state that the oracles track.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use watchfire_core::io::Published;
use watchfire_core::overrides::PersistedOverrides;
use watchfire_table::HeapStorage;
use watchfire_testkit::SeededRng;

use crate::agent::Agent;
use crate::clock::Clock;
use crate::cpu::{GossipThread, ProbeThread};
use crate::faults::Fault;
use crate::options::Options;
use crate::world::dns::HostResolver;

/// The initial capacity of every node, which is its weight in the assignment of checks.
pub(crate) const CAPACITY: u16 = 100;

/// A simulated server of the POP.
#[derive(Debug)]
pub(crate) struct SimHost {
    pub(crate) name: String,
    pub(crate) addr: SocketAddr,
    pub(crate) clock: Clock,
    /// The agent process, or `None` while no agent is running.
    pub(crate) agent: Option<Agent>,
    /// A counter that increases when a process starts or ends, so that an event for one process
    /// does not reach the next.
    pub(crate) boots: u32,
    pub(crate) started_us: u64,
    /// The time until which the process is paused.
    pub(crate) stalled_until_us: u64,
    /// The time until which all traffic to and from the host is delayed.
    pub(crate) delayed_until_us: u64,
    /// The last time at which delayed traffic made the agent suspect most of the POP.
    pub(crate) isolated_at_us: Option<u64>,
    pub(crate) waiting_datagrams: usize,
    pub(crate) tick_due_us: u64,
    /// The probe thread of the process.
    pub(crate) probes: Option<Box<ProbeThread>>,
    /// The checks that the agent has instructed its probe thread to probe.
    pub(crate) probed: BTreeSet<u32>,
    /// The checks whose last reported probe failed.
    pub(crate) failed: BTreeSet<u32>,
    pub(crate) disk_epoch: u64,
    pub(crate) disk_overrides: Arc<PersistedOverrides>,
    pub(crate) capacity: u16,
    /// The last time at which any member declared this host dead.
    pub(crate) died_us: u64,
    /// The agent's last write for each check.
    pub(crate) writes: HashMap<u32, LastWrite>,
    pub(crate) config: Vec<bool>,
    pub(crate) table: ShownVerdicts,
    pub(crate) blind: bool,
    /// The time at which the host last regained its route to the origins.
    pub(crate) unblinded_us: u64,
    pub(crate) unmeasurable: bool,
    pub(crate) prober_unhealthy: bool,
    /// The time at which the prober last became healthy again.
    pub(crate) recovered_us: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) packets_sent: u64,
    /// The gossip thread of the process, if CPU time is simulated.
    pub(crate) gossip: Option<Box<GossipThread>>,
    /// The storage for the table, which outlives the process.
    pub(crate) table_storage: HeapStorage,
    /// The value of `boots` when an agent on this host last received its initial origins. It
    /// differs from `boots` until the current process is configured.
    pub(crate) configured_boot: u32,
    /// The factor by which all CPU costs on this host are multiplied.
    pub(crate) slowness: f64,
    /// The name resolution state, if origins are addressed by name.
    pub(crate) resolver: Option<Box<HostResolver>>,
    /// The time at which the resolver is next polled for due queries.
    pub(crate) names_due_us: u64,
}

/// A node's last replicated write for one check, and whether the node has had a probe outcome for
/// that check since.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastWrite {
    /// The epoch of the write. After its epoch increases, a node writes all of its slots again.
    pub(crate) epoch: u64,
    pub(crate) seq: u64,
    pub(crate) reported: bool,
    /// Whether the node has since marked the verdict as not current.
    pub(crate) is_marked: bool,
}

/// The simulator's copy of the verdicts that a host has published, which the invariant checks read.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShownVerdicts {
    pub(crate) verdicts: Vec<Option<Published>>,
}

impl SimHost {
    pub(crate) fn new(
        options: &Options,
        name: String,
        addr: SocketAddr,
        rng: &mut SeededRng,
    ) -> Self {
        let boot_us = rng.below(1 << 40);
        let rate_ppm = if options.faults.contains(Fault::ClockRate) {
            rng.below(4_001) as i32 - 2_000
        } else {
            0
        };
        Self {
            name,
            addr,
            clock: Clock::new(boot_us, rate_ppm),
            agent: None,
            boots: 0,
            started_us: 0,
            stalled_until_us: 0,
            delayed_until_us: 0,
            isolated_at_us: None,
            waiting_datagrams: 0,
            tick_due_us: u64::MAX,
            probes: None,
            probed: BTreeSet::new(),
            failed: BTreeSet::new(),
            disk_epoch: 0,
            disk_overrides: Arc::default(),
            capacity: CAPACITY,
            died_us: 0,
            writes: HashMap::new(),
            config: vec![true; options.checks],
            table: ShownVerdicts {
                verdicts: vec![None; options.checks],
            },
            blind: false,
            unblinded_us: 0,
            recovered_us: 0,
            unmeasurable: false,
            prober_unhealthy: false,
            bytes_sent: 0,
            packets_sent: 0,
            gossip: None,
            table_storage: HeapStorage::new(),
            configured_boot: 0,
            slowness: 1.0,
            resolver: (options.by_name).then(|| Box::new(HostResolver::new(options, rng))),
            names_due_us: 0,
        }
    }
}
