//! The CPU time that the loop around a host may take, and what waits when it has taken more.
//!
//! Datagrams keep a member alive, and reports and commands are this server's own business: they
//! are paid for and never wait. Bulk streams give way, for they are how the work of others comes,
//! and all that they bring has to be merged, decided on and written. They are slowed and never
//! stopped, or a flood of junk could keep verdicts from travelling.

use core::time::Duration;

use watchfire_wire::Time;

use crate::limits::{BULK_PACE, CPU_BURST, CPU_DEBT, CPU_PERCENT};

/// A token bucket of CPU time. All of the loop's work is paid from it; only bulk streams wait.
#[derive(Clone, Copy, Debug)]
pub struct CpuBudget {
    /// What was used and has not been earned back. Up to [`CPU_BURST`] nothing waits.
    owed: Duration,
    /// When it was last charged, and what had been used by then.
    charged: (Time, Duration),
    next_bulk_turn: Time,
    paced_turns: u64,
}

impl CpuBudget {
    /// A full bucket, of a thread that has used so much since its start.
    #[must_use]
    pub const fn new(now: Time, used: Duration) -> Self {
        Self {
            owed: Duration::ZERO,
            charged: (now, used),
            next_bulk_turn: Time::ZERO,
            paced_turns: 0,
        }
    }

    /// The thread has used so much since its start.
    pub fn charge(&mut self, now: Time, used: Duration) {
        let (then, used_then) = core::mem::replace(&mut self.charged, (now, used));
        let earned = now.since(then) * CPU_PERCENT / 100;
        let owed = (self.owed + used.saturating_sub(used_then)).saturating_sub(earned);
        self.owed = owed.min(CPU_BURST + CPU_DEBT);
    }

    /// From when on streams may be seen to.
    #[must_use]
    pub fn bulk_at(&self) -> Time {
        if self.is_spent() {
            self.next_bulk_turn
        } else {
            Time::ZERO
        }
    }

    /// Streams are being seen to.
    pub fn note_bulk_turn(&mut self, now: Time) {
        self.next_bulk_turn = now + BULK_PACE;
        self.paced_turns += u64::from(self.is_spent());
    }

    /// Turns after which streams had to wait.
    #[must_use]
    pub const fn paced_turns(&self) -> u64 {
        self.paced_turns
    }

    fn is_spent(&self) -> bool {
        self.owed > CPU_BURST
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{TABLE_HEARTBEAT, TIME_PER_TURN};

    /// A loop whose streams never run dry.
    struct Loop {
        budget: CpuBudget,
        now: Time,
        used: Duration,
    }

    impl Loop {
        fn new() -> Self {
            Self {
                budget: CpuBudget::new(Time::ZERO, Duration::ZERO),
                now: Time::ZERO,
                used: Duration::ZERO,
            }
        }

        /// The percent of so many seconds that streams get; junk takes the rest, or nothing does.
        fn bulk_percent(&mut self, seconds: u64, is_flooded: bool) -> u128 {
            let (length, mut bulk) = (Duration::from_secs(seconds), Duration::ZERO);
            let end = self.now + length;
            while self.now < end {
                let may = self.budget.bulk_at() <= self.now;
                if may {
                    self.budget.note_bulk_turn(self.now);
                    bulk += TIME_PER_TURN;
                }
                if may || is_flooded {
                    self.used += TIME_PER_TURN;
                }
                self.now += TIME_PER_TURN;
                if self.now.since(self.budget.charged.0) >= TABLE_HEARTBEAT {
                    self.budget.charge(self.now, self.used);
                }
            }
            bulk.as_micros() * 100 / length.as_micros()
        }
    }

    #[test]
    fn after_a_burst_streams_take_their_share_and_no_more() {
        let mut it = Loop::new();
        assert_eq!(it.bulk_percent(1, false), 100);
        assert_eq!(it.budget.paced_turns(), 0);
        assert_eq!(it.bulk_percent(100, false), u128::from(CPU_PERCENT));
        assert!(it.budget.paced_turns() > 0);
    }

    #[test]
    fn a_flood_slows_streams_and_leaves_nothing_behind() {
        let mut it = Loop::new();
        it.bulk_percent(2, true);
        assert_eq!(it.bulk_percent(600, true), 4);
        it.budget.charge(it.now + Duration::from_secs(5), it.used);
        assert_eq!(it.budget.bulk_at(), Time::ZERO);
    }

    #[test]
    fn a_long_calm_saves_one_burst() {
        let mut it = Loop::new();
        it.now = Time::from_millis(3_600_000);
        it.budget.charge(it.now, it.used);
        assert!(it.bulk_percent(10, false) <= 10 + u128::from(CPU_PERCENT));
    }
}
