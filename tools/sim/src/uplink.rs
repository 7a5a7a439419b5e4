//! The POP's way to the world fails, or many origins really do: what the brake
//! must tell apart.

use std::fmt;

use clap::ValueEnum;

/// What happens to the way to the origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Uplink {
    /// Nothing at all: what it costs to be ready for the rest. With `--overrides` some
    /// decisions are in force, and none is made.
    Calm,
    /// The same with nobody ready for the rest: agents have no brake.
    CalmWithoutBrake,
    /// Nothing comes back at all.
    Dead,
    /// Everything takes longer than a probe may.
    Slow,
    /// Three packets of ten are lost, and with them more than half of the
    /// probes.
    Lossy,
    /// Half of the nodes reach nothing.
    HalfOfPop,
    /// IPv6 is dead, which three of ten origins have, and IPv4 lives.
    Ipv6,
    /// Nothing comes back, and all agents are killed and start anew meanwhile.
    Restart,
    /// Half of the origins die while references live; then the uplink does, too.
    Half,
    /// The same where there are no references: they are Down when a hold may last
    /// no longer.
    HalfUnknown,
    /// A third of the origins dies, all over the world.
    Third,
    /// The origins of one network in five die.
    Networks,
    /// One POP goes through `--outages` of them in a row: dead, slow, lossy, half of the
    /// POP, a third of the origins, one network. The seed says in which order, when, for how
    /// long, and whom each hits.
    Series,
}

impl Uplink {
    /// The origins really die.
    pub(crate) const fn is_real(self) -> bool {
        matches!(
            self,
            Self::Third | Self::Networks | Self::Half | Self::HalfUnknown
        )
    }

    /// Nothing fails.
    pub(crate) const fn is_calm(self) -> bool {
        matches!(self, Self::Calm | Self::CalmWithoutBrake)
    }

    /// How many of the first checks are references.
    pub(crate) const fn references(self) -> u32 {
        match self {
            Self::Half => 3,
            _ => 0,
        }
    }
}

impl fmt::Display for Uplink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.to_possible_value().expect("none is hidden");
        f.write_str(name.get_name())
    }
}
