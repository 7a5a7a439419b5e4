//! Deprecated aliases for the released names of this module.

use core::time::Duration;

use watchfire_wire::Time;

use super::CpuBudget;

impl CpuBudget {
    #[deprecated(note = "renamed to `charge_cpu_time`")]
    #[doc(hidden)]
    pub fn charge(&mut self, now: Time, used: Duration) {
        self.charge_cpu_time(now, used);
    }

    #[deprecated(note = "renamed to `next_bulk_time`")]
    #[doc(hidden)]
    #[must_use]
    pub fn bulk_at(&self) -> Time {
        self.next_bulk_time()
    }

    #[deprecated(note = "renamed to `record_bulk_service`")]
    #[doc(hidden)]
    pub fn note_bulk_turn(&mut self, now: Time) {
        self.record_bulk_service(now);
    }

    #[deprecated(note = "renamed to `throttled_count`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn paced_turns(&self) -> u64 {
        self.throttled_count()
    }
}
