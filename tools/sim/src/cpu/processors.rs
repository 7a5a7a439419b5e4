//! Accounts for the CPU time that the running thread uses.

use super::costs::{GossipCosts, Nanos, ProbeCosts, micros_to_nanos};
use super::machine::{Cores, Scheduler, Task};
use crate::options::{CpuOptions, Options};

/// The CPU state of a run. Without a CPU model, there is no scheduler and all costs are zero.
#[derive(Debug)]
pub(crate) struct Processors {
    options: Option<CpuOptions>,
    pub(crate) machines: Option<Scheduler>,
    /// The CPU time charged to the current work item.
    pub(crate) spent: Nanos,
    /// The time until which the busy-looping threads run.
    pub(crate) hogs_until_us: u64,
}

impl Processors {
    pub(crate) fn new(options: &Options) -> Self {
        let machines = |cpu: CpuOptions| {
            let slice_us = cpu.costs.machine.slice_us;
            Scheduler::new(cpu.cores, options.nodes, options.hogs, slice_us)
        };
        Self {
            options: options.cpu,
            machines: options.cpu.map(machines),
            spent: 0,
            hogs_until_us: 0,
        }
    }

    /// Charges `us` microseconds of CPU time to the current work item.
    pub(crate) fn charge_us(&mut self, us: f64) {
        self.spent += micros_to_nanos(us);
    }

    /// Returns the total CPU time that has been charged to `task`.
    pub(crate) fn cpu_time_used(&self, task: Task) -> Nanos {
        self.machines
            .as_ref()
            .map_or(0, |it| it.cpu_time_used(task))
    }

    /// Returns the costs of the gossip thread's operations.
    pub(crate) fn gossip_costs(&self) -> GossipCosts {
        self.options
            .map_or(GossipCosts::FREE, |cpu| cpu.costs.gossip)
    }

    /// Returns the costs of the probe thread's operations.
    pub(crate) fn probe_costs(&self) -> ProbeCosts {
        self.options.map(|cpu| cpu.costs.probe).unwrap_or_default()
    }

    /// Returns the multiplier for all CPU costs on a host. It combines the host's `slowness` factor
    /// with the penalty for sharing cores.
    pub(crate) fn cost_factor(&self, slowness: f64) -> f64 {
        let shared = match self.options {
            Some(cpu) if cpu.cores != Cores::Own => cpu.costs.machine.shared_times,
            _ => 1.0,
        };
        slowness * shared
    }
}
