//! Limits the CPU time of the gossip loop by throttling bulk transfers.
//!
//! Datagrams keep the member alive, and probe reports and commands are this server's own work, so
//! they are charged to the budget but never delayed. Bulk streams have lower priority, because they
//! carry the updates of other members, which must all be merged, evaluated and written to the
//! table. Streams are slowed but never stopped; otherwise a flood of junk packets could block the
//! replication of verdicts.

use core::time::Duration;

use watchfire_wire::Time;

use crate::limits::{BULK_PACE, CPU_BURST, CPU_DEBT, CPU_PERCENT};

/// A token bucket for the gossip loop's CPU time. All of the loop's work is charged to it, but only
/// bulk streams are throttled when it is empty.
#[derive(Clone, Copy, Debug)]
pub struct CpuBudget {
    /// The CPU time that the loop has used beyond its average budget. Bulk streams are throttled
    /// while this exceeds [`CPU_BURST`].
    debt: Duration,
    /// The time of the last charge, and the thread's total CPU time at that moment.
    last_charge: (Time, Duration),
    next_bulk_service: Time,
    throttled_count: u64,
}

impl CpuBudget {
    /// Creates a full budget. `used` is the total CPU time that the thread has consumed so far.
    #[must_use]
    pub const fn new(now: Time, used: Duration) -> Self {
        Self {
            debt: Duration::ZERO,
            last_charge: (now, used),
            next_bulk_service: Time::ZERO,
            throttled_count: 0,
        }
    }

    /// Charges the CPU time consumed since the previous call. `used` is the thread's total CPU time
    /// since it started.
    pub fn charge_cpu_time(&mut self, now: Time, used: Duration) {
        let (then, used_then) = core::mem::replace(&mut self.last_charge, (now, used));
        let earned = now.saturating_duration_since(then) * CPU_PERCENT / 100;
        let debt = (self.debt + used.saturating_sub(used_then)).saturating_sub(earned);
        self.debt = debt.min(CPU_BURST + CPU_DEBT);
    }

    /// Returns the earliest time at which bulk streams may be serviced. This is [`Time::ZERO`]
    /// while the loop is within its budget.
    #[must_use]
    pub fn next_bulk_time(&self) -> Time {
        if self.is_over_budget() {
            self.next_bulk_service
        } else {
            Time::ZERO
        }
    }

    /// Records that bulk streams are serviced at `now`. While the loop is over budget, the next
    /// service is due `BULK_PACE` later.
    pub fn record_bulk_service(&mut self, now: Time) {
        self.next_bulk_service = now + BULK_PACE;
        self.throttled_count += u64::from(self.is_over_budget());
    }

    /// Returns how many times bulk streams were serviced while the loop was over budget, and
    /// therefore had to wait afterwards.
    #[must_use]
    pub const fn throttled_count(&self) -> u64 {
        self.throttled_count
    }

    fn is_over_budget(&self) -> bool {
        self.debt > CPU_BURST
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{TABLE_HEARTBEAT, TIME_PER_TURN};

    /// A simulated gossip loop whose bulk streams always have work.
    struct SimulatedLoop {
        budget: CpuBudget,
        now: Time,
        used: Duration,
    }

    impl SimulatedLoop {
        fn new() -> Self {
            Self {
                budget: CpuBudget::new(Time::ZERO, Duration::ZERO),
                now: Time::ZERO,
                used: Duration::ZERO,
            }
        }

        /// Runs the loop for `seconds`, and returns the percentage of that time spent on streams.
        /// If `is_flooded` is set, junk packets consume all the remaining time.
        fn measure_bulk_percent(&mut self, seconds: u64, is_flooded: bool) -> u128 {
            let (length, mut bulk) = (Duration::from_secs(seconds), Duration::ZERO);
            let end = self.now + length;
            while self.now < end {
                let is_allowed = self.budget.next_bulk_time() <= self.now;
                if is_allowed {
                    self.budget.record_bulk_service(self.now);
                    bulk += TIME_PER_TURN;
                }
                if is_allowed || is_flooded {
                    self.used += TIME_PER_TURN;
                }
                self.now += TIME_PER_TURN;
                if self
                    .now
                    .saturating_duration_since(self.budget.last_charge.0)
                    >= TABLE_HEARTBEAT
                {
                    self.budget.charge_cpu_time(self.now, self.used);
                }
            }
            bulk.as_micros() * 100 / length.as_micros()
        }
    }

    #[test]
    fn after_a_burst_streams_are_limited_to_the_cpu_budget() {
        let mut it = SimulatedLoop::new();
        assert_eq!(it.measure_bulk_percent(1, false), 100);
        assert_eq!(it.budget.throttled_count(), 0);
        assert_eq!(it.measure_bulk_percent(100, false), u128::from(CPU_PERCENT));
        assert!(it.budget.throttled_count() > 0);
    }

    #[test]
    fn a_flood_slows_streams_and_its_debt_is_repaid_in_five_seconds() {
        let mut it = SimulatedLoop::new();
        it.measure_bulk_percent(2, true);
        assert_eq!(it.measure_bulk_percent(600, true), 4);
        it.budget
            .charge_cpu_time(it.now + Duration::from_secs(5), it.used);
        assert_eq!(it.budget.next_bulk_time(), Time::ZERO);
    }

    #[test]
    fn a_long_idle_period_saves_only_one_burst() {
        let mut it = SimulatedLoop::new();
        it.now = Time::from_millis(3_600_000);
        it.budget.charge_cpu_time(it.now, it.used);
        assert!(it.measure_bulk_percent(10, false) <= 10 + u128::from(CPU_PERCENT));
    }
}
