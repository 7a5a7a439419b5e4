//! Caps on probes per second to one destination, for a whole POP.
//!
//! Every agent knows all checks and probes some of them. Where all of them together
//! ask more of a destination than may be sent there, each agent works out the same
//! longer intervals from what is configured, so that what the POP sends stays within
//! the cap: nobody is asked, and nothing is told. Tenants have equal parts (max-min),
//! and so have the checks of one; who asks for less than its part has all of it.

use core::net::IpAddr;
use core::time::Duration;
use std::collections::{BTreeMap, HashMap};

use crate::tenant::Tenant;

/// How many probes per second may go to one destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// To one address; none is no cap.
    pub per_address: Option<u32>,
    /// To one prefix; none is no cap.
    pub per_prefix: Option<u32>,
    /// Length of such a prefix for IPv4, bits.
    pub len_v4: u8,
    /// Length of such a prefix for IPv6, bits.
    pub len_v6: u8,
}

impl Limits {
    /// The first address of `addr`'s prefix.
    #[must_use]
    pub fn prefix(&self, addr: IpAddr) -> IpAddr {
        match addr {
            IpAddr::V4(v4) => {
                let host_bits = 32 - u32::from(self.len_v4.min(32));
                let mask = u32::MAX.checked_shl(host_bits).unwrap_or(0);
                IpAddr::V4((u32::from(v4) & mask).into())
            }
            IpAddr::V6(v6) => {
                let host_bits = 128 - u32::from(self.len_v6.min(128));
                let mask = u128::MAX.checked_shl(host_bits).unwrap_or(0);
                IpAddr::V6((u128::from(v6) & mask).into())
            }
        }
    }
}

/// What one check asks for.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// Where it is probed.
    pub addr: IpAddr,
    /// Whose it is.
    pub tenant: Tenant,
    /// From one probe to the next, at its fastest.
    pub interval: Duration,
}

/// Where more is asked for than may be sent: from one probe of a tenant's check to the
/// next, at least.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Crowds {
    limits: Limits,
    addresses: Gaps,
    prefixes: Gaps,
}

type Gaps = HashMap<(IpAddr, Tenant), Duration>;

impl Crowds {
    /// What follows from all that is configured.
    #[must_use]
    pub fn of(asks: impl Iterator<Item = Demand> + Clone, limits: &Limits) -> Self {
        let at = |ask: Demand| Demand {
            addr: ask.addr.to_canonical(),
            ..ask
        };
        let in_prefix = |ask: Demand| Demand {
            addr: limits.prefix(ask.addr.to_canonical()),
            ..ask
        };
        Self {
            limits: *limits,
            addresses: gaps(asks.clone().map(at), limits.per_address),
            prefixes: gaps(asks.map(in_prefix), limits.per_prefix),
        }
    }

    /// Nowhere.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.addresses.is_empty() && self.prefixes.is_empty()
    }

    /// From one probe to the next at least, for a check of this tenant at an address;
    /// zero where it has what it asks for.
    #[must_use]
    pub fn at_address(&self, addr: IpAddr, tenant: Tenant) -> Duration {
        let gap = self.addresses.get(&(addr, tenant));
        gap.copied().unwrap_or_default()
    }

    /// The same for all of a prefix, by its first address.
    #[must_use]
    pub fn in_prefix(&self, prefix: IpAddr, tenant: Tenant) -> Duration {
        let gap = self.prefixes.get(&(prefix, tenant));
        gap.copied().unwrap_or_default()
    }

    /// The same for a check by its address alone.
    #[must_use]
    pub fn gap(&self, addr: IpAddr, tenant: Tenant) -> Duration {
        if self.is_empty() {
            return Duration::ZERO;
        }
        let addr = addr.to_canonical();
        let prefix = self.limits.prefix(addr);
        self.at_address(addr, tenant)
            .max(self.in_prefix(prefix, tenant))
    }

    /// Who asks for too much, where, and what it has instead.
    pub fn all(&self) -> impl Iterator<Item = (IpAddr, Tenant, Duration)> + '_ {
        let all = self.addresses.iter().chain(&self.prefixes);
        all.map(|(&(addr, tenant), &gap)| (addr, tenant, gap))
    }
}

/// Probes per second.
fn rate(ask: &Demand) -> f64 {
    1.0 / ask.interval.as_secs_f64().max(1e-6)
}

fn gaps(asks: impl Iterator<Item = Demand> + Clone, most: Option<u32>) -> Gaps {
    let Some(most) = most.map(f64::from) else {
        return Gaps::new();
    };
    let mut sums: HashMap<IpAddr, f64> = HashMap::new();
    for ask in asks.clone() {
        *sums.entry(ask.addr).or_default() += rate(&ask);
    }
    // Sums of many small numbers are not exact.
    sums.retain(|_, sum| *sum > most + 1e-6);
    if sums.is_empty() {
        return Gaps::new();
    }
    let mut crowded: BTreeMap<IpAddr, BTreeMap<Tenant, Vec<f64>>> = BTreeMap::new();
    for ask in asks.filter(|ask| sums.contains_key(&ask.addr)) {
        let tenants = crowded.entry(ask.addr).or_default();
        tenants.entry(ask.tenant).or_default().push(rate(&ask));
    }
    let mut gaps = Gaps::new();
    for (addr, tenants) in crowded {
        let sum = |rates: &Vec<f64>| rates.iter().sum::<f64>();
        let part = equal_part(most, tenants.values().map(sum).collect());
        for (tenant, rates) in tenants {
            if sum(&rates) > part {
                let each = equal_part(part, rates);
                let gap_ms = (1_000.0 / each - 1e-6).ceil() as u64;
                gaps.insert((addr, tenant), Duration::from_millis(gap_ms));
            }
        }
    }
    gaps
}

/// What each may have at most so that all have no more than there is, and nothing is
/// left that somebody wants.
fn equal_part(mut there_is: f64, mut wanted: Vec<f64>) -> f64 {
    wanted.sort_by(f64::total_cmp);
    let mut left = wanted.len() as f64;
    for want in wanted {
        if want * left > there_is {
            return there_is / left;
        }
        there_is -= want;
        left -= 1.0;
    }
    f64::INFINITY
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        per_address: Some(1_000),
        per_prefix: Some(10_000),
        len_v4: 24,
        len_v6: 48,
    };

    fn asks(count: u8, of: &str, host: u8, interval_ms: u64) -> Vec<Demand> {
        let one = |_| Demand {
            addr: [192, 0, 2, host].into(),
            tenant: Tenant::of(of),
            interval: Duration::from_millis(interval_ms),
        };
        (0..count).map(one).collect()
    }

    fn gap(crowds: &Crowds, of: &str, host: u8) -> Duration {
        crowds.gap([192, 0, 2, host].into(), Tenant::of(of))
    }

    #[test]
    fn what_fits_is_left_alone() {
        let all = [asks(100, "a", 1, 200), asks(50, "b", 1, 100)].concat();
        assert!(Crowds::of(all.iter().copied(), &LIMITS).is_empty());
    }

    #[test]
    fn who_asks_for_much_has_what_the_modest_leave() {
        let all = [
            asks(200, "much", 1, 10),
            asks(5, "little", 1, 1_000),
            asks(5, "much", 2, 10),
        ];
        let limits = Limits {
            per_prefix: None,
            ..LIMITS
        };
        let crowds = Crowds::of(all.concat().into_iter(), &limits);
        assert_eq!(gap(&crowds, "little", 1), Duration::ZERO);
        assert_eq!(gap(&crowds, "much", 2), Duration::ZERO);
        // 995 a second for 200 checks.
        assert_eq!(gap(&crowds, "much", 1), Duration::from_millis(202));
    }

    #[test]
    fn the_modest_checks_of_one_tenant_have_all_they_want() {
        let all = [asks(100, "a", 1, 10), asks(100, "a", 1, 1_000)].concat();
        let crowds = Crowds::of(all.into_iter(), &LIMITS);
        // Longer than the ones' interval, and shorter than the others'.
        assert_eq!(gap(&crowds, "a", 1), Duration::from_millis(112));
    }

    #[test]
    fn a_prefix_has_a_cap_of_its_own() {
        let hosts = (0..20).flat_map(|host| asks(9, "a", host, 10));
        let crowds = Crowds::of(hosts.clone(), &LIMITS);
        assert_eq!(
            crowds.at_address([192, 0, 2, 1].into(), Tenant::of("a")),
            Duration::ZERO
        );
        // 10,000 a second for 180 checks.
        assert_eq!(gap(&crowds, "a", 1), Duration::from_millis(18));
        let none = Limits {
            per_prefix: None,
            ..LIMITS
        };
        assert!(Crowds::of(hosts, &none).is_empty());
    }
}
