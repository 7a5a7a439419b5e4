//! The parameters of a simulation run.

use crate::agent::Mutation;
use crate::clock::SECOND_US;
use crate::cpu::costs::Costs;
use crate::cpu::event_loop::TurnOrder;
use crate::cpu::machine::Cores;
use crate::faults::FaultSet;
use crate::reports::{ReportOptions, ReportScenario};
use crate::uplink::Uplink;

/// The parameters of a simulation run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Options {
    /// The number of agents in the POP.
    pub nodes: usize,
    /// The number of checks. Each check has its own origin.
    pub checks: usize,
    /// The faults to inject.
    pub faults: FaultSet,
    /// The fraction of datagrams that [`Fault::Loss`](crate::faults::Fault::Loss) drops.
    pub loss: f64,
    /// The check interval, in microseconds.
    pub interval_us: u64,
    /// The duration of the idle phase, in seconds.
    pub quiet_s: u64,
    /// Whether gossip frames are encrypted with a real key instead of carrying a checksum.
    pub sealed: bool,
    /// The deliberate bug to enable, if any.
    pub mutation: Option<Mutation>,
    /// The probe timeout, in microseconds. The default is half of the interval.
    pub timeout_us: Option<u64>,
    /// Whether every fifth check uses the shorter of 500 ms and `timeout_us` as its timeout.
    pub mixed_timeouts: bool,
    /// The check interval while a verdict is about to change, in microseconds.
    pub fast_us: Option<u64>,
    /// The CPU model. With `None`, work takes no virtual time.
    pub cpu: Option<CpuOptions>,
    /// The number of origin names, which defaults to the number of checks. Check `n` belongs to the
    /// name with the index `n % names`.
    pub names: Option<usize>,
    /// The uplink outage scenario to run, if any. If set, the origins are spread over many
    /// networks, which the brake (the safeguard against mass Down verdicts) needs in order to
    /// engage.
    pub uplink: Option<Uplink>,
    /// The number of outages in [`Uplink::Series`].
    pub outages: u32,
    /// The number of busy-looping threads that can compete with the agents for shared cores.
    pub hogs: usize,
    /// Whether simulated operators override verdicts during the run. If set, one host's wall clock
    /// is also wrong by an hour.
    pub overrides: bool,
    /// Whether origins are addressed by DNS names, whose addresses change during the run.
    pub by_name: bool,
    /// A scenario with failure reports, which replaces the standard workload.
    pub reports: Option<ReportOptions>,
}

impl Options {
    /// Returns the options for `reports` in a POP of 16 members and 1,000 checks, with an interval
    /// of 30 s, a fast interval of 200 ms and a timeout of 500 ms.
    #[must_use]
    pub fn with_reports(reports: ReportOptions) -> Self {
        Self {
            nodes: 16,
            checks: 1_000,
            interval_us: 30 * SECOND_US,
            fast_us: Some(200_000),
            timeout_us: Some(500_000),
            reports: Some(reports),
            ..Self::default()
        }
    }

    /// Returns the number of origin names, which is at least 1.
    #[must_use]
    pub(crate) fn name_count(&self) -> usize {
        self.names.unwrap_or(self.checks).max(1)
    }

    /// Returns whether the origins are spread over enough networks for the brake to engage.
    pub(crate) const fn has_many_networks(&self) -> bool {
        self.uplink.is_some() || self.reports.is_some()
    }

    /// Returns whether the checks use HTTP instead of TCP.
    pub(crate) fn uses_http(&self) -> bool {
        (self.reports).is_some_and(|it| it.scenario == ReportScenario::SingleHttp)
    }

    /// Returns whether some origins have IPv6 addresses.
    pub(crate) fn has_ipv6(&self) -> bool {
        self.uplink == Some(Uplink::Ipv6)
    }

    /// Returns the number of reference addresses, which the POP probes to test its uplink. Their
    /// checks have the lowest indices.
    pub(crate) fn reference_count(&self) -> u32 {
        self.uplink.map_or(0, Uplink::reference_count)
    }

    /// Returns the probe timeout, in microseconds.
    #[must_use]
    pub(crate) fn timeout_us(&self) -> u64 {
        self.timeout_us.unwrap_or(self.interval_us / 2)
    }

    /// Returns the timeout of `check`, in microseconds.
    pub(crate) fn check_timeout_us(&self, check: u32) -> u64 {
        if self.mixed_timeouts && check.is_multiple_of(5) {
            self.timeout_us().min(SECOND_US / 2)
        } else {
            self.timeout_us()
        }
    }

    /// Returns the longest time between the starts of two probes of a check, in microseconds. It
    /// exceeds the interval if a probe that times out causes scheduled probes to be skipped.
    pub(crate) fn probe_period_us(&self) -> u64 {
        (self.timeout_us() / self.interval_us + 1) * self.interval_us
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 24,
            checks: 200,
            faults: FaultSet::NONE,
            loss: 0.05,
            interval_us: SECOND_US,
            quiet_s: 60,
            sealed: false,
            mutation: None,
            timeout_us: None,
            mixed_timeouts: false,
            fast_us: None,
            cpu: None,
            names: None,
            uplink: None,
            outages: 6,
            hogs: 0,
            overrides: false,
            by_name: false,
            reports: None,
        }
    }
}

/// The parameters of the CPU model.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CpuOptions {
    /// The assignment of cores to agents.
    pub cores: Cores,
    /// The CPU cost of each operation.
    pub costs: Costs,
    /// The order in which the gossip thread's event loop handles its inputs.
    pub order: TurnOrder,
}

impl CpuOptions {
    /// Returns the options for `cores` with the built-in costs and the production event order.
    #[must_use]
    pub fn with_cores(cores: Cores) -> Self {
        Self {
            cores,
            costs: Costs::default(),
            order: TurnOrder::default(),
        }
    }
}
