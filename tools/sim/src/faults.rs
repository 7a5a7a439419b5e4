//! Defines the faults that a run can inject, and counts how often each one occurs. A run fails if a
//! requested fault never occurs, because the run then proves nothing about that fault.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// Declares [`Fault`] from a list of variants with their command-line names and descriptions.
macro_rules! faults {
    ($($variant:ident = $key:literal, $description:literal;)*) => {
        /// A kind of fault that the simulator can inject.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Fault {
            $(#[doc = $description] $variant,)*
        }

        impl Fault {
            /// All faults, in the order of their declaration.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Returns the fault's name, as used on the command line and in reports.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $key,)* }
            }

            /// Returns the one-line description of the fault that `--help` prints.
            #[must_use]
            pub const fn description(self) -> &'static str {
                match self { $(Self::$variant => $description,)* }
            }
        }
    };
}

impl Fault {
    /// Returns whether the fault is a scheduled event, as opposed to a condition that lasts for the
    /// whole run.
    #[must_use]
    pub(crate) const fn is_scheduled_event(self) -> bool {
        !matches!(
            self,
            Self::Loss
                | Self::Duplication
                | Self::Reordering
                | Self::Delay
                | Self::Truncation
                | Self::BitFlips
                | Self::ClockRate
                | Self::LostProbe
        )
    }
}

faults! {
    Loss = "loss", "the network drops datagrams and delays TCP segments";
    Duplication = "duplication", "the network delivers datagrams twice";
    Reordering = "reordering", "the network reorders datagrams";
    Delay = "delay", "the network delays some datagrams by tens of milliseconds";
    Truncation = "truncation", "the network truncates datagrams";
    BitFlips = "bit-flips", "the network corrupts bits in datagrams";
    Replay = "replay", "captured datagrams are replayed, also from the address of a non-member";
    Junk = "junk", "non-members send invalid datagrams";
    Partition = "partition", "a network partition splits the POP into two halves";
    OneWay = "one-way", "traffic between two halves of the POP is dropped in one direction";
    Stall = "stall", "an agent is paused for several seconds";
    Slow = "slow", "an agent runs only in short bursts between long pauses";
    ClockRate = "clock-rate", "the agents' clocks run at different rates";
    ClockJump = "clock-jump", "an agent's monotonic clock jumps forward";
    Crash = "crash", "agents are killed and restarted";
    EpochReuse = "epoch-reuse", "an agent restarts with an empty state directory and an earlier wall clock";
    PopRestart = "pop-restart", "all agents are killed and restarted at once";
    LateConfig = "late-config", "checks reach different agents at different times";
    ConfigSkew = "config-skew", "some agents temporarily remove checks that other agents keep";
    Flapping = "flapping", "origins fail and recover every few seconds";
    MassFailure = "mass-failure", "most origins fail at once and then recover at once";
    LostProbe = "lost-probe", "isolated probes of healthy origins fail";
    Blind = "blind", "one agent cannot reach the origins, but its gossip still works";
    Unmeasurable = "unmeasurable", "one agent runs out of local ports for some checks";
    ProberSick = "prober-sick", "all probes of one agent fail with local errors";
    Drain = "drain", "an agent drains its checks and later resumes probing";
    Capacity = "capacity", "agents change their capacity at run time";
    Leave = "leave", "an agent leaves the POP gracefully and rejoins later";
    Forger = "liar", "a malicious member sends forged state; `all` excludes this fault because it can violate the invariants";
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A set of faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultSet(u64);

impl FaultSet {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// The set of all faults except [`Fault::Forger`].
    pub const ALL: Self = Self(((1 << Fault::ALL.len()) - 1) & !(1 << Fault::Forger as u8));

    /// Returns whether the set contains `fault`.
    #[must_use]
    pub const fn contains(self, fault: Fault) -> bool {
        self.0 & (1 << fault as u8) != 0
    }

    /// Returns a copy of the set with `fault` added.
    #[must_use]
    pub const fn with(self, fault: Fault) -> Self {
        Self(self.0 | 1 << fault as u8)
    }

    /// Returns a copy of the set with `fault` removed.
    #[must_use]
    pub const fn without(self, fault: Fault) -> Self {
        Self(self.0 & !(1 << fault as u8))
    }

    /// Returns whether the set contains no fault.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns an iterator over the faults in the set.
    pub fn iter(self) -> impl Iterator<Item = Fault> {
        Fault::ALL
            .iter()
            .copied()
            .filter(move |&fault| self.contains(fault))
    }
}

impl FromIterator<Fault> for FaultSet {
    fn from_iter<I: IntoIterator<Item = Fault>>(faults: I) -> Self {
        faults.into_iter().fold(Self::NONE, Self::with)
    }
}

impl fmt::Display for FaultSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NONE => f.write_str("none"),
            Self::ALL => f.write_str("all"),
            _ => f.write_str(&self.iter().map(Fault::as_str).collect::<Vec<_>>().join(",")),
        }
    }
}

/// The error for a name that matches no fault.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no fault named {0:?}; say all, none, or some of: {known}", known = FaultSet::ALL.iter().map(Fault::as_str).collect::<Vec<_>>().join(","))]
pub struct UnknownFault(String);

impl FromStr for FaultSet {
    type Err = UnknownFault;

    /// Parses `all`, `none` or a comma-separated list of fault names. A name with a leading `-`
    /// removes that fault from the set.
    fn from_str(text: &str) -> Result<Self, UnknownFault> {
        let mut set = Self::NONE;
        for name in text
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
        {
            let find = |name: &str| {
                let found = Fault::ALL
                    .iter()
                    .copied()
                    .find(|fault| fault.as_str() == name);
                found.ok_or_else(|| UnknownFault(name.to_owned()))
            };
            set = match name {
                "all" => Self::ALL,
                "none" => Self::NONE,
                _ => match name.strip_prefix('-') {
                    Some(name) => set.without(find(name)?),
                    None => set.with(find(name)?),
                },
            };
        }
        Ok(set)
    }
}

/// The number of occurrences of each fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultCounts([u64; Fault::ALL.len()]);

impl Default for FaultCounts {
    fn default() -> Self {
        Self([0; Fault::ALL.len()])
    }
}

impl FaultCounts {
    /// Counts one occurrence of `fault`.
    pub fn record(&mut self, fault: Fault) {
        self.0[fault as usize] += 1;
    }

    /// Returns how often `fault` has occurred.
    #[must_use]
    pub fn occurrences(&self, fault: Fault) -> u64 {
        self.0[fault as usize]
    }

    /// Adds the counts of `other` to these counts.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0) {
            *mine += theirs;
        }
    }

    /// Returns the faults in `requested` that have never occurred.
    #[must_use]
    pub(crate) fn never_occurred(&self, requested: FaultSet) -> FaultSet {
        requested
            .iter()
            .filter(|&fault| self.occurrences(fault) == 0)
            .collect()
    }

    /// Returns the count of each fault that has occurred, keyed by the fault's name.
    #[must_use]
    pub fn counts_by_name(&self) -> BTreeMap<&'static str, u64> {
        let all = Fault::ALL
            .iter()
            .map(|&fault| (fault.as_str(), self.occurrences(fault)));
        all.filter(|&(_, times)| times > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_names_round_trip() {
        for &fault in Fault::ALL {
            assert_eq!(fault.as_str().parse(), Ok(FaultSet::NONE.with(fault)));
        }
        assert_eq!("all".parse(), Ok(FaultSet::ALL));
        assert_eq!("none".parse(), Ok(FaultSet::NONE));
        let most: FaultSet = "all,-loss".parse().unwrap();
        assert!(!most.contains(Fault::Loss) && most.contains(Fault::Junk));
        assert_eq!(most.to_string().parse(), Ok(most));
        assert!("all,frogs".parse::<FaultSet>().is_err());
    }

    #[test]
    fn requested_faults_that_never_occurred_are_reported() {
        let mut fired = FaultCounts::default();
        fired.record(Fault::Loss);
        let requested = [Fault::Loss, Fault::Junk].into_iter().collect();
        assert_eq!(
            fired.never_occurred(requested),
            FaultSet::NONE.with(Fault::Junk)
        );
        assert_eq!(fired.counts_by_name(), BTreeMap::from([("loss", 1)]));
    }
}
