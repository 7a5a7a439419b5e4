//! Token buckets that limit the probes that a node sends as a backup or as a shadow.
//!
//! Each bucket fills at a fraction of the probe rate of the node's own checks. The extra probes of
//! the whole POP therefore stay below that fraction of the configured rate, regardless of the
//! number of nodes and of any fault that keeps slots from replicating.

use core::time::Duration;

use watchfire_wire::Time;
use watchfire_wire::timing::TokenBucket;

use crate::limits::{BACKUP_BURST, BACKUP_TENTHS, SHADOW_SAVED_US, SHADOW_TENTHS};
use crate::ownership::checks::Basis;

/// The token buckets for checks that this node probes without owning them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budgets {
    backup: TokenBucket,
    /// The bucket for probes of a suspect owner's checks. It has a larger capacity, because all
    /// checks of a failed member need a probe at once.
    shadow: TokenBucket,
    /// The probe rate of the checks that this node owns, in probes per million seconds.
    own_rate: i64,
}

impl Budgets {
    /// Creates empty buckets, which do not fill until this node owns a check.
    pub(crate) const fn new() -> Self {
        Self {
            backup: TokenBucket::metered(0, 1, 0),
            shadow: TokenBucket::metered(0, 1, 0),
            own_rate: 0,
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
        self.own_rate = match (before == Some(Basis::Owner), after == Some(Basis::Owner)) {
            (false, true) => self.own_rate + probe_rate(interval),
            (true, false) => (self.own_rate - probe_rate(interval)).max(0),
            _ => return,
        };
        let share = |tenths: u64| self.own_rate * tenths as i64 / 10;
        let burst = to_tokens(BACKUP_BURST);
        self.backup.set_limits(now, share(BACKUP_TENTHS), burst);
        let saved = self.own_rate.saturating_mul(SHADOW_SAVED_US as i64);
        let burst = burst.saturating_add(saved);
        self.shadow.set_limits(now, share(SHADOW_TENTHS), burst);
    }

    /// Deducts `probes` from the bucket for `basis`, if the bucket holds enough tokens.
    pub(super) fn charge_probes(&mut self, now: Time, basis: Basis, probes: u64) {
        let bucket = match basis {
            Basis::Shadow => &mut self.shadow,
            Basis::Owner | Basis::Backup => &mut self.backup,
        };
        bucket.try_spend(now, to_tokens(probes));
    }

    /// Returns the earliest times at which the rate limit allows one more probe, and allows
    /// starting on one more check. Uses the shadow bucket if the owner is `suspected`, and the
    /// backup bucket otherwise.
    pub(super) fn next_affordable_times(&self, now: Time, suspected: bool) -> (Time, Time) {
        let (bucket, start) = if suspected {
            (&self.shadow, SHADOW_START)
        } else {
            (&self.backup, BACKUP_START)
        };
        let affordable_at = |probes| bucket.exceeds_at(to_tokens(probes) - 1).max(now);
        (affordable_at(1), affordable_at(start))
    }

    /// Returns the probe rate of the checks that this node owns, in probes per million seconds.
    pub(super) const fn owned_probe_rate(&self) -> u64 {
        self.own_rate as u64
    }
}

/// The number of probes that are charged when a node starts probing a check as a backup: one
/// immediate probe and the next scheduled one.
pub(super) const BACKUP_START: u64 = 2;
const _: () = assert!(BACKUP_START <= BACKUP_BURST);

/// The number of probes that are charged when a node starts probing a suspect owner's check. One
/// suffices, because the owner soon refutes the suspicion or is declared dead. Further probes are
/// charged from half an interval later.
pub(super) const SHADOW_START: u64 = 1;

/// Returns the cost of `probes`. In this unit, a probe rate is a number of tokens per microsecond.
const fn to_tokens(probes: u64) -> i64 {
    probes as i64 * 1_000_000_000_000
}

/// Returns the number of probes per million seconds at `interval`.
fn probe_rate(interval: Duration) -> i64 {
    let us = i64::try_from(interval.as_micros()).unwrap_or(i64::MAX);
    to_tokens(1) / us.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_grants_a_fixed_share_of_the_owned_probe_rate() {
        let mut budget = Budgets::new();
        let mut now = Time::from_millis(1_000);
        for _ in 0..30 {
            budget.update_refill_rates(now, Duration::from_secs(5), None, Some(Basis::Owner));
        }
        let mut granted = 0;
        for _ in 0..100_000 {
            now += Duration::from_micros(137);
            granted += u64::from(budget.backup.try_spend(now, to_tokens(1)));
        }
        // The budget is three tenths of 6 probes per second, for 13.7 seconds.
        assert!((24..=25 + BACKUP_BURST).contains(&granted), "{granted}");
    }

    #[test]
    fn the_budget_is_capped_at_the_burst_and_refills_only_with_owned_checks() {
        let mut budget = Budgets::new();
        let now = Time::from_millis(1_000);
        assert!(!budget.backup.try_spend(now, to_tokens(1)));
        assert_eq!(budget.next_affordable_times(now, false).0, Time::NEVER);
        let interval = Duration::from_secs(3_600);
        budget.update_refill_rates(now, interval, None, Some(Basis::Owner));
        let day = Time::from_millis(7 * 86_400_000);
        assert_eq!(
            (0..10)
                .filter(|_| budget.backup.try_spend(day, to_tokens(1)))
                .count() as u64,
            BACKUP_BURST
        );
        let next = budget.next_affordable_times(day, false).0;
        assert!(next > day && next <= day + interval * 4, "{next}");
        assert!(budget.backup.try_spend(next, to_tokens(1)));
        budget.update_refill_rates(day, interval, Some(Basis::Owner), None);
        assert_eq!(budget.own_rate, 0);
    }
}
