//! Scenarios for the brake, which must distinguish an uplink outage from a mass failure of origins.
//!
//! The outages of `--uplink series` have these requirements:
//!
//! - If the uplink is dead, is slower than the timeout or drops 30 % of the packets, no origin is
//!   Down in any table. After recovery, the probe rate stays within 1.5 times the normal rate in
//!   every second.
//! - If half of the members lose their uplink, no origin is Down in any table.
//! - If a third of the origins or one whole network fails, exactly these origins are Down in every
//!   table, within 12 s at an interval of 1 s.
//!
//! With `--overrides`, operators also set overrides during each outage, and one outage in twenty
//! includes a freeze. Every table must show the latest override for each origin.

use std::fmt;

use clap::ValueEnum;

/// A scenario in which the POP's uplink or many of its origins fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Uplink {
    /// No outage occurs, so the run measures the overhead of the brake. `--overrides` adds a fixed
    /// set of active overrides.
    Calm,
    /// No outage occurs, and the brake is disabled.
    CalmWithoutBrake,
    /// The uplink drops all packets.
    Dead,
    /// The uplink refuses all connections at once.
    Refusing,
    /// The latency of the uplink exceeds the probe timeout.
    Slow,
    /// The uplink drops 30 % of the packets, which fails more than half of the probes.
    Lossy,
    /// Half of the agents cannot reach any origin.
    HalfOfPop,
    /// IPv6 fails while IPv4 keeps working; 30 % of the origins use IPv6.
    Ipv6,
    /// The uplink drops all packets, and all agents restart during the outage.
    Restart,
    /// Half of the origins fail while the reference addresses stay reachable, and then the uplink
    /// fails too.
    Half,
    /// Half of the origins fail in a POP without reference addresses.
    HalfUnknown,
    /// A third of the origins fail, spread over all networks.
    Third,
    /// All origins in every fifth network fail.
    Networks,
    /// The POP goes through `--outages` consecutive outages of six types: `dead`, `slow`, `lossy`,
    /// `half-of-pop`, `third`, and the failure of one network. The seed selects their order, timing
    /// and targets.
    Series,
    /// Nine tenths of the networks fail.
    Most,
    /// The uplink drops all packets, but the origins in 4 % of the networks are inside the POP.
    DeadWithInside,
}

impl Uplink {
    /// Returns whether origins fail in this scenario, as opposed to only the uplink.
    pub(crate) const fn has_origin_failures(self) -> bool {
        matches!(
            self,
            Self::Third | Self::Networks | Self::Half | Self::HalfUnknown | Self::Most
        )
    }

    /// Returns whether this scenario has no outage.
    pub(crate) const fn has_no_outage(self) -> bool {
        matches!(self, Self::Calm | Self::CalmWithoutBrake)
    }

    /// Returns the number of reference addresses, which the POP probes to test its uplink. Their
    /// checks have the lowest indices.
    pub(crate) const fn reference_count(self) -> u32 {
        match self {
            Self::Half => 3,
            _ => 0,
        }
    }
}

impl fmt::Display for Uplink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.to_possible_value().expect("no variant is skipped");
        f.write_str(name.get_name())
    }
}
