//! What all origins together ask of each destination.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::crowd::{Crowds, Demand, Limits};
use watchfire_probe_core::{CheckSpec, Tenant};

use super::change::{Origins, Refusal};
use super::per_address::is_template;

/// The most checks that one resolved check stands for: three ranks in the largest POP. The limit
/// applies while the first answers are arriving.
const SAMPLE_WEIGHT_MAX: f64 = 56.0;

impl Origins {
    /// Where more is asked for than the POP may send, and what each has there. The same
    /// on all members that configure the same addresses. A member knows the addresses of only some
    /// names, so it extrapolates from them to the others.
    #[must_use]
    pub fn crowds(&self, limits: &Limits) -> Crowds {
        Crowds::of(self.demands().into_iter(), limits)
    }

    /// Returns the load that each check puts on its destinations, which is the input of
    /// [`crowds`](Self::crowds).
    #[must_use]
    pub fn demands(&self) -> Vec<Demand> {
        // Of a tenant's name a number is made, which costs more than all else here.
        let mut numbers: HashMap<&Arc<str>, Tenant> = HashMap::new();
        let mut asks = Vec::with_capacity(self.checks.len());
        let weight = self.sample_weight();
        let mut owed: HashMap<IpAddr, f64> = HashMap::new();
        for (id, spec) in &self.checks {
            let refusal = self.refused.get(id);
            let entries = self.alternates.get(id).filter(|_| is_template(spec));
            if !(spec.has_address() || entries.is_some()) || !refusal.is_none_or(Refusal::follows) {
                continue;
            }
            let name = self.tenants.get(id);
            let tenant = name.map_or(Tenant::NOBODY, |name| {
                *numbers.entry(name).or_insert_with(|| Tenant::of(name))
            });
            let interval = shortest(spec);
            if let Some(entries) = entries {
                // Every member knows these addresses, so they are not extrapolated.
                asks.extend(entries.iter().map(|address| Demand {
                    addr: address.ip(),
                    tenant,
                    interval,
                }));
                continue;
            }
            for addr in addresses(spec) {
                let mut copies = 1;
                if spec.name.is_some() && weight > 1.0 {
                    // The first name at an address is no evidence of further ones.
                    let owed = owed
                        .entry(addr)
                        .and_modify(|it| *it += weight)
                        .or_insert(1.0);
                    (copies, *owed) = (*owed as usize, owed.fract());
                }
                let demand = Demand {
                    addr,
                    tenant,
                    interval,
                };
                asks.extend(std::iter::repeat_n(demand, copies));
            }
        }
        asks
    }

    /// Returns how many checks of names each resolved one stands for.
    fn sample_weight(&self) -> f64 {
        let (mut all, mut resolved) = (0_u32, 0_u32);
        for (id, spec) in &self.checks {
            if spec.name.is_some() && !is_template(spec) && !self.refused.contains_key(id) {
                all += 1;
                resolved += u32::from(spec.has_address());
            }
        }
        (f64::from(all) / f64::from(resolved.max(1))).min(SAMPLE_WEIGHT_MAX)
    }
}

/// Where a check is probed: at one address, or at each of its name's.
fn addresses(spec: &CheckSpec) -> impl Iterator<Item = IpAddr> + '_ {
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
            // A tenth is resolved: ten names at one address, and one name elsewhere.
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
        let crowds = origins.crowds(&LIMITS);
        let gap = |ip: [u8; 4]| crowds.gap(ip.into(), Tenant::NOBODY).as_secs();
        assert_eq!((gap(shared), gap([192, 0, 2, 2])), (9, 0));
    }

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
