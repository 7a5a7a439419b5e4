//! A server of the POP: its clocks, its process while there is one, and what
//! the oracles remember of it.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use watchfire_core::io::Published;
use watchfire_core::overrides::KeptOverrides;
use watchfire_table::HeapHome;
use watchfire_testkit::SeededRng;

use crate::agent::Agent;
use crate::clock::Clock;
use crate::cpu::{GossipThread, ProbeThread};
use crate::faults::Fault;
use crate::options::Options;
use crate::world::dns::Resolving;

/// The weight of a node unless it changes.
pub(crate) const CAPACITY: u16 = 100;

/// A server of the POP.
#[derive(Debug)]
pub(crate) struct SimHost {
    pub(crate) name: String,
    pub(crate) addr: SocketAddr,
    pub(crate) clock: Clock,
    /// The process, while there is one.
    pub(crate) agent: Option<Agent>,
    /// Counts its starts, so that what was meant for one does not reach the
    /// next.
    pub(crate) boots: u32,
    pub(crate) started_us: u64,
    /// Stopped until then.
    pub(crate) stalled_until_us: u64,
    /// Its network holds everything back until then.
    pub(crate) held_until_us: u64,
    /// When that last made it suspect most of the POP.
    pub(crate) held_apart_us: Option<u64>,
    pub(crate) waiting_datagrams: usize,
    pub(crate) tick_due_us: u64,
    /// The probe thread of the process.
    pub(crate) probes: Option<Box<ProbeThread>>,
    /// The checks that it was told to probe.
    pub(crate) probed: BTreeSet<u32>,
    /// The checks whose last reported probe failed.
    pub(crate) failed: BTreeSet<u32>,
    pub(crate) disk_epoch: u64,
    pub(crate) disk_overrides: Arc<KeptOverrides>,
    pub(crate) capacity: u16,
    /// When some node last held it for dead.
    pub(crate) died_us: u64,
    /// What it wrote of each check, and whether a report has come since.
    pub(crate) writes: HashMap<u32, LastWrite>,
    pub(crate) config: Vec<bool>,
    pub(crate) table: ShownVerdicts,
    pub(crate) blind: bool,
    /// When it was last blind, if it is not any more.
    pub(crate) sighted_us: u64,
    pub(crate) unmeasurable: bool,
    pub(crate) sick: bool,
    /// The time at which the prober last became healthy again.
    pub(crate) recovered_us: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) packets_sent: u64,
    /// Its gossip thread, where processors cost time.
    pub(crate) gossip: Option<Box<GossipThread>>,
    /// Where its table is, from one process to the next.
    pub(crate) shown: HeapHome,
    /// The life that was given its first set of origins.
    pub(crate) configured_boot: u32,
    /// Everything takes so many times longer than it should.
    pub(crate) slowness: f64,
    /// What it knows of names, if origins have some.
    pub(crate) resolving: Option<Box<Resolving>>,
    /// When it looks next whether one is to be asked for.
    pub(crate) names_due_us: u64,
}

/// A node's last word on a check.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastWrite {
    /// In which epoch: a greater one writes all anew.
    pub(crate) epoch: u64,
    pub(crate) seq: u64,
    pub(crate) reported: bool,
}

/// What a host's table says, as far as the oracles care.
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
            held_until_us: 0,
            held_apart_us: None,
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
            sighted_us: 0,
            recovered_us: 0,
            unmeasurable: false,
            sick: false,
            bytes_sent: 0,
            packets_sent: 0,
            gossip: None,
            shown: HeapHome::new(),
            configured_boot: 0,
            slowness: 1.0,
            resolving: (options.by_name).then(|| Box::new(Resolving::new(options, rng))),
            names_due_us: 0,
        }
    }
}
