//! Tracks the time by which a probe's timeout is extended because the probe thread was delayed.

/// The total time for which the probe thread was delayed during one probe. The probe's timeout is
/// extended by this time, so that a local delay does not fail the origin.
#[derive(Clone, Copy, Debug)]
pub(super) struct DelayCredit {
    us: u32,
    /// The number of the last event loop iteration whose delay was added, so that no delay is added
    /// twice.
    turn: u32,
    waited: Stalls,
}

/// The consecutive stalls of the probe thread during which a probe had no I/O events.
///
/// The thread polled between the stalls, so at most two of them can have shortened the origin's
/// time to respond: one before the request was sent, and the last one, during which the response
/// may have arrived unnoticed.
#[derive(Clone, Copy, Debug)]
struct Stalls {
    last_us: u32,
    /// The longest stall before the last one, in microseconds.
    longest_us: u32,
    /// The sum of all stalls except the last and the longest, in microseconds.
    harmless_us: u32,
}

impl Stalls {
    const NONE: Self = Self {
        last_us: 0,
        longest_us: 0,
        harmless_us: 0,
    };

    fn push_stall(&mut self, us: u32) {
        let shorter_us = self.last_us.min(self.longest_us);
        self.harmless_us = self.harmless_us.saturating_add(shorter_us);
        self.longest_us = self.longest_us.max(self.last_us);
        self.last_us = us;
    }
}

impl DelayCredit {
    pub(super) const NONE: Self = Self {
        us: 0,
        turn: 0,
        waited: Stalls::NONE,
    };

    /// Returns a credit of zero for the next probe. It keeps the number of the last counted loop
    /// iteration, so that this iteration's delay is not added again.
    pub(super) const fn for_next_probe(self) -> Self {
        Self {
            turn: self.turn,
            ..Self::NONE
        }
    }

    /// Adds `late_us`, the delay of the loop iteration `turn`, in which the probe had I/O to
    /// handle.
    #[inline]
    pub(super) const fn add_turn_delay(&mut self, turn: u32, late_us: u32) {
        self.waited = Stalls::NONE;
        if late_us > 0 && self.turn != turn {
            self.turn = turn;
            self.us = self.us.saturating_add(late_us);
        }
    }

    /// Records that the probe thread stalled for `late_us` before the loop iteration `turn`.
    pub(super) fn add_stall(&mut self, turn: u32, late_us: u32) {
        if self.turn != turn {
            self.turn = turn;
            self.us = self.us.saturating_add(late_us);
            self.waited.push_stall(late_us);
        }
    }

    /// Returns the total time for which the thread was delayed while an event may have been
    /// pending.
    pub(super) const fn total_us(self) -> u32 {
        self.us
    }

    /// Returns the part of the probe thread's delay that may have shortened the origin's time to
    /// respond.
    pub(super) const fn origin_lost_us(self) -> u32 {
        self.us.saturating_sub(self.waited.harmless_us)
    }

    /// Returns `true` if the probe has waited through more than one consecutive stall.
    pub(super) const fn has_repeated_stalls(self) -> bool {
        self.waited.longest_us > 0
    }
}
