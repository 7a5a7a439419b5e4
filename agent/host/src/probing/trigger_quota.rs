//! Keeps the probes that failure reports trigger within each tenant's quota.

use std::collections::BTreeMap;
use std::time::Duration;

use watchfire_core::limits::REPORT_TRIGGER_HOLDOFF;
use watchfire_probe_core::Tenant;
use watchfire_wire::Time;

use crate::limits::TRIGGER_QUOTA_BURST;

/// The part of a tenant's quota that applies to triggered probes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct TriggerQuota {
    /// The probes per second that the tenant's regular probes leave of its quota, in the whole POP.
    pub spare_per_s: Option<f64>,
    /// The tenant's minimum interval.
    pub interval_min: Option<Duration>,
}

/// The quotas of all tenants that have one.
#[derive(Debug, Default)]
pub(crate) struct TriggerQuotas {
    quotas: BTreeMap<Tenant, TriggerQuota>,
    /// When each tenant's allowance is whole again (generic cell rate algorithm).
    whole_at: BTreeMap<Tenant, Time>,
}

impl TriggerQuotas {
    pub(crate) fn set(&mut self, quotas: BTreeMap<Tenant, TriggerQuota>) {
        self.whole_at
            .retain(|tenant, _| quotas.contains_key(tenant));
        self.quotas = quotas;
    }

    /// Takes the allowance for one probe from this agent's share, which is one in `members`.
    pub(crate) fn take(&mut self, now: Time, tenant: Tenant, members: usize) -> bool {
        let Some(quota) = self.quotas.get(&tenant) else {
            return true;
        };
        let seconds = quota.spare_per_s.map_or(0.0, |it| members as f64 / it);
        let Some(gap) = Duration::try_from_secs_f64(seconds)
            .ok()
            .filter(|it| *it <= GAP_MAX)
        else {
            return false;
        };
        // The hold-off of each check already enforces a shorter minimum.
        let (gap, burst) = match quota.interval_min {
            Some(least) if least > REPORT_TRIGGER_HOLDOFF => (gap.max(least), Duration::ZERO),
            _ => (gap, TRIGGER_QUOTA_BURST),
        };
        let whole_at = self.whole_at.entry(tenant).or_insert(now);
        if whole_at.since(now) + gap > burst.max(gap) {
            return false;
        }
        *whole_at = now.max(*whole_at) + gap;
        true
    }
}

/// A share that allows fewer probes than one in this time counts as none.
const GAP_MAX: Duration = Duration::from_secs(3_600);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 100 requests per second one of ten members grants in 100 s.
    fn granted(spare_per_s: Option<f64>, interval_min: Option<Duration>) -> usize {
        let (mut quotas, tenant) = (TriggerQuotas::default(), Tenant::of("acme"));
        let quota = TriggerQuota {
            spare_per_s,
            interval_min,
        };
        quotas.set([(tenant, quota)].into());
        let times = (0..10_000).map(|n| Time::from_millis(n * 10));
        let granted = times.filter(|&now| quotas.take(now, tenant, 10)).count();
        assert!(quotas.take(Time::ZERO, Tenant::of("other"), 10));
        granted
    }

    #[test]
    fn triggered_probes_use_only_what_regular_probes_leave() {
        assert_eq!(granted(None, None), 10_000);
        assert_eq!(granted(Some(10.0), None), 109);
        assert_eq!(granted(Some(0.5), None), 5);
        assert_eq!(granted(Some(0.0), None), 0);
        assert_eq!(granted(Some(-1e-9), None), 0);
    }

    #[test]
    fn a_long_minimum_interval_separates_triggered_probes() {
        assert_eq!(granted(None, Some(Duration::from_millis(200))), 10_000);
        assert_eq!(granted(None, Some(Duration::from_secs(10))), 10);
    }
}
