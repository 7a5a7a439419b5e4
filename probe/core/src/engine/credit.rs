//! The time that a probe is given back because we were not looking.

/// Microseconds of our own lateness during one probe.
#[derive(Clone, Copy, Debug)]
pub(super) struct Credit {
    us: u32,
    /// The late turn that was counted last, so that none counts twice.
    turn: u32,
    /// Stalls since the probe last needed us, through which it only waited: all, and the longest.
    waited_us: u32,
    longest_us: u32,
}

impl Credit {
    pub(super) const NONE: Self = Self {
        us: 0,
        turn: 0,
        waited_us: 0,
        longest_us: 0,
    };

    /// That of the next probe.
    pub(super) const fn anew(self) -> Self {
        Self {
            turn: self.turn,
            ..Self::NONE
        }
    }

    /// The probe needed us in this turn, which was late by so much.
    #[inline]
    pub(super) const fn needed(&mut self, turn: u32, late_us: u32) {
        (self.waited_us, self.longest_us) = (0, 0);
        if late_us > 0 && self.turn != turn {
            self.turn = turn;
            self.us = self.us.saturating_add(late_us);
        }
    }

    /// This turn came after a stall of so long.
    pub(super) fn stalled(&mut self, turn: u32, late_us: u32) {
        if self.turn != turn {
            self.turn = turn;
            self.us = self.us.saturating_add(late_us);
            self.waited_us = self.waited_us.saturating_add(late_us);
            self.longest_us = self.longest_us.max(late_us);
        }
    }

    /// For how long we were not looking while something may have been ready.
    pub(super) const fn us(self) -> u32 {
        self.us
    }

    /// How much of that the origin can have lost. What one stall of the whole host kept from the
    /// kernel is there when we look after the next, so of many in a row one counts.
    pub(super) const fn lost_us(self) -> u32 {
        self.us - (self.waited_us - self.longest_us)
    }
}
