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
        Self::RiseFall { rise: 2, fall: 3 }
    }
}

impl HealthRule {
    /// Returns the verdict that proxies see until there are enough outcomes to decide.
    #[must_use]
    pub const fn initial(self) -> Verdict {
        match self {
            Self::RiseFall { .. } => Verdict::Unknown,
            Self::Window { initial, .. } => initial,
        }
    }
}

impl fmt::Display for HealthRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RiseFall { rise, fall } => write!(f, "rise {rise} fall {fall}"),
            Self::Window {
                window,
                threshold,
                initial,
            } => write!(f, "{threshold} of {window}, initially {initial}"),
        }
    }
}
