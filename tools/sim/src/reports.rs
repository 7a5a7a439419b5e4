//! Scenarios in which the proxies send failure reports.

use std::fmt;

use clap::ValueEnum;

use crate::clock::SECOND_US;
use crate::options::Options;

/// What the proxies report, and what has really happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ReportScenario {
    /// Ten origins start to refuse connections, one after the other. Each must be Down in all
    /// tables within 1 s of its first report.
    Single,
    /// Every proxy reports the same healthy origin once.
    Burst,
    /// Every proxy keeps reporting the same healthy origin.
    Healthy,
    /// The uplink drops all packets, and the proxies report the origins.
    UplinkDrops,
    /// The uplink refuses all connections at once, and the proxies report the origins.
    UplinkRefuses,
    /// 5 % of the origins, in many networks, start to refuse connections together.
    Mass,
    /// The proxies keep reporting origins while the faults of `--faults` occur.
    Faults,
}

impl ReportScenario {
    /// Returns whether the brake has a reason to engage.
    pub(crate) const fn may_brake(self) -> bool {
        matches!(self, Self::UplinkDrops | Self::UplinkRefuses | Self::Faults)
    }
}

impl fmt::Display for ReportScenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.to_possible_value().expect("none is hidden");
        f.write_str(name.get_name())
    }
}

/// The parameters of a run with failure reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportOptions {
    /// The scenario.
    pub scenario: ReportScenario,
    /// The percentage of origins that the proxies report during an uplink outage or during faults.
    pub reported_percent: u32,
    /// The time from the start of a failure until the proxies notice it, in microseconds.
    pub delay_us: u64,
    /// The duration of an uplink outage or of the reports about a healthy origin, in microseconds.
    pub duration_us: u64,
}

impl ReportOptions {
    /// Returns the default parameters of `scenario`.
    #[must_use]
    pub const fn new(scenario: ReportScenario) -> Self {
        Self {
            scenario,
            reported_percent: 100,
            delay_us: 0,
            duration_us: 120 * SECOND_US,
        }
    }

    /// Returns a POP of 16 members and 1,000 checks, with an interval of 30 s, a fast interval of
    /// 200 ms and a timeout of 500 ms.
    #[must_use]
    pub fn in_typical_pop(self) -> Options {
        Options {
            nodes: 16,
            checks: 1_000,
            interval_us: 30 * SECOND_US,
            fast_us: Some(200_000),
            timeout_us: Some(500_000),
            reports: Some(self),
            ..Options::default()
        }
    }
}
