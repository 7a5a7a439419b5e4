//! Derives the POP state that the table shows to its readers. A freeze takes precedence over the
//! brake, and the two may start and end in any order.

use watchfire_table::{Condition, PopState};

/// The start times of the brake and of an operator's freeze, while each is active.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PopConditions {
    /// The time since which this agent's brake has suspended new Down verdicts, in milliseconds
    /// since 1970.
    pub(crate) braked_ms: Option<u64>,
    /// The time at which an operator froze the POP, in milliseconds since 1970.
    pub(crate) frozen_ms: Option<u64>,
}

impl PopConditions {
    /// Returns the POP state to write to the table.
    pub(crate) fn to_pop_state(self) -> PopState {
        let frozen = self.frozen_ms.map(|since| (Condition::Frozen, since));
        let braked = self.braked_ms.map(|since| (Condition::Braked, since));
        let (condition, since_ms) = frozen.or(braked).unwrap_or_default();
        PopState {
            condition,
            since_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freeze_takes_precedence_over_the_brake() {
        let rows = [
            (None, None, Condition::Normal, 0),
            (Some(5), None, Condition::Braked, 5),
            (None, Some(7), Condition::Frozen, 7),
            (Some(5), Some(7), Condition::Frozen, 7),
        ];
        for (braked_ms, frozen_ms, condition, since_ms) in rows {
            let conditions = PopConditions {
                braked_ms,
                frozen_ms,
            };
            let shown = PopState {
                condition,
                since_ms,
            };
            assert_eq!(conditions.to_pop_state(), shown);
        }
    }
}
