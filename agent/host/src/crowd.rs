//! What all origins together ask of each destination.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::crowd::{Crowds, Demand, Limits};
use watchfire_probe_core::{CheckSpec, Tenant};

use crate::change::{Origins, Refusal};

impl Origins {
    /// Where more is asked for than the POP may send, and what each has there. The same
    /// on all members that configure the same.
    #[must_use]
    pub fn crowds(&self, limits: &Limits) -> Crowds {
        // Of a tenant's name a number is made, which costs more than all else here.
        let mut numbers: HashMap<&Arc<str>, Tenant> = HashMap::new();
        let mut asks = Vec::with_capacity(self.checks.len());
        for (id, spec) in &self.checks {
            let refusal = self.refused.get(id);
            if !spec.has_address() || !refusal.is_none_or(Refusal::follows) {
                continue;
            }
            let name = self.tenants.get(id);
            let tenant = name.map_or(Tenant::NOBODY, |name| {
                *numbers.entry(name).or_insert_with(|| Tenant::of(name))
            });
            let interval = shortest(spec);
            asks.extend(addresses(spec).map(|addr| Demand {
                addr,
                tenant,
                interval,
            }));
        }
        Crowds::of(asks.into_iter(), limits)
    }
}

/// Where a check is probed: at one address, or at each of its name's.
fn addresses(spec: &CheckSpec) -> impl Iterator<Item = std::net::IpAddr> + '_ {
    let several = spec.addresses.several();
    let one = several.is_none().then_some(&spec.target);
    let all = several.into_iter().flat_map(|all| all.iter()).chain(one);
    all.map(std::net::SocketAddr::ip)
}

/// What a tenant may make an origin be probed at for as long as it likes.
fn shortest(spec: &CheckSpec) -> Duration {
    let others = [spec.fast_interval, spec.down_interval];
    others
        .into_iter()
        .flatten()
        .fold(spec.interval, Duration::min)
}

/// From one probe of a check to the next, where it has what it asks for or less.
pub(crate) fn interval(spec: &CheckSpec, tenant: Tenant, crowds: &Crowds) -> Duration {
    let gaps = addresses(spec).map(|addr| crowds.gap(addr, tenant));
    gaps.fold(spec.interval, Duration::max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use watchfire_probe_core::CheckDraft;

    const LIMITS: Limits = Limits {
        per_address: Some(10),
        per_prefix: None,
        len_v4: 24,
        len_v6: 48,
    };

    #[test]
    fn what_is_probed_fast_while_down_counts_as_fast() {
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
        let crowds = origins.crowds(&LIMITS);
        let addr = modest.target.ip();
        let gap = |tenant| crowds.gap(addr, tenant);
        // Nine a second are left for five.
        assert_eq!(gap(Tenant::of("greedy")), Duration::from_millis(556));
        assert_eq!(gap(Tenant::NOBODY), Duration::ZERO);
        assert_eq!(interval(&modest, Tenant::NOBODY, &crowds), modest.interval);
    }
}
