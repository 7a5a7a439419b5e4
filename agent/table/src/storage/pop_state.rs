//! The state of the POP, stored in the table's header for display and metrics. Readers should not
//! route by it, because each origin's entry already reflects its effect.

use core::fmt;

/// The state of the POP as this agent sees it.
///
/// The numeric values are part of the file format and the C API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Condition {
    /// Verdicts follow the probe results.
    #[default]
    Normal = 0,
    /// The brake is engaged. So many origins are failing that the POP's own uplink may be at fault,
    /// so new Down verdicts are held back.
    Braked = 1,
    /// An operator has frozen all verdicts.
    Frozen = 2,
}

impl Condition {
    /// Returns the state's stable lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Braked => "braked",
            Self::Frozen => "frozen",
        }
    }

    /// Returns the condition with the numeric value `code`. An unknown code from a later version
    /// counts as `Normal`, so that it does not change the reader's behaviour.
    const fn from_code(code: u8) -> Self {
        match code {
            1 => Self::Braked,
            2 => Self::Frozen,
            _ => Self::Normal,
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The state of the POP and the time at which it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct PopState {
    /// Whether the POP is normal, braked or frozen.
    pub condition: Condition,
    /// The time at which the state began, in Unix milliseconds on this server's clock, or zero in
    /// the normal state. The table stores 48 bits.
    pub since_ms: u64,
}

/// The mask for the 48 bits that store `since_ms`.
const SINCE_MASK: u64 = (1 << 48) - 1;

impl PopState {
    /// Encodes this state as the word that the table's header stores.
    pub(crate) fn to_word(self) -> u64 {
        self.since_ms.min(SINCE_MASK) | u64::from(self.condition as u8) << 48
    }

    /// Decodes a state from the `word` in the table's header.
    pub(crate) const fn from_word(word: u64) -> Self {
        Self {
            condition: Condition::from_code((word >> 48) as u8),
            since_ms: word & SINCE_MASK,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_round_trips_through_a_word() {
        for condition in [Condition::Normal, Condition::Braked, Condition::Frozen] {
            let state = PopState {
                condition,
                since_ms: 1_800_000_000_000,
            };
            assert_eq!(PopState::from_word(state.to_word()), state);
        }
        let later = PopState::from_word(99 << 48 | 5);
        assert_eq!(later.condition, Condition::Normal, "an unknown code");
        assert_eq!(
            PopState::default().to_word(),
            0,
            "the default state is zero"
        );
    }
}
