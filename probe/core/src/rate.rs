//! Limits the probes per second to one destination, so that tenants cannot use the POP to flood it.
//!
//! All checks of a destination share one [`RateLimiter`] across all threads. Its state is an atomic
//! timestamp, which is accessed only if a limit is configured.
//!
//! The rate is divided by max-min fairness: tenants have equal shares, and each tenant's share is
//! divided among its checks. A probe within its check's share may use the whole burst. A probe that
//! is only within its tenant's share may use half of the burst, and any other probe a quarter. A
//! heavy user therefore cannot starve a light one, and unused shares remain available to others.

use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use core::time::Duration;
use std::sync::Arc;

use watchfire_wire::Time;

use crate::tenant::Tenant;

/// A rate limiter for one destination that allows a short burst. It uses the generic cell rate
/// algorithm (GCRA), whose state is the time at which the full burst is available again.
#[derive(Debug)]
pub struct RateLimiter {
    refilled_at_us: AtomicU64,
    cost_us: u64,
    /// The number of tenants that have a check at this destination.
    tenants: AtomicU32,
}

/// The burst tolerance of a destination, in microseconds. It admits checks whose phases are close
/// together.
const BURST_US: u64 = 100_000;

impl RateLimiter {
    /// Creates a limiter for `per_second` probes per second. Zero is treated as one.
    #[must_use]
    pub fn new(per_second: u32) -> Self {
        let cost_us = (1_000_000 / u64::from(per_second.max(1))).max(1);
        Self {
            refilled_at_us: AtomicU64::new(0),
            cost_us,
            tenants: AtomicU32::new(0),
        }
    }

    /// Consumes the allowance for one probe. Returns `false` if the part of the burst that
    /// `priority` may use is exhausted at `now`.
    fn try_acquire(&self, now: Time, priority: Priority) -> bool {
        let burst_us = BURST_US.max(self.cost_us);
        let part = match priority {
            Priority::WithinCheckShare => burst_us,
            Priority::WithinTenantShare => burst_us / 2,
            Priority::Excess => burst_us / 4,
        };
        let part = part.max(self.cost_us);
        let spend = |refilled_at: u64| {
            let refilled_at = refilled_at.max(now.0).saturating_add(self.cost_us);
            (refilled_at - now.0 <= part).then_some(refilled_at)
        };
        // Relaxed ordering suffices, because the atomic publishes no other data.
        self.refilled_at_us
            .try_update(Ordering::Relaxed, Ordering::Relaxed, spend)
            .is_ok()
    }

    /// Refunds the allowance of a probe that was admitted but not started.
    fn refund_allowance(&self) {
        self.refilled_at_us
            .fetch_sub(self.cost_us, Ordering::Relaxed);
    }
}

/// The priority of a probe at a destination's rate limiter. It depends on whether the probe is
/// within its check's fair share of the limit, only within its tenant's share, or beyond both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Priority {
    WithinCheckShare,
    WithinTenantShare,
    Excess,
}

/// One tenant's share of a destination's rate limit ([`RateLimiter`]).
#[derive(Debug)]
pub struct Share {
    pace: Arc<RateLimiter>,
    refilled_at_us: AtomicU64,
    /// The rate limiter state (a GCRA timestamp) for only those probes of the tenant that were
    /// within their own check's fair share.
    in_share_at_us: AtomicU64,
    /// The number of the tenant's checks at this destination.
    checks: AtomicU32,
    /// The minimum probe interval of the tenant's checks at this destination, in microseconds, as
    /// computed by [`ThrottledDestinations`](crate::demand::ThrottledDestinations).
    gap_us: AtomicU64,
}

impl Share {
    /// Creates a share of `pace` that has no checks yet.
    #[must_use]
    pub const fn new(pace: Arc<RateLimiter>) -> Self {
        Self {
            pace,
            refilled_at_us: AtomicU64::new(0),
            in_share_at_us: AtomicU64::new(0),
            checks: AtomicU32::new(0),
            gap_us: AtomicU64::new(0),
        }
    }

    /// Sets the minimum probe interval of the checks in this share.
    pub fn set_min_interval(&self, gap: Duration) {
        let gap_us = u64::try_from(gap.as_micros()).unwrap_or(u64::MAX);
        self.gap_us.store(gap_us, Ordering::Relaxed);
    }

    /// Returns the destination's rate limiter.
    #[must_use]
    pub const fn pace(&self) -> &Arc<RateLimiter> {
        &self.pace
    }
}

/// One check's portion of its tenant's [`Share`] of a destination's rate limit. The share is
/// divided among its checks, and this check counts as one of them until the value is dropped.
#[derive(Debug)]
pub struct Cap {
    share: Arc<Share>,
    refilled_at_us: u64,
}

impl Cap {
    /// Creates the rate limit of a new check, and adds that check to the tenant's `share`.
    #[must_use]
    pub fn new(share: Arc<Share>) -> Self {
        if share.checks.fetch_add(1, Ordering::Relaxed) == 0 {
            share.pace.tenants.fetch_add(1, Ordering::Relaxed);
        }
        Self {
            share,
            refilled_at_us: 0,
        }
    }

    /// Returns the tenant's share that this check belongs to.
    #[must_use]
    pub const fn share(&self) -> &Arc<Share> {
        &self.share
    }

    /// Returns the cost of one probe against the check's share and against the tenant's share, in
    /// microseconds.
    fn probe_costs_us(&self) -> (u64, u64) {
        let tenants = u64::from(self.share.pace.tenants.load(Ordering::Relaxed).max(1));
        let checks = u64::from(self.share.checks.load(Ordering::Relaxed).max(1));
        // The shares add up to four fifths of the limit, which leaves headroom for probes that are
        // within them.
        let tenant = self.share.pace.cost_us.saturating_mul(tenants) * 5 / 4;
        (tenant.saturating_mul(checks), tenant)
    }

    fn probe_priority(&self, now: Time) -> Priority {
        let (check_us, tenant_us) = self.probe_costs_us();
        // Always allow a burst of two probes, and more if the share's rate is high.
        let within = |refilled_at: u64, cost: u64, burst_us: u64| {
            refilled_at.saturating_sub(now.0).saturating_add(cost) <= burst_us.max(2 * cost)
        };
        let of_tenant = |timestamp: &AtomicU64, burst_us| {
            within(timestamp.load(Ordering::Relaxed), tenant_us, burst_us)
        };
        // Many saturated checks regain their allowance at the same moment, and together they would
        // leave nothing for other tenants. The tenant's burst limits them, and half of it is
        // reserved for the tenant's checks that use less than their share.
        let is_refilled = self.refilled_at_us <= now.0;
        let in_share_burst_us = if is_refilled { BURST_US } else { BURST_US / 2 };
        if within(self.refilled_at_us, check_us, BURST_US)
            && of_tenant(&self.share.in_share_at_us, in_share_burst_us)
        {
            Priority::WithinCheckShare
        } else if of_tenant(&self.share.refilled_at_us, BURST_US) {
            Priority::WithinTenantShare
        } else {
            Priority::Excess
        }
    }

    fn try_acquire(&mut self, now: Time) -> Option<Priority> {
        let priority = self.probe_priority(now);
        self.share
            .pace
            .try_acquire(now, priority)
            .then_some(priority)
    }

    /// Charges an admitted probe to the shares that correspond to its `priority`.
    fn charge_probe(&mut self, now: Time, priority: Priority) {
        let (check_us, tenant_us) = self.probe_costs_us();
        if priority == Priority::WithinCheckShare {
            self.refilled_at_us = self.refilled_at_us.max(now.0).saturating_add(check_us);
        }
        let most = now.0.saturating_add(BURST_US.max(2 * tenant_us));
        let spend =
            |refilled_at: u64| Some(refilled_at.max(now.0).saturating_add(tenant_us).min(most));
        let (in_share, total) = (&self.share.in_share_at_us, &self.share.refilled_at_us);
        let timestamps: &[&AtomicU64] = match priority {
            Priority::WithinCheckShare => &[in_share, total],
            Priority::WithinTenantShare => &[total],
            Priority::Excess => &[],
        };
        for timestamp in timestamps {
            let _ = timestamp.try_update(Ordering::Relaxed, Ordering::Relaxed, spend);
        }
    }
}

impl Clone for Cap {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.share))
    }
}

impl Drop for Cap {
    fn drop(&mut self) {
        if self.share.checks.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.share.pace.tenants.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The rate limits that apply to one check, and the check's tenant.
#[derive(Clone, Debug, Default)]
pub struct Caps {
    /// The limit for the check's address, if one is configured.
    pub address: Option<Cap>,
    /// The limit for the check's network prefix, if one is configured.
    pub prefix: Option<Cap>,
    /// The tenant whose share of the concurrency slots the check uses.
    pub tenant: Tenant,
}

impl Caps {
    /// Returns the minimum probe interval that the limits impose, or zero if there is none.
    #[must_use]
    pub(crate) fn min_interval(&self) -> Duration {
        let caps = self.address.iter().chain(&self.prefix);
        let gap_us = caps.map(|cap| cap.share.gap_us.load(Ordering::Relaxed));
        Duration::from_micros(gap_us.max().unwrap_or(0))
    }

    /// Loads the state of the check's shared rate limiters into the CPU cache.
    pub(crate) fn prefetch(&self) {
        for cap in self.address.iter().chain(&self.prefix) {
            core::hint::black_box(cap.share.pace.cost_us);
        }
    }

    /// Returns `true` if the rate limits have room for an unscheduled probe without using capacity
    /// that belongs to the fair share of any tenant or check.
    pub(crate) fn has_spare_allowance(&self, now: Time) -> bool {
        let has_spare = |cap: &Cap| {
            let pace = &cap.share.pace;
            let used_us = pace
                .refilled_at_us
                .load(Ordering::Relaxed)
                .saturating_sub(now.0);
            used_us + pace.cost_us <= (BURST_US / 4).max(pace.cost_us)
        };
        self.min_interval().is_zero() && self.address.iter().chain(&self.prefix).all(has_spare)
    }

    /// Charges one probe to the per-address and per-prefix rate limits. Returns `false`, and
    /// charges nothing, if either limit rejects the probe.
    #[must_use]
    pub(crate) fn take(&mut self, now: Time) -> bool {
        let address = self.address.as_mut().map(|cap| cap.try_acquire(now));
        if address == Some(None) {
            return false;
        }
        let prefix = self.prefix.as_mut().map(|cap| cap.try_acquire(now));
        if prefix == Some(None) {
            if let Some(address) = &self.address {
                address.share.pace.refund_allowance();
            }
            return false;
        }
        for (cap, priority) in [(&mut self.address, address), (&mut self.prefix, prefix)] {
            if let (Some(cap), Some(priority)) = (cap, priority.flatten()) {
                cap.charge_probe(now, priority);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make_share(pace: &Arc<RateLimiter>) -> Arc<Share> {
        Arc::new(Share::new(Arc::clone(pace)))
    }

    fn make_caps(share: &Arc<Share>) -> Caps {
        Caps {
            address: Some(Cap::new(Arc::clone(share))),
            ..Caps::default()
        }
    }

    fn make_sole_cap(per_second: u32) -> Cap {
        Cap::new(make_share(&Arc::new(RateLimiter::new(per_second))))
    }

    fn count_admitted(caps: &mut Caps, from_ms: u64, until_ms: u64, each_us: u64) -> usize {
        (from_ms * 1_000..until_ms * 1_000)
            .step_by(usize::try_from(each_us).unwrap())
            .filter(|&us| caps.take(Time(us)))
            .count()
    }

    #[test]
    fn admissions_are_limited_to_the_rate_plus_one_burst() {
        let mut caps = Caps {
            address: Some(make_sole_cap(100)),
            ..Caps::default()
        };
        let first = count_admitted(&mut caps, 0, 1_000, 50);
        assert!((100..=110).contains(&first), "{first}");
        let later = count_admitted(&mut caps, 1_000, 11_000, 50);
        assert!((995..=1_005).contains(&later), "{later}");
    }

    #[test]
    fn one_probe_a_second_is_possible() {
        let mut caps = Caps {
            address: Some(make_sole_cap(1)),
            ..Caps::default()
        };
        assert_eq!(count_admitted(&mut caps, 0, 10_000, 1_000), 10);
    }

    #[test]
    fn a_refusal_by_the_prefix_refunds_the_address() {
        let pace = Arc::new(RateLimiter::new(1_000));
        let part = make_share(&pace);
        let mut both = Caps {
            prefix: Some(make_sole_cap(10)),
            ..make_caps(&part)
        };
        let passed_both = count_admitted(&mut both, 0, 1_000, 1_000);
        assert!((10..=12).contains(&passed_both), "{passed_both}");
        drop(both);
        let mut address = make_caps(&part);
        assert!(count_admitted(&mut address, 1_000, 2_000, 500) >= 999);
    }

    /// Five 1 s checks share an address with 300 10 ms checks, of another tenant or of the same
    /// one.
    #[test]
    fn heavy_users_do_not_starve_light_users() {
        for own in [false, true] {
            let pace = Arc::new(RateLimiter::new(1_000));
            let hostile = make_share(&pace);
            let victim = if own {
                Arc::clone(&hostile)
            } else {
                make_share(&pace)
            };
            let mut many: Vec<Caps> = (0..300).map(|_| make_caps(&hostile)).collect();
            let mut few: Vec<Caps> = (0..5).map(|_| make_caps(&victim)).collect();
            let (mut of_many, mut refused) = (0, 0);
            for ms in 0..15_000_u64 {
                for (n, one) in many.iter_mut().enumerate() {
                    let due = (ms + n as u64).is_multiple_of(10);
                    of_many += u64::from(due && one.take(Time(ms * 1_000 + n as u64)));
                }
                for (n, one) in few.iter_mut().enumerate() {
                    let due = (ms + 200 * n as u64).is_multiple_of(1_000);
                    let taken = !due || one.take(Time(ms * 1_000 + 999));
                    // Ignore the first second, in which all checks send their first probe.
                    refused += u64::from(!taken && ms >= 1_000);
                }
            }
            assert_eq!(refused, 0, "own: {own}");
            let all = of_many + 75;
            assert!((14_900..=15_200).contains(&all), "{all}");
        }
    }

    /// 300 checks are due every 10 ms. Another tenant's 200 checks are due once a second, in
    /// batches of 16.
    #[test]
    fn synchronized_checks_leave_room_for_another_tenant() {
        let pace = Arc::new(RateLimiter::new(1_000));
        let (much, little) = (make_share(&pace), make_share(&pace));
        let mut much: Vec<Caps> = (0..300).map(|_| make_caps(&much)).collect();
        let mut little: Vec<Caps> = (0..200).map(|_| make_caps(&little)).collect();
        let mut refused = 0;
        for ms in 0..20_000_u64 {
            let now = Time(ms * 1_000);
            if ms.is_multiple_of(10) {
                much.iter_mut().for_each(|one| {
                    let _ = one.take(now);
                });
            }
            if ms.is_multiple_of(80) {
                let turn = (ms / 80 % 13) as usize * 16;
                let due = little.iter_mut().skip(turn).take(16);
                refused += due.map(|one| usize::from(!one.take(now))).sum::<usize>();
            }
        }
        assert_eq!(refused, 0);
    }

    #[test]
    fn two_heavy_tenants_get_about_half_each() {
        let pace = Arc::new(RateLimiter::new(1_000));
        let (one, other) = (make_share(&pace), make_share(&pace));
        let mut one: Vec<Caps> = (0..100).map(|_| make_caps(&one)).collect();
        let mut other: Vec<Caps> = (0..10).map(|_| make_caps(&other)).collect();
        let (mut of_one, mut of_other) = (0_u64, 0_u64);
        for ms in 0..10_000_u64 {
            for each in &mut one {
                of_one += u64::from(each.take(Time(ms * 1_000)));
            }
            for each in &mut other {
                of_other += u64::from(each.take(Time(ms * 1_000 + 500)));
            }
        }
        for share in [of_one, of_other] {
            assert!(share >= 3_900, "{of_one} and {of_other}");
        }
    }

    #[test]
    fn dropped_caps_release_their_share() {
        let pace = Arc::new(RateLimiter::new(1_000));
        let (one, other) = (make_share(&pace), make_share(&pace));
        let kept = make_caps(&one);
        drop((kept.clone(), make_caps(&other)));
        assert_eq!(pace.tenants.load(Ordering::Relaxed), 1);
        assert_eq!(one.checks.load(Ordering::Relaxed), 1);
    }
}
