//! Keeps the probes that failure reports trigger within each tenant's quota.

use std::collections::BTreeMap;
use std::time::Duration;

use watchfire_core::limits::REPORT_TRIGGER_HOLDOFF;
use watchfire_probe_core::Tenant;
use watchfire_wire::Time;

use crate::limits::TRIGGER_QUOTA_BURST;

/// The limits on the extra probes that failure reports may trigger for one tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TriggerQuota {
    /// The part of the tenant's POP-wide probe rate quota that regular probes leave unused, in
    /// probes per second. `None` means no limit.
    pub spare_per_s: Option<f64>,
    /// The tenant's minimum probe interval, if it has one.
    pub interval_min: Option<Duration>,
}

/// Rate limiters for the triggered probes of each tenant that has a quota.
#[derive(Debug, Default)]
pub(crate) struct TriggerQuotas {
    quotas: BTreeMap<Tenant, TriggerQuota>,
    /// The quotas that apply to tenants that have only declared pools.
    declared: BTreeMap<Tenant, TriggerQuota>,
    /// The time at which each tenant's allowance is fully refilled (generic cell rate algorithm).
    refilled_at: BTreeMap<Tenant, Time>,
}

impl TriggerQuotas {
    pub(crate) fn replace_quotas(&mut self, quotas: BTreeMap<Tenant, TriggerQuota>) {
        self.refilled_at
            .retain(|tenant, _| quotas.contains_key(tenant) || self.declared.contains_key(tenant));
        self.quotas = quotas;
    }

    pub(crate) fn set_declared_quota(&mut self, tenant: Tenant, quota: Option<TriggerQuota>) {
        if let Some(quota) = quota {
            self.declared.insert(tenant, quota);
        } else if self.declared.remove(&tenant).is_some() {
            self.refilled_at.remove(&tenant);
        }
    }

    /// Charges one triggered probe to `tenant`, and returns whether the quota allows it. The quota
    /// is divided equally among `members` agents.
    pub(crate) fn try_acquire(&mut self, now: Time, tenant: Tenant, members: usize) -> bool {
        let Some(quota) = self.quotas.get(&tenant).or(self.declared.get(&tenant)) else {
            return true;
        };
        let seconds = quota.spare_per_s.map_or(0.0, |it| members as f64 / it);
        let Some(gap) = Duration::try_from_secs_f64(seconds)
            .ok()
            .filter(|it| *it <= GAP_MAX)
        else {
            return false;
        };
        // The hold-off of each check already enforces a minimum interval of up to
        // `REPORT_TRIGGER_HOLDOFF`.
        let (gap, burst) = match quota.interval_min {
            Some(least) if least > REPORT_TRIGGER_HOLDOFF => (gap.max(least), Duration::ZERO),
            _ => (gap, TRIGGER_QUOTA_BURST),
        };
        let refilled_at = self.refilled_at.entry(tenant).or_insert(now);
        if refilled_at.saturating_duration_since(now) + gap > burst.max(gap) {
            return false;
        }
        *refilled_at = now.max(*refilled_at) + gap;
        true
    }
}

/// The longest supported interval between triggered probes. If an agent's share of the quota allows
/// fewer probes, none is triggered.
const GAP_MAX: Duration = Duration::from_secs(3_600);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 100 requests per second one of ten members grants in 100 s.
    fn count_granted_probes(spare_per_s: Option<f64>, interval_min: Option<Duration>) -> usize {
        let (mut quotas, tenant) = (TriggerQuotas::default(), Tenant::from_name("acme"));
        let quota = TriggerQuota {
            spare_per_s,
            interval_min,
        };
        quotas.replace_quotas([(tenant, quota)].into());
        let times = (0..10_000).map(|n| Time::from_millis(n * 10));
        let granted = times
            .filter(|&now| quotas.try_acquire(now, tenant, 10))
            .count();
        assert!(quotas.try_acquire(Time::ZERO, Tenant::from_name("other"), 10));
        granted
    }

    #[test]
    fn triggered_probes_use_only_what_regular_probes_leave() {
        assert_eq!(count_granted_probes(None, None), 10_000);
        assert_eq!(count_granted_probes(Some(10.0), None), 109);
        assert_eq!(count_granted_probes(Some(0.5), None), 5);
        assert_eq!(count_granted_probes(Some(0.0), None), 0);
        assert_eq!(count_granted_probes(Some(-1e-9), None), 0);
    }

    #[test]
    fn a_long_minimum_interval_separates_triggered_probes() {
        assert_eq!(
            count_granted_probes(None, Some(Duration::from_millis(200))),
            10_000
        );
        assert_eq!(
            count_granted_probes(None, Some(Duration::from_secs(10))),
            10
        );
    }
}
