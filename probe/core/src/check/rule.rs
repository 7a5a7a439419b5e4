//! The rules that turn probe outcomes into a verdict.

use core::fmt;

use watchfire_wire::Verdict;

/// The rule that turns probe outcomes into a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HealthRule {
    /// The verdict changes after a number of consecutive equal outcomes.
    RiseFall {
        /// The number of consecutive passes that mark the check Up.
        rise: u8,
        /// The number of consecutive failures that mark the check Down.
        fall: u8,
        /// The verdict until there are enough outcomes to decide. If it is Down and the first probe
        /// passes, the check is Up at once, as in Envoy.
        initial: Verdict,
    },
    /// The verdict depends on the number of passes among the most recent outcomes.
    Window {
        /// The number of recent outcomes that are considered.
        window: u8,
        /// The minimum number of passes in the window for Up. With fewer, the check is Down.
        threshold: u8,
        /// The verdict until there are enough outcomes to decide.
        initial: Verdict,
    },
}

impl Default for HealthRule {
    fn default() -> Self {
        Self::counts(2, 3)
    }
}

impl HealthRule {
    /// Returns the rule that counts consecutive outcomes, and begins with Unknown.
    #[must_use]
    pub const fn counts(rise: u8, fall: u8) -> Self {
        Self::RiseFall {
            rise,
            fall,
            initial: Verdict::Unknown,
        }
    }

    /// Returns the verdict that proxies see until there are enough outcomes to decide.
    #[must_use]
    pub const fn initial(self) -> Verdict {
        match self {
            Self::RiseFall { initial, .. } | Self::Window { initial, .. } => initial,
        }
    }
}

impl fmt::Display for HealthRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RiseFall {
                rise,
                fall,
                initial: Verdict::Unknown,
            } => write!(f, "rise {rise} fall {fall}"),
            Self::RiseFall {
                rise,
                fall,
                initial,
            } => write!(f, "rise {rise} fall {fall}, initially {initial}"),
            Self::Window {
                window,
                threshold,
                initial,
            } => write!(f, "{threshold} of {window}, initially {initial}"),
        }
    }
}
