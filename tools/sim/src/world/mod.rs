//! The world of one run: hosts with their processes, clocks and probers, the
//! network between them, the origins, and one queue of what happens next.
//!
//! It is all state, and what can be read off it. What happens to it stands in
//! [`course`](crate::course).

pub(crate) mod catalog;
pub(crate) mod dns;
pub(crate) mod event;
pub(crate) mod hasher;
pub(crate) mod host;
pub(crate) mod liar;
pub(crate) mod net;
pub(crate) mod origin;
pub(crate) mod places;
pub(crate) mod streams;

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use rkyv::util::AlignedVec;
use watchfire_host::Effect;
use watchfire_testkit::{EventQueue, SeededRng};
use watchfire_wire::{Actor, NodeId, Time};

use crate::action::Phase;
use crate::agent::Agent;
use crate::cpu::{Processors, Task, probes_of};
use crate::faults::{Fault, FaultCounts};
use crate::load::LoadWatch;
use crate::measure::Measures;
use crate::options::Options;
use crate::oracle::memory::Oracles;
use crate::trace::History;
use crate::uplink::Uplink;
use crate::world::catalog::Catalog;
use crate::world::dns::Dns;
use crate::world::event::{ProcessEvent, WorldEvent};
use crate::world::hasher::SmallHasher;
use crate::world::host::SimHost;
use crate::world::liar::Liar;
use crate::world::net::Net;
use crate::world::origin::SimOrigins;
use crate::world::places::host_addr;
use crate::world::streams::Streams;

/// One run.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) options: Options,
    pub(crate) now_us: u64,
    pub(crate) queue: EventQueue<WorldEvent>,
    pub(crate) hosts: Vec<SimHost>,
    pub(crate) by_node: HashMap<NodeId, usize, BuildHasherDefault<SmallHasher>>,
    pub(crate) net: Net,
    pub(crate) streams: Streams,
    pub(crate) origins: SimOrigins,
    /// What is probed.
    pub(crate) catalog: Catalog,
    pub(crate) phase: Phase,
    /// When the network was last made whole.
    pub(crate) healed_us: u64,
    pub(crate) rng: SeededRng,
    pub(crate) fired: FaultCounts,
    pub(crate) oracles: Oracles,
    pub(crate) measures: Measures,
    pub(crate) trace: History,
    pub(crate) load: LoadWatch,
    /// What is the matter with the way to the origins.
    pub(crate) uplink: Option<Uplink>,
    /// The hosts that reach nothing under [`Uplink::HalfOfPop`].
    pub(crate) without_uplink: Vec<bool>,
    pub(crate) cpu: Processors,
    /// The member that lies.
    pub(crate) liar: Option<Liar>,
    /// Who knows where origins are, if they have names.
    pub(crate) dns: Option<Dns>,
    /// Kept for their room.
    pub(crate) effects: Vec<Effect>,
    pub(crate) buffer: AlignedVec<16>,
}

impl World {
    /// The world of this seed, before anything happened.
    pub(crate) fn new(options: Options, seed: u64, trace: History) -> Self {
        let root = SeededRng::new(seed);
        let mut rng = root.fork(1);
        let name = |i: usize| format!("edge-{i}");
        let hosts: Vec<SimHost> = (0..options.nodes)
            .map(|i| SimHost::new(&options, name(i), host_addr(i), &mut rng))
            .collect();
        let mut net = Net::new(options.nodes, root.fork(3));
        net.set_recording(options.faults.contains(Fault::Replay));
        Self {
            now_us: 0,
            queue: EventQueue::default(),
            by_node: hosts
                .iter()
                .map(|h| NodeId::of_name(&h.name))
                .zip(0..)
                .collect(),
            net,
            streams: Streams::default(),
            origins: SimOrigins::new(options.checks),
            phase: Phase::Settle,
            healed_us: 0,
            rng,
            fired: FaultCounts::default(),
            oracles: Oracles::new(&options),
            measures: Measures::default(),
            trace,
            load: LoadWatch::new(&options),
            uplink: None,
            without_uplink: (0..options.nodes).map(|host| host % 2 == 0).collect(),
            liar: None,
            dns: options.by_name.then(|| Dns::new(&options)),
            effects: Vec::new(),
            buffer: AlignedVec::new(),
            hosts,
            catalog: Catalog::new(&options),
            cpu: Processors::new(&options),
            options,
        }
    }

    /// The nodes that run.
    pub(crate) fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.hosts.iter().filter_map(|host| host.agent.as_ref())
    }

    /// Hosts with a running process.
    pub(crate) fn living(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.hosts.len()).filter(|&host| self.hosts[host].agent.is_some())
    }

    /// This host, or the next one with a running process.
    pub(crate) fn living_from(&self, host: usize) -> usize {
        let all = self.hosts.len();
        let next = (0..all).map(|i| (host + i) % all);
        next.into_iter()
            .find(|&it| self.hosts[it].agent.is_some())
            .unwrap_or(host)
    }

    /// The nodes that probe a check.
    pub(crate) fn probing(&self, check: u32) -> impl Iterator<Item = usize> + '_ {
        self.living()
            .filter(move |&host| self.hosts[host].probed.contains(&check))
    }

    /// The host that bears this name.
    pub(crate) fn host_of(&self, node: NodeId) -> Option<usize> {
        self.by_node.get(&node).copied()
    }

    /// Whether this is the life that the host's process lives.
    pub(crate) fn is_current(&self, host: usize, actor: Actor) -> bool {
        self.hosts[host]
            .agent
            .as_ref()
            .is_some_and(|agent| agent.actor() == actor)
    }

    /// This host's process lies.
    pub(crate) fn is_liar(&self, host: usize) -> bool {
        let liar = self.liar.as_ref().filter(|liar| liar.host == host);
        liar.is_some_and(|liar| self.is_current(host, liar.actor))
    }

    /// When a host was last started, stopped, held back or cut off.
    pub(crate) fn disturbed_us(&self) -> u64 {
        let hosts = self
            .hosts
            .iter()
            .map(|it| it.started_us.max(it.stalled_until_us).max(it.held_until_us));
        hosts.max().unwrap_or(0).max(self.healed_us)
    }

    /// What a host probes may go unprobed for the time of a takeover.
    pub(crate) fn excuse_host(&mut self, host: usize) {
        for &check in &self.hosts[host].probed {
            self.oracles.coverage.excuse(check, self.now_us);
        }
    }

    /// What a host's monotonic clock shows.
    pub(crate) fn monotonic_time(&self, host: usize) -> Time {
        self.hosts[host].clock.monotonic_time(self.now_us)
    }

    /// What its wall clock shows, milliseconds since 1970.
    pub(crate) fn wall_ms(&self, host: usize) -> u64 {
        let clock = &self.hosts[host].clock;
        clock.wall_at_zero_ms(self.now_us) + clock.monotonic_time(self.now_us).as_millis()
    }

    /// Something does not hold.
    pub(crate) fn violate(
        &mut self,
        node: Option<usize>,
        invariant: &'static str,
        words: impl FnOnce() -> String,
    ) {
        self.oracles.violate(self.now_us, node, invariant, words);
    }

    /// A line of the history, if one is written.
    pub(crate) fn log(&mut self, host: usize, words: impl FnOnce() -> String) {
        if self.trace.is_enabled() {
            self.trace
                .write_line(self.now_us, Some(host), format_args!("{}", words()));
        }
    }

    /// Whether processors cost time in this run.
    pub(crate) const fn has_cpu(&self) -> bool {
        self.options.cpu.is_some()
    }

    /// A thread has something to do.
    pub(crate) fn wake(&mut self, task: Task) {
        if let Some(machines) = &mut self.cpu.machines {
            if let Some(core) = machines.wake(task) {
                self.queue.push(self.now_us, WorldEvent::Core { core });
            }
        } else if task == probes_of(task / 2) {
            // Where processors are free the node is told directly, and this is the only thread.
            let boots = self.hosts[task / 2].boots;
            self.queue
                .push(self.now_us, WorldEvent::Wake { task, boots });
        }
    }

    /// Something will concern the process that a host has now.
    pub(crate) fn later(&mut self, host: usize, at_us: u64, what: ProcessEvent) {
        let boots = self.hosts[host].boots;
        self.queue
            .push(at_us, WorldEvent::Process { host, boots, what });
    }

    /// When what a host sends now is on the wire.
    pub(crate) fn sent_us(&self, host: usize) -> u64 {
        let times = self.cpu.times(self.hosts[host].slowness);
        let spent_us = (self.cpu.spent as f64 * times / 1e3) as u64;
        (self.now_us + spent_us).max(self.hosts[host].held_until_us)
    }
}
