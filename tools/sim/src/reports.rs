//! Scenarios in which the proxies send failure reports.
//!
//! Each proxy reports each affected origin once per second. The oracles always check the bounds on
//! early probes and on gossip, and each scenario has a further requirement:
//!
//! - `single`, `single-http`: Each origin is Down in every table within 1 s of its first report.
//!   This needs `--fast-interval-ms 200`.
//! - `burst`: The reports trigger one probe.
//! - `healthy`: The origin is never Down, and the triggered probes back off.
//! - `uplink-drops`, `uplink-refuses`: No origin is Down, and no brake is released during the
//!   outage. A later failure is detected as in `single`.
//! - `uplink-lossy`: No origin is Down, not even locally. This needs an interval of at most 5 s.
//! - `blocked`: The origins are Down only in the blocked servers' tables. Only the server without
//!   an uplink is cut off.
//! - `mass`: No brake engages, and the origins are Down in every table within 20 s.

use std::fmt;

use clap::ValueEnum;

use crate::clock::SECOND_US;

/// A scenario that defines which origins fail and which origins the proxies report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ReportScenario {
    /// Ten origins start to refuse connections, one after the other. Each must be Down in all
    /// tables within 1 s of its first report.
    Single,
    /// The same as `single`, but the checks use HTTP and the origins respond with the status 503.
    SingleHttp,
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
    /// Clients provoke error responses from some origins, which then block single servers or lose
    /// their routes there. Later, one server loses its uplink.
    Blocked,
    /// The uplink loses 30 % of the packets, and the proxies report the origins.
    UplinkLossy,
}

impl ReportScenario {
    /// Returns whether this scenario justifies engaging the brake, which suspends Down verdicts
    /// when many origins fail at once.
    pub(crate) const fn may_brake(self) -> bool {
        !matches!(
            self,
            Self::Single | Self::SingleHttp | Self::Burst | Self::Healthy | Self::Mass
        )
    }
}

impl fmt::Display for ReportScenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.to_possible_value().expect("no variant is skipped");
        f.write_str(name.get_name())
    }
}

/// The parameters of a run with failure reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportOptions {
    /// The scenario to run.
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
}
