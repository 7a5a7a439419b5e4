//! The state of one run: the hosts with their processes, clocks and probe threads, the network, the
//! origins and the event queue.
//!
//! This module holds state and answers queries about it. The [driver](crate::driver) advances the
//! simulation.

pub(crate) mod addresses;
pub(crate) mod catalog;
pub(crate) mod dns;
pub(crate) mod event;
pub(crate) mod forger;
pub(crate) mod garbler;
pub(crate) mod hasher;
pub(crate) mod host;
pub(crate) mod net;
pub(crate) mod origin;
pub(crate) mod reach;
pub(crate) mod script;
pub(crate) mod streams;

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use rkyv::util::AlignedVec;
use watchfire_host::Output;
use watchfire_testkit::{EventQueue, SeededRng};
use watchfire_wire::{Actor, NodeId, Time};

use crate::action::Phase;
use crate::agent::Agent;
use crate::cpu::{Processors, Task, probe_task};
use crate::endpoint::host_addr;
use crate::faults::{Fault, FaultCounts};
use crate::load::LoadMonitor;
use crate::measure::Measures;
use crate::options::Options;
use crate::oracle::state::Oracles;
use crate::trace::History;
use crate::uplink::Uplink;
use crate::world::catalog::Catalog;
use crate::world::dns::Dns;
use crate::world::event::{ProcessEvent, WorldEvent};
use crate::world::forger::Forger;
use crate::world::hasher::SmallHasher;
use crate::world::host::SimHost;
use crate::world::net::Net;
use crate::world::origin::SimOrigins;
use crate::world::script::Script;
use crate::world::streams::Streams;

/// The complete state of one simulation run.
pub(crate) struct World {
    pub(crate) options: Options,
    pub(crate) now_us: u64,
    pub(crate) queue: EventQueue<WorldEvent>,
    pub(crate) hosts: Vec<SimHost>,
    pub(crate) by_node: HashMap<NodeId, usize, BuildHasherDefault<SmallHasher>>,
    pub(crate) net: Net,
    pub(crate) streams: Streams,
    pub(crate) origins: SimOrigins,
    /// The definitions of all checks.
    pub(crate) catalog: Catalog,
    pub(crate) phase: Phase,
    /// The time at which the last network partition ended.
    pub(crate) healed_us: u64,
    pub(crate) rng: SeededRng,
    pub(crate) fired: FaultCounts,
    pub(crate) oracles: Oracles,
    pub(crate) measures: Measures,
    pub(crate) trace: History,
    pub(crate) load: LoadMonitor,
    /// The current uplink outage, if any.
    pub(crate) uplink: Option<Uplink>,
    /// For each host, whether it loses its uplink during [`Uplink::HalfOfPop`].
    pub(crate) without_uplink: Vec<bool>,
    pub(crate) cpu: Processors,
    /// The malicious member, while one is active.
    pub(crate) forger: Option<Forger>,
    /// The simulated DNS, if origins are addressed by name.
    pub(crate) dns: Option<Dns>,
    pub(crate) script: Script,
    /// A scratch buffer for outputs, which is kept to reuse its allocation.
    pub(crate) outputs: Vec<Output>,
    pub(crate) buffer: AlignedVec<16>,
}

impl World {
    /// Creates the initial state for `seed`, in which no agent is running.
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
                .map(|h| NodeId::from_name(&h.name))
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
            load: LoadMonitor::new(&options),
            uplink: None,
            without_uplink: (0..options.nodes).map(|host| host % 2 == 0).collect(),
            forger: None,
            dns: options.by_name.then(|| Dns::new(&options)),
            script: Script::default(),
            outputs: Vec::new(),
            buffer: AlignedVec::new(),
            hosts,
            catalog: Catalog::new(&options),
            cpu: Processors::new(&options),
            options,
        }
    }

    /// Returns the running agents.
    pub(crate) fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.hosts.iter().filter_map(|host| host.agent.as_ref())
    }

    /// Returns the indices of the hosts that have a running agent.
    pub(crate) fn running_hosts(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.hosts.len()).filter(|&host| self.hosts[host].agent.is_some())
    }

    /// Returns the first host with a running agent, searching cyclically from `host`. Returns
    /// `host` if no agent is running.
    pub(crate) fn next_running_host(&self, host: usize) -> usize {
        let all = self.hosts.len();
        let next = (0..all).map(|i| (host + i) % all);
        next.into_iter()
            .find(|&it| self.hosts[it].agent.is_some())
            .unwrap_or(host)
    }

    /// Returns the indices of the hosts that are probing `check`.
    pub(crate) fn hosts_probing(&self, check: u32) -> impl Iterator<Item = usize> + '_ {
        self.running_hosts()
            .filter(move |&host| self.hosts[host].probed.contains(&check))
    }

    /// Returns the index of the host with the ID `node`.
    pub(crate) fn host_index(&self, node: NodeId) -> Option<usize> {
        self.by_node.get(&node).copied()
    }

    /// Returns whether `actor` is the agent instance that is running on `host`.
    pub(crate) fn is_current_instance(&self, host: usize, actor: Actor) -> bool {
        self.hosts[host]
            .agent
            .as_ref()
            .is_some_and(|agent| agent.actor() == actor)
    }

    /// Returns whether the agent that is running on `host` is the malicious member.
    pub(crate) fn is_liar(&self, host: usize) -> bool {
        let forger = self.forger.as_ref().filter(|forger| forger.host == host);
        forger.is_some_and(|forger| self.is_current_instance(host, forger.actor))
    }

    /// Returns the latest time at which an agent started, or a pause, a traffic delay or a
    /// partition ended. The time is in the future while a pause or a delay lasts.
    pub(crate) fn last_disturbance_us(&self) -> u64 {
        let hosts = self.hosts.iter().map(|it| {
            it.started_us
                .max(it.stalled_until_us)
                .max(it.delayed_until_us)
        });
        hosts.max().unwrap_or(0).max(self.healed_us)
    }

    /// Restarts the probe deadline of each check that `host` probes, so that another agent has time
    /// to take the check over.
    pub(crate) fn reset_coverage_deadlines(&mut self, host: usize) {
        for &check in &self.hosts[host].probed {
            self.oracles.coverage.reset_deadline(check, self.now_us);
        }
    }

    /// Returns the current reading of the monotonic clock of `host`.
    pub(crate) fn monotonic_time(&self, host: usize) -> Time {
        self.hosts[host].clock.monotonic_time(self.now_us)
    }

    /// Returns the current reading of the wall clock of `host`, in Unix milliseconds.
    pub(crate) fn wall_ms(&self, host: usize) -> u64 {
        let clock = &self.hosts[host].clock;
        clock.wall_at_zero_ms(self.now_us) + clock.monotonic_time(self.now_us).as_millis()
    }

    /// Records a violation of `invariant` at the current time.
    pub(crate) fn record_violation(
        &mut self,
        node: Option<usize>,
        invariant: &'static str,
        message: impl FnOnce() -> String,
    ) {
        self.oracles
            .record_violation(self.now_us, node, invariant, message);
    }

    /// Writes a trace line for `host` if tracing is enabled.
    pub(crate) fn write_trace(&mut self, host: usize, message: impl FnOnce() -> String) {
        if self.trace.is_enabled() {
            self.trace
                .write_line(self.now_us, Some(host), format_args!("{}", message()));
        }
    }

    /// Returns whether work costs simulated CPU time in this run.
    pub(crate) const fn simulates_cpu(&self) -> bool {
        self.options.cpu.is_some()
    }

    /// Makes the thread `task` runnable.
    pub(crate) fn wake_thread(&mut self, task: Task) {
        if let Some(machines) = &mut self.cpu.machines {
            if let Some(core) = machines.wake_thread(task) {
                self.queue.push(self.now_us, WorldEvent::Core { core });
            }
        } else if task == probe_task(task / 2) {
            // Without a CPU model, inputs go directly to the node, and only the probe thread
            // exists.
            let boots = self.hosts[task / 2].boots;
            self.queue
                .push(self.now_us, WorldEvent::Wake { task, boots });
        }
    }

    /// Schedules an event at `at_us` for the process that is currently running on `host`.
    pub(crate) fn schedule_process_event(&mut self, host: usize, at_us: u64, input: ProcessEvent) {
        let boots = self.hosts[host].boots;
        self.queue
            .push(at_us, WorldEvent::Process { host, boots, input });
    }

    /// Returns the departure time of a packet that `host` sends now. It allows for the CPU time of
    /// the current work item and for any injected traffic delay.
    pub(crate) fn departure_time_us(&self, host: usize) -> u64 {
        let times = self.cpu.cost_factor(self.hosts[host].slowness);
        let spent_us = (self.cpu.spent as f64 * times / 1e3) as u64;
        (self.now_us + spent_us).max(self.hosts[host].delayed_until_us)
    }
}
