//! Parses and enforces tenant quotas. `[tenants."NAME"]` sets the quota of one tenant, and
//! `[tenants.default]` applies to all others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;
use watchfire_host::dns::check_addresses::PROBED_ADDRESSES;
use watchfire_host::per_address::{ENTRIES, is_template};
use watchfire_host::{TriggerQuota, shortest_interval};
use watchfire_probe_core::limits::{
    BODY_READ_BYTES, BODY_READ_KEPT_BYTES, INTERVAL_MIN, TIMEOUT_MAX,
};
use watchfire_probe_core::{CheckSpec, Tenant};

use super::duration::Span;
use super::limits::TENANT_QUOTAS;
use super::origins::{FileOrigin, StoredOrigins};
use super::source::{Result, Source, validate_range};
use super::timeout::DefaultTimeouts;

/// The name of the quota that applies to tenants without their own section.
const DEFAULT: &str = "default";

/// The quotas of all tenants, by tenant name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Quotas(BTreeMap<String, Quota>);

/// The limits of one tenant. A field that is `None` imposes no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Quota {
    checks: Option<u64>,
    probes_per_s: Option<u64>,
    interval: Option<Duration>,
    timeout: Option<Duration>,
    body_bytes: Option<u64>,
}

/// The unvalidated `[tenants.NAME]` sections, by tenant name.
pub(super) type RawQuotas = BTreeMap<Spanned<String>, RawQuota>;

/// One unvalidated `[tenants.NAME]` section.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawQuota {
    /// The maximum number of checks that the tenant may define. A check with `addresses = "each"`
    /// counts as 64, the most addresses that it can have, or as its actual addresses if it comes from
    /// `[origins.remote]`. If the key is not set, the number is not limited.
    ///
    /// - Type: integer
    /// - Range: at least 1
    /// - Default: none
    /// - Example: `10000`
    checks_max: Option<Spanned<u64>>,
    /// The maximum total rate of the tenant's checks, in probes per second, calculated from each
    /// check's `interval`. A check with `addresses = "any"` or `addresses = "all"` counts as 16
    /// probes per interval. Probes that failure reports trigger may use the remainder of this rate.
    /// If the key is not set, the rate is not limited.
    ///
    /// - Type: integer
    /// - Range: at least 1
    /// - Default: none
    /// - Example: `5000`
    probes_per_s_max: Option<Spanned<u64>>,
    /// The shortest `interval`, `fast_interval` or `down_interval` that the tenant's checks may
    /// use. If the key is not set, only the general minimum of 10 ms applies.
    ///
    /// - Type: duration
    /// - Range: `"10ms"` to `"24h"`
    /// - Default: none
    /// - Example: `"100ms"`
    interval_min: Option<Spanned<Span>>,
    /// The longest `timeout` that the tenant's checks may use. It also limits the default timeout. If
    /// the key is not set, only the general maximum of 30 s applies.
    ///
    /// - Type: duration
    /// - Range: `"1ms"` to `"30s"`
    /// - Default: none
    /// - Example: `"10s"`
    timeout_max: Option<Spanned<Span>>,
    /// The maximum number of response body bytes that one of the tenant's checks may read. A check
    /// that matches the body or sets `connection = "reuse"` reads up to 65,536 bytes, so a lower
    /// value forbids both features. If the key is not set, both features are allowed.
    ///
    /// - Type: integer
    /// - Range: `16384` to `65536`
    /// - Default: none
    /// - Example: `16384`
    body_bytes_max: Option<Spanned<u64>>,
}

/// Validates all `[tenants.NAME]` sections.
pub(super) fn parse_quotas(source: &Source, raw: &RawQuotas) -> Result<Quotas> {
    if let Some((name, _)) = raw.iter().nth(TENANT_QUOTAS) {
        return Err(source.error(
            name.span(),
            format!("the file defines quotas for more than {TENANT_QUOTAS} tenants"),
            "set the most common quota in [tenants.default], and remove the sections that repeat \
             it",
        ));
    }
    let read = |quota: &RawQuota| -> Result<Quota> {
        let number = |value, key| validate_range(source, value, 1..=u64::MAX, key);
        let body_sizes = BODY_READ_BYTES..=BODY_READ_KEPT_BYTES;
        let interval = quota.interval_min.as_ref();
        if let Some(span) = interval.filter(|span| span.get_ref().0 < INTERVAL_MIN) {
            return Err(source.error(
                span.span(),
                format!(
                    "interval_min is below {INTERVAL_MIN:?}, the shortest interval that any \
                 check can have"
                ),
                "increase interval_min, or remove the setting",
            ));
        }
        let timeout = quota.timeout_max.as_ref();
        if let Some(span) = timeout.filter(|span| span.get_ref().0 > TIMEOUT_MAX) {
            return Err(source.error(
                span.span(),
                format!(
                    "timeout_max is above {TIMEOUT_MAX:?}, the longest timeout that any \
                 check can have"
                ),
                "decrease timeout_max, or remove the setting",
            ));
        }
        Ok(Quota {
            checks: number(&quota.checks_max, "checks_max")?,
            probes_per_s: number(&quota.probes_per_s_max, "probes_per_s_max")?,
            interval: interval.map(|span| span.get_ref().0),
            timeout: timeout.map(|span| span.get_ref().0),
            body_bytes: validate_range(
                source,
                &quota.body_bytes_max,
                body_sizes,
                "body_bytes_max",
            )?,
        })
    };
    let all = raw
        .iter()
        .map(|(name, quota)| Ok((name.get_ref().clone(), read(quota)?)));
    Ok(Quotas(all.collect::<Result<_>>()?))
}

/// The number of checks and the probe rate that each tenant currently uses.
#[derive(Clone, Debug, Default)]
pub struct QuotaUsage(BTreeMap<Arc<str>, TenantUsage>);

/// The number of checks and the probe rate of a tenant, or of one of its pools.
#[derive(Clone, Copy, Debug, Default)]
pub struct TenantUsage {
    pub checks: u64,
    pub probes_per_s: f64,
}

impl Quotas {
    /// Returns whether no quota is configured.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn default_timeouts(&self) -> DefaultTimeouts {
        let limits = self.0.iter().map(|(tenant, quota)| (tenant, quota.timeout));
        DefaultTimeouts::new(self.quota_for(DEFAULT).timeout, limits)
    }

    fn quota_for(&self, tenant: &str) -> Quota {
        let own = self.0.get(tenant).or_else(|| self.0.get(DEFAULT));
        own.copied().unwrap_or_default()
    }

    /// Adds the origin `entry` to its tenant's `usage`. Returns a description of the first exceeded
    /// limit, if there is one. The origin is added even then.
    pub fn add_usage(&self, usage: &mut QuotaUsage, entry: &FileOrigin) -> Option<String> {
        self.add_listed(usage, entry, ENTRIES)
    }

    /// Acts like [`add_usage`](Self::add_usage), but counts a host name as its number of `addresses`.
    pub fn add_listed(
        &self,
        usage: &mut QuotaUsage,
        origin: &FileOrigin,
        addresses: usize,
    ) -> Option<String> {
        let specs = origin.specs().iter();
        let over = specs.map(|spec| self.count_check(usage, &origin.tenant, spec, addresses));
        over.fold(None, Option::or)
    }

    /// Returns each tenant's quota for the extra probes that failure reports trigger. Includes only
    /// the tenants in `usage` that have a limit on their probe rate or interval.
    pub fn for_triggered_probes(&self, usage: &QuotaUsage) -> BTreeMap<Tenant, TriggerQuota> {
        let quotas = usage.0.iter().filter_map(|(tenant, used)| {
            let quota = self.trigger_quota(tenant, *used)?;
            Some((Tenant::from_name(tenant), quota))
        });
        quotas.collect()
    }

    /// Returns that quota for one `tenant`, which has `used` a part of its limits.
    pub fn trigger_quota(&self, tenant: &str, used: TenantUsage) -> Option<TriggerQuota> {
        let quota = self.quota_for(tenant);
        let spare = |most| (most as f64 - used.probes_per_s).max(0.0);
        let trigger = TriggerQuota {
            spare_per_s: quota.probes_per_s.map(spare),
            interval_min: quota.interval,
        };
        Some(trigger).filter(|trigger| *trigger != TriggerQuota::default())
    }

    /// Returns the usage of `specs`, and the first limit that they exceed if `tenant` has already `used` a part.
    pub fn measure<'a>(
        &self,
        tenant: &Arc<str>,
        used: TenantUsage,
        specs: impl Iterator<Item = &'a CheckSpec>,
    ) -> (TenantUsage, Option<String>) {
        let mut usage = QuotaUsage([(Arc::clone(tenant), used)].into());
        let over = specs.map(|spec| self.count_check(&mut usage, tenant, spec, ENTRIES));
        let over = over.fold(None, Option::or);
        let added = TenantUsage {
            checks: usage.0[tenant].checks - used.checks,
            probes_per_s: usage.0[tenant].probes_per_s - used.probes_per_s,
        };
        (added, over)
    }

    /// Subtracts the origin `entry` from its tenant's `usage`.
    pub fn subtract_usage(usage: &mut QuotaUsage, entry: &FileOrigin) {
        usage.subtract(&Charge::new(entry, ENTRIES));
    }

    /// Adds `spec`, whose host name has that many `addresses`, to the `usage` of `tenant`.
    fn count_check(
        &self,
        usage: &mut QuotaUsage,
        tenant: &Arc<str>,
        spec: &CheckSpec,
        addresses: usize,
    ) -> Option<String> {
        let count = count_checks(spec, addresses);
        let used = usage.0.entry(tenant.clone()).or_default();
        let quota = self.quota_for(tenant);
        used.checks += count as u64;
        used.probes_per_s += max_probes_per_s(spec, count);
        let fastest = shortest_interval(spec);
        let note = || match count {
            1 => String::new(),
            count => format!("; a check with addresses = \"each\" counts as {count} checks"),
        };
        if let Some(most) = quota.checks.filter(|&most| used.checks > most) {
            return Some(format!(
                "would have more than {most} checks (checks_max){}",
                note()
            ));
        }
        // The tolerance absorbs the rounding errors of a floating-point sum.
        let over = |most: &u64| used.probes_per_s > *most as f64 + 1e-6;
        if let Some(most) = quota.probes_per_s.filter(over) {
            return Some(format!(
                "would have more than {most} probes per second (probes_per_s_max){}",
                note()
            ));
        }
        if let Some(least) = quota.interval.filter(|&least| fastest < least) {
            return Some(format!(
                "has a check with an interval of {fastest:?}, but the minimum is {least:?} \
                 (interval_min)"
            ));
        }
        if let Some(most) = quota.timeout.filter(|&most| spec.timeout > most) {
            return Some(format!(
                "has a check with a timeout of {:?}, but the maximum is {most:?} (timeout_max)",
                spec.timeout
            ));
        }
        let body = spec.kind.body_bytes();
        if let Some(most) = quota.body_bytes.filter(|&most| body > most) {
            return Some(format!(
                "has a check that reads up to {body} bytes of the response body because of a \
                 body rule or connection = \"reuse\", but the maximum is {most} (body_bytes_max)"
            ));
        }
        None
    }
}

/// The part of its tenant's quota that one listed origin uses.
#[derive(Clone, Debug)]
pub struct Charge {
    pub tenant: Arc<str>,
    pub checks: u64,
    pub probes_per_s: f64,
}

impl Charge {
    /// Returns the charge with which the reader of the files counts `origin` of `file`. That reader does
    /// not know the addresses of a listed host name, so it assumes one.
    pub fn in_file(file: &StoredOrigins, origin: &FileOrigin) -> Self {
        Self::new(origin, file.departed().map_or(ENTRIES, |_| 1))
    }

    /// Returns the charge for `origin`, if its host name has that many `addresses`.
    pub fn new(origin: &FileOrigin, addresses: usize) -> Self {
        let specs = origin.specs().iter();
        let counted = specs.map(|spec| (spec, count_checks(spec, addresses)));
        Self {
            tenant: Arc::clone(&origin.tenant),
            checks: counted.clone().map(|(_, count)| count as u64).sum(),
            probes_per_s: counted
                .map(|(spec, count)| max_probes_per_s(spec, count))
                .sum(),
        }
    }
}

impl QuotaUsage {
    /// Adds `charge`, whatever its tenant's quota is.
    pub fn add(&mut self, charge: &Charge) {
        let used = self.0.entry(Arc::clone(&charge.tenant)).or_default();
        used.checks += charge.checks;
        used.probes_per_s += charge.probes_per_s;
    }

    /// Subtracts `charge`, which was added earlier.
    pub fn subtract(&mut self, charge: &Charge) {
        let Some(used) = self.0.get_mut(&charge.tenant) else {
            return;
        };
        used.checks = used.checks.saturating_sub(charge.checks);
        used.probes_per_s -= charge.probes_per_s;
        if used.checks == 0 {
            self.0.remove(&charge.tenant);
        }
    }
}

fn count_checks(spec: &CheckSpec, addresses: usize) -> usize {
    match is_template(spec) {
        true => addresses.max(1),
        false => 1,
    }
}

/// Returns the highest probe rate that `spec` can cause at its regular interval, in probes per
/// second, if it stands for `count` checks.
fn max_probes_per_s(spec: &CheckSpec, count: usize) -> f64 {
    // The tenant controls how many addresses a name resolves to, so the maximum is assumed.
    let addresses = match spec.addresses.several() {
        Some(_) => PROBED_ADDRESSES as f64,
        None => count as f64,
    };
    addresses / spec.interval.as_secs_f64()
}
