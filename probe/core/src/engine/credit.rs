//! The time that a probe is given back because we were not looking.

/// Microseconds of our own lateness during one probe.
#[derive(Clone, Copy, Debug)]
pub(super) struct Credit {
    us: u32,
    /// The late turn that was counted last, so that none counts twice.
    turn: u32,
    waited: Stalls,
}

/// Stalls in a row through which a probe only waited. We looked between them, so two at most can
/// have cost the origin time: one before its request was out, and the last, which may keep its
/// answer from us.
#[derive(Clone, Copy, Debug)]
struct Stalls {
    last_us: u32,
    /// Of those before it.
    longest_us: u32,
    /// All others together.
    harmless_us: u32,
}

impl Stalls {
    const NONE: Self = Self {
        last_us: 0,
        longest_us: 0,
        harmless_us: 0,
    };

    fn add(&mut self, us: u32) {
        let shorter_us = self.last_us.min(self.longest_us);
        self.harmless_us = self.harmless_us.saturating_add(shorter_us);
        self.longest_us = self.longest_us.max(self.last_us);
        self.last_us = us;
    }
}

impl Credit {
    pub(super) const NONE: Self = Self {
        us: 0,
        turn: 0,
        waited: Stalls::NONE,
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
        self.waited = Stalls::NONE;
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
            self.waited.add(late_us);
        }
    }

    /// For how long we were not looking while something may have been ready.
    pub(super) const fn us(self) -> u32 {
        self.us
    }

    /// How much of that the origin can have lost.
    pub(super) const fn lost_us(self) -> u32 {
        self.us.saturating_sub(self.waited.harmless_us)
    }

    /// It was not one stall: we are late turn after turn.
    pub(super) const fn is_chronic(self) -> bool {
        self.waited.longest_us > 0
    }
}
