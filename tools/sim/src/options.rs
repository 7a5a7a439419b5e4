//! What a run is asked for.

use watchfire_wire::message::PROTOCOL;
use watchfire_wire::message::reports::PROTOCOL_REPORTS;

use crate::agent::Mutation;
use crate::clock::SECOND_US;
use crate::cpu::costs::Costs;
use crate::cpu::machine::Cores;
use crate::cpu::turn::TurnOrder;
use crate::faults::{Fault, FaultSet};
use crate::reports::{ReportOptions, ReportScenario};
use crate::uplink::Uplink;

/// What a run is asked for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Options {
    /// Nodes of the POP.
    pub nodes: usize,
    /// Checks, each with an origin of its own.
    pub checks: usize,
    /// The faults.
    pub faults: FaultSet,
    /// The share of datagrams lost under [`Fault::Loss`].
    pub loss: f64,
    /// From one probe of a check to the next, microseconds.
    pub interval_us: u64,
    /// The length of the quiet minute, seconds.
    pub quiet_s: u64,
    /// Frames are sealed with a real key instead of a checksum.
    pub sealed: bool,
    /// A bug to be found.
    pub mutation: Option<Mutation>,
    /// The longest that a probe may take, microseconds; half of the interval
    /// unless said.
    pub timeout_us: Option<u64>,
    /// Every fifth check has a timeout of 500 ms, or `timeout_us` if that is shorter.
    pub mixed_timeouts: bool,
    /// The interval of checks in doubt, microseconds.
    pub fast_us: Option<u64>,
    /// What processors cost; nothing unless said.
    pub cpu: Option<CpuOptions>,
    /// Origin names; as many as checks unless said. Check n belongs to the name
    /// n modulo this.
    pub names: Option<usize>,
    /// What happens to the way to the origins. With it they lie in many
    /// networks, and nodes hold Downs back; without, in few, and they do not.
    pub uplink: Option<Uplink>,
    /// How many outages [`Uplink::Series`] has.
    pub outages: u32,
    /// Threads that belong to no node and may keep shared cores busy.
    pub hogs: usize,
    /// Operators decide about origins, and one wall clock is an hour off.
    pub overrides: bool,
    /// Origins have names, whose addresses change.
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

    /// Origin names.
    #[must_use]
    pub fn names(&self) -> usize {
        self.names.unwrap_or(self.checks).max(1)
    }

    /// Returns the highest protocol version that the agent on `host` supports.
    pub(crate) const fn protocol_max(&self, host: usize) -> u8 {
        let supports_reports = if self.faults.has(Fault::MixedVersions) {
            host.is_multiple_of(2)
        } else {
            self.reports.is_some()
        };
        if supports_reports {
            PROTOCOL_REPORTS
        } else {
            PROTOCOL
        }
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

    /// How many of the first checks are references.
    pub(crate) fn references(&self) -> u32 {
        self.uplink.map_or(0, Uplink::references)
    }

    /// The longest that a probe may take, microseconds.
    #[must_use]
    pub fn timeout_us(&self) -> u64 {
        self.timeout_us.unwrap_or(self.interval_us / 2)
    }

    /// Returns the timeout of `check`, in microseconds.
    pub(crate) fn timeout_us_of(&self, check: u32) -> u64 {
        if self.mixed_timeouts && check.is_multiple_of(5) {
            self.timeout_us().min(SECOND_US / 2)
        } else {
            self.timeout_us()
        }
    }

    /// Returns the longest time between the starts of two probes of a check, in microseconds:
    /// the interval, plus the ticks that fall inside a probe that times out.
    pub(crate) fn period_us(&self) -> u64 {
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

/// How a run's processors are.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CpuOptions {
    /// Who shares which.
    pub cores: Cores,
    /// What work costs.
    pub costs: Costs,
    /// What comes first in a turn of the gossip thread.
    pub order: TurnOrder,
}

impl CpuOptions {
    /// Such cores, with the costs that the simulator comes with.
    #[must_use]
    pub fn of(cores: Cores) -> Self {
        Self {
            cores,
            costs: Costs::default(),
            order: TurnOrder::default(),
        }
    }
}
