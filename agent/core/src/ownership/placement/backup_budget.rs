//! Token buckets that limit the probes that a node sends as a backup or as a shadow.
//!
//! Each bucket fills at a fraction of the probe rate of the node's own checks. The extra probes of
//! the whole POP therefore stay below that fraction of the configured rate, regardless of the
//! number of nodes and of any fault that keeps slots from replicating.

use core::time::Duration;

use watchfire_wire::Time;

use crate::limits::{BACKUP_BURST, BACKUP_TENTHS, SHADOW_SAVED_US, SHADOW_TENTHS};
use crate::ownership::checks::Basis;

/// The token buckets for checks that this node probes without owning them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budgets {
    backup: Budget,
    shadow: Budget,
}

impl Budgets {
    /// Creates empty buckets, which do not fill until this node owns a check.
    pub(crate) const fn new() -> Self {
        Self {
            backup: Budget::new(),
            shadow: Budget::for_shadows(),
        }
    }

    /// Updates the refill rates after this node's role for a check changed from `before` to
    /// `after`. Only the checks that this node owns contribute to the rates.
    pub(super) fn update_refill_rates(
        &mut self,
        now: Time,
        interval: Duration,
        before: Option<Basis>,
        after: Option<Basis>,
    ) {
        let act = match (before == Some(Basis::Owner), after == Some(Basis::Owner)) {
            (false, true) => Budget::add_owned_check,
            (true, false) => Budget::remove_owned_check,
            _ => return,
        };
        act(&mut self.backup, now, interval);
        act(&mut self.shadow, now, interval);
    }

    /// Deducts `probes` from the bucket for `basis`, if the bucket holds enough tokens.
    pub(super) fn charge_probes(&mut self, now: Time, basis: Basis, probes: u64) {
        let budget = match basis {
            Basis::Shadow => &mut self.shadow,
            Basis::Owner | Basis::Backup => &mut self.backup,
        };
        let _ = budget.try_spend(now, probes);
    }

    /// Returns the earliest times at which the rate limit allows one more probe, and allows
    /// starting on one more check. Uses the shadow bucket if the owner is `suspected`, and the
    /// backup bucket otherwise.
    pub(super) fn next_affordable_times(&self, now: Time, suspected: bool) -> (Time, Time) {
        let (budget, start) = if suspected {
            (&self.shadow, SHADOW_START)
        } else {
            (&self.backup, BACKUP_START)
        };
        (
            budget.next_affordable_time(now, 1),
            budget.next_affordable_time(now, start),
        )
    }

    /// Returns the probe rate of the checks that this node owns, in probes per million seconds.
    pub(super) const fn owned_probe_rate(&self) -> u64 {
        self.backup.own_rate
    }
}

/// A token bucket. One probe costs [`TOKENS_PER_PROBE`] tokens.
#[derive(Clone, Copy, Debug)]
struct Budget {
    tokens: u64,
    refilled: Time,
    /// The probe rate of the checks that this node owns, in probes per million seconds.
    own_rate: u64,
    /// The refill rate, in tenths of `own_rate`.
    tenths: u64,
    /// The bucket's capacity in addition to `BACKUP_BURST`, in microseconds of probing at
    /// `own_rate`.
    saved_us: u64,
}

/// The number of probes that are charged when a node starts probing a check as a backup: one
/// immediate probe and the next scheduled one.
pub(super) const BACKUP_START: u64 = 2;
const _: () = assert!(BACKUP_START <= BACKUP_BURST);

/// The number of probes that are charged when a node starts probing a suspect owner's check. One
/// suffices, because the owner soon refutes the suspicion or is declared dead. Further probes are
/// charged from half an interval later.
pub(super) const SHADOW_START: u64 = 1;

const TOKENS_PER_PROBE: u64 = 1_000_000_000_000;

impl Budget {
    /// Creates the token bucket for backup probes, whose capacity is only `BACKUP_BURST`.
    const fn new() -> Self {
        Self {
            tokens: 0,
            refilled: Time::ZERO,
            own_rate: 0,
            tenths: BACKUP_TENTHS,
            saved_us: 0,
        }
    }

    /// Creates the token bucket for probes of a suspect owner's checks. It has a larger capacity,
    /// because all checks of a failed member need a probe at once.
    const fn for_shadows() -> Self {
        Self {
            tenths: SHADOW_TENTHS,
            saved_us: SHADOW_SAVED_US,
            ..Self::new()
        }
    }

    fn add_owned_check(&mut self, now: Time, interval: Duration) {
        self.refill(now);
        self.own_rate += probe_rate(interval);
    }

    fn remove_owned_check(&mut self, now: Time, interval: Duration) {
        self.refill(now);
        self.own_rate = self.own_rate.saturating_sub(probe_rate(interval));
    }

    /// Deducts the cost of `probes` and returns `true`, unless there are too few tokens.
    fn try_spend(&mut self, now: Time, probes: u64) -> bool {
        self.refill(now);
        let granted = self.tokens >= TOKENS_PER_PROBE * probes;
        if granted {
            self.tokens -= TOKENS_PER_PROBE * probes;
        }
        granted
    }

    /// Returns the time at which the bucket will cover `probes`, at the current refill rate.
    fn next_affordable_time(&self, now: Time, probes: u64) -> Time {
        let mut then = *self;
        then.refill(now);
        let missing = (TOKENS_PER_PROBE * probes).saturating_sub(then.tokens);
        if missing == 0 {
            return now;
        }
        let per_us = then.tokens_per_us();
        if per_us == 0 {
            return Time::NEVER;
        }
        now + Duration::from_micros(missing.div_ceil(per_us))
    }

    const fn tokens_per_us(&self) -> u64 {
        self.own_rate * self.tenths / 10
    }

    fn refill(&mut self, now: Time) {
        let us = u64::try_from(now.since(self.refilled).as_micros()).unwrap_or(u64::MAX);
        let earned = self.tokens_per_us().saturating_mul(us);
        let saved = self.own_rate.saturating_mul(self.saved_us);
        let most = saved.saturating_add(BACKUP_BURST * TOKENS_PER_PROBE);
        self.tokens = self.tokens.saturating_add(earned).min(most);
        self.refilled = self.refilled.max(now);
    }
}

/// Returns the number of probes per million seconds at `interval`.
fn probe_rate(interval: Duration) -> u64 {
    let us = u64::try_from(interval.as_micros()).unwrap_or(u64::MAX);
    1_000_000_000_000 / us.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_grants_a_fixed_share_of_the_owned_probe_rate() {
        let mut budget = Budget::new();
        let mut now = Time::from_millis(1_000);
        for _ in 0..30 {
            budget.add_owned_check(now, Duration::from_secs(5));
        }
        let mut granted = 0;
        for _ in 0..100_000 {
            now += Duration::from_micros(137);
            granted += u64::from(budget.try_spend(now, 1));
        }
        // The budget is three tenths of 6 probes per second, for 13.7 seconds.
        assert!((24..=25 + BACKUP_BURST).contains(&granted), "{granted}");
    }

    #[test]
    fn the_budget_is_capped_at_the_burst_and_refills_only_with_owned_checks() {
        let mut budget = Budget::new();
        let now = Time::from_millis(1_000);
        assert!(!budget.try_spend(now, 1));
        assert_eq!(budget.next_affordable_time(now, 1), Time::NEVER);
        let interval = Duration::from_secs(3_600);
        budget.add_owned_check(now, interval);
        let day = Time::from_millis(7 * 86_400_000);
        assert_eq!(
            (0..10).filter(|_| budget.try_spend(day, 1)).count() as u64,
            BACKUP_BURST
        );
        let next = budget.next_affordable_time(day, 1);
        assert!(next > day && next <= day + interval * 4, "{next}");
        assert!(budget.try_spend(next, 1));
        budget.remove_owned_check(day, interval);
        assert_eq!(budget.own_rate, 0);
    }
}
