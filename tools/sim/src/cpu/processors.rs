//! The processors of a run, and what the thread at work spends.

use super::costs::{GossipCosts, Nanos, ProbeCosts, nanos};
use super::machine::{Cores, Machines, Task};
use crate::options::{CpuOptions, Options};

/// Where processors are free there are none, and nothing costs anything.
#[derive(Debug)]
pub(crate) struct Processors {
    options: Option<CpuOptions>,
    pub(crate) machines: Option<Machines>,
    /// On the present piece of work.
    pub(crate) spent: Nanos,
    /// Threads that belong to no node keep them busy until then.
    pub(crate) hogs_until_us: u64,
}

impl Processors {
    pub(crate) fn new(options: &Options) -> Self {
        let machines = |cpu: CpuOptions| {
            let slice_us = cpu.costs.machine.slice_us;
            Machines::new(cpu.cores, options.nodes, options.hogs, slice_us)
        };
        Self {
            options: options.cpu,
            machines: options.cpu.map(machines),
            spent: 0,
            hogs_until_us: 0,
        }
    }

    /// Charges the running thread.
    pub(crate) fn spend(&mut self, us: f64) {
        self.spent += nanos(us);
    }

    /// What a thread has used so far.
    pub(crate) fn used(&self, task: Task) -> Nanos {
        self.machines.as_ref().map_or(0, |it| it.used(task))
    }

    /// What work of a gossip thread costs.
    pub(crate) fn gossip_costs(&self) -> GossipCosts {
        self.options
            .map_or(GossipCosts::FREE, |cpu| cpu.costs.gossip)
    }

    /// What work of a probe thread costs.
    pub(crate) fn probe_costs(&self) -> ProbeCosts {
        self.options.map(|cpu| cpu.costs.probe).unwrap_or_default()
    }

    /// How many times longer than alone work takes, of a host that is so many times slower.
    pub(crate) fn times(&self, slowness: f64) -> f64 {
        let shared = match self.options {
            Some(cpu) if cpu.cores != Cores::Own => cpu.costs.machine.shared_times,
            _ => 1.0,
        };
        slowness * shared
    }
}
