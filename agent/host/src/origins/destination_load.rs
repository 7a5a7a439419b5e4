//! Computes the probe load that all origins together put on each destination, and the intervals
//! that keep it within the rate limits.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::demand::{Demand, Limits, ThrottledDestinations};
use watchfire_probe_core::{CheckSpec, Tenant};

use super::change::{Origins, Refusal};

/// The maximum factor by which the probe load of resolved host names is scaled up to account for
/// the names that this member has not resolved.
///
/// The value is about the factor in the largest POP, where only the three highest-ranked members
/// for a check resolve its name. It is reached only while the first DNS answers are arriving.
const SAMPLE_WEIGHT_MAX: f64 = 56.0;

impl Origins {
    /// Computes each tenant's minimum probe interval at the destinations whose configured load
    /// exceeds `limits`.
    ///
    /// Members that configure the same addresses get the same result. A member resolves only some
    /// host names, so it extrapolates from those to the others.
    #[must_use]
    pub fn destination_limits(&self, limits: &Limits) -> ThrottledDestinations {
        ThrottledDestinations::from_demands(self.destination_demands().into_iter(), limits)
    }

    /// Returns the load that each check puts on its destinations, which is the input of
    /// [`destination_limits`](Self::destination_limits).
    #[must_use]
    pub fn destination_demands(&self) -> Vec<Demand> {
        // Cache the tenant IDs, because deriving one from its name is the most expensive step here.
        let mut tenant_ids: HashMap<&Arc<str>, Tenant> = HashMap::new();
        let mut demands = Vec::with_capacity(self.checks.len());
        let weight = self.sample_weight();
        let mut owed: HashMap<IpAddr, f64> = HashMap::new();
        for (id, spec) in &self.checks {
            let refusal = self.refused.get(id);
            let entries = self.template(*id).and(self.alternates.get(id));
            if !(spec.has_address() || entries.is_some())
                || !refusal.is_none_or(Refusal::accepts_peer_verdicts)
            {
                continue;
            }
            let name = self.tenants.get(id);
            let tenant = name.map_or(Tenant::NOBODY, |name| {
                *tenant_ids
                    .entry(name)
                    .or_insert_with(|| Tenant::from_name(name))
            });
            let interval = shortest_interval(spec);
            let demand = |addr| Demand {
                addr,
                tenant,
                interval,
            };
            if let Some(entries) = entries {
                // Every member knows these addresses, so they are not extrapolated.
                demands.extend(entries.iter().map(|address| demand(address.ip())));
                continue;
            }
            for addr in probed_ips(spec) {
                let mut copies = 1;
                if spec.name.is_some() && weight > 1.0 {
                    // A single name at an address does not suggest that unresolved names share that
                    // address, so only further names are weighted.
                    let owed = owed
                        .entry(addr)
                        .and_modify(|it| *it += weight)
                        .or_insert(1.0);
                    (copies, *owed) = (*owed as usize, owed.fract());
                }
                demands.extend(std::iter::repeat_n(demand(addr), copies));
            }
        }
        demands
    }

    /// Returns the ratio of all checks with a host name to those that this member has resolved,
    /// capped at [`SAMPLE_WEIGHT_MAX`].
    fn sample_weight(&self) -> f64 {
        let (mut all, mut resolved) = (0_u32, 0_u32);
        for (id, spec) in self.probeable_checks() {
            if spec.name.is_some() && !self.refused.contains_key(id) {
                all += 1;
                resolved += u32::from(spec.has_address());
            }
        }
        (f64::from(all) / f64::from(resolved.max(1))).min(SAMPLE_WEIGHT_MAX)
    }
}

/// Returns the IP addresses at which `spec` is probed: its target, or each address of its host
/// name.
fn probed_ips(spec: &CheckSpec) -> impl Iterator<Item = IpAddr> + '_ {
    let several = spec.addresses.several();
    let one = several.is_none().then_some(&spec.target);
    let all = several.into_iter().flat_map(|all| all.iter()).chain(one);
    all.map(std::net::SocketAddr::ip)
}

/// Returns the shortest of the regular, fast and down intervals of `spec`. A tenant can keep an
/// origin at any of them indefinitely.
#[must_use]
pub fn shortest_interval(spec: &CheckSpec) -> Duration {
    let others = spec.fast_interval.into_iter().chain(spec.down_interval);
    others.fold(spec.interval, Duration::min)
}

/// Returns the probe interval of `spec`, lengthened as far as the destination rate limits in
/// `throttled` require.
pub(crate) fn rate_limited_interval(
    spec: &CheckSpec,
    tenant: Tenant,
    throttled: &ThrottledDestinations,
) -> Duration {
    let gaps = probed_ips(spec).map(|addr| throttled.min_interval(addr, tenant));
    gaps.fold(spec.interval, Duration::max)
}

#[cfg(test)]
mod tests {
    use watchfire_probe_core::CheckDraft;

    use super::*;

    const LIMITS: Limits = Limits {
        per_address: Some(10),
        per_prefix: None,
        len_v4: 24,
        len_v6: 48,
    };

    #[test]
    fn the_cap_holds_when_this_member_resolves_a_part_of_the_names() {
        let shared = [192, 0, 2, 1];
        let mut origins = Origins::default();
        for n in 0..110 {
            // A tenth of the names is resolved: ten at one address, and one at another.
            let ip = match n {
                0..10 => shared,
                10 => [192, 0, 2, 2],
                _ => [0; 4],
            };
            let name = watchfire_probe_core::HostName::parse(&format!("n{n}.example"));
            let draft = CheckDraft {
                name: name.ok(),
                ..CheckDraft::tcp((ip, 80).into())
            };
            origins
                .checks
                .insert(draft.id(), Arc::new(draft.build().unwrap()));
        }
        let throttled = origins.destination_limits(&LIMITS);
        let gap = |ip: [u8; 4]| throttled.min_interval(ip.into(), Tenant::NOBODY).as_secs();
        assert_eq!((gap(shared), gap([192, 0, 2, 2])), (9, 0));
    }

    #[test]
    fn a_short_down_interval_counts_towards_the_rate_limit() {
        let mut origins = Origins::default();
        for port in 1..=5 {
            let spec = CheckDraft {
                interval: Duration::from_secs(30),
                timeout: Duration::from_millis(100),
                down_interval: Some(Duration::from_millis(100)),
                ..CheckDraft::tcp(([192, 0, 2, 1], port).into())
            }
            .build()
            .unwrap();
            origins.tenants.insert(spec.id(), "greedy".into());
            origins.checks.insert(spec.id(), Arc::new(spec));
        }
        let modest = CheckDraft::tcp(([192, 0, 2, 1], 6).into()).build().unwrap();
        origins.checks.insert(modest.id(), Arc::new(modest.clone()));
        let throttled = origins.destination_limits(&LIMITS);
        let addr = modest.target.ip();
        let gap = |tenant| throttled.min_interval(addr, tenant);
        // The five fast checks share the remaining nine probes per second.
        assert_eq!(gap(Tenant::from_name("greedy")), Duration::from_millis(556));
        assert_eq!(gap(Tenant::NOBODY), Duration::ZERO);
        assert_eq!(
            rate_limited_interval(&modest, Tenant::NOBODY, &throttled),
            modest.interval
        );
    }
}
