//! Applies the POP-wide limits on probes per second to one destination.
//!
//! Every agent knows all checks and probes some of them. If the total demand for a destination
//! exceeds its limit, every agent derives the same longer intervals from the configuration, so the
//! POP stays within the limit without exchanging any messages. The limit is divided by max-min
//! fairness, first among tenants and then among the checks of each tenant. A tenant or check that
//! needs less than its share is not slowed down.

use core::net::IpAddr;
use core::time::Duration;
use std::collections::{BTreeMap, HashMap};

use crate::policy::Network;
use crate::tenant::Tenant;

/// The maximum number of probes per second to one address and to one network prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The limit for each address, in probes per second, or `None` for no limit.
    pub per_address: Option<u32>,
    /// The limit for each prefix, in probes per second, or `None` for no limit.
    pub per_prefix: Option<u32>,
    /// The length of the IPv4 prefixes to which `per_prefix` applies, in bits.
    pub len_v4: u8,
    /// The length of the IPv6 prefixes to which `per_prefix` applies, in bits.
    pub len_v6: u8,
}

impl Limits {
    /// Returns the network address of the prefix that contains `addr`.
    #[must_use]
    pub fn prefix(&self, addr: IpAddr) -> IpAddr {
        let bits = match addr {
            IpAddr::V4(_) => self.len_v4,
            IpAddr::V6(_) => self.len_v6,
        };
        Network::new(addr, bits).first
    }
}

/// The load that one check puts on a destination address, as input for rate limiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    /// The address that the check probes.
    pub addr: IpAddr,
    /// The tenant that the check belongs to.
    pub tenant: Tenant,
    /// The shortest interval at which the check is probed.
    pub interval: Duration,
}

/// The total demands of groups of addresses and of prefixes. They rule out most destinations much faster than a map.
#[derive(Clone, Debug)]
pub struct DemandSums {
    limits: Limits,
    /// The probes per [`SUM_UNIT_S`], by the [bucket](bucket_of) of the address and of the prefix.
    buckets: [Vec<u64>; 2],
}

/// The period to which the sums refer, in seconds. They are integers, so that a subtraction is exact.
const SUM_UNIT_S: f64 = 1e6;

impl DemandSums {
    /// Creates the sums of no demands.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        Self {
            limits: *limits,
            buckets: std::array::repeat(vec![0; 1 << BUCKET_BITS]),
        }
    }

    /// Returns the limits for whose prefixes the sums are kept.
    #[must_use]
    pub const fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Adds `demand` to the sums.
    pub fn add(&mut self, demand: Demand) {
        self.update(demand, u64::wrapping_add);
    }

    /// Reverses [`add`](Self::add).
    pub fn subtract(&mut self, demand: Demand) {
        self.update(demand, u64::wrapping_sub);
    }

    fn update(&mut self, demand: Demand, combine: fn(u64, u64) -> u64) {
        let probes = (probes_per_second(&demand) * SUM_UNIT_S).ceil() as u64;
        let destinations = self.list_destinations(demand);
        for (buckets, destination) in self.buckets.iter_mut().zip(destinations) {
            let sum = &mut buckets[bucket_of(destination)];
            *sum = combine(*sum, probes);
        }
    }

    /// Returns the address and the prefix of `demand`.
    fn list_destinations(&self, demand: Demand) -> [IpAddr; 2] {
        let addr = demand.addr.to_canonical();
        [addr, self.limits.prefix(addr)]
    }
}

/// The minimum probe interval for each tenant at each destination whose demand exceeds its limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ThrottledDestinations {
    limits: Limits,
    addresses: MinIntervals,
    prefixes: MinIntervals,
}

type MinIntervals = HashMap<(IpAddr, Tenant), Duration>;

impl ThrottledDestinations {
    /// Returns the limits from which the intervals were computed.
    #[must_use]
    pub const fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Computes the minimum intervals from the demands of all configured checks.
    #[must_use]
    pub fn from_demands(demands: impl Iterator<Item = Demand> + Clone, limits: &Limits) -> Self {
        let mut sums = DemandSums::new(limits);
        demands.clone().for_each(|demand| sums.add(demand));
        Self::from_sums(&sums, demands)
    }

    /// Works like [`from_demands`](Self::from_demands), but reads `demands` only if their `sums` show that a
    /// destination may exceed its limit.
    #[must_use]
    pub fn from_sums(sums: &DemandSums, demands: impl Iterator<Item = Demand> + Clone) -> Self {
        let limits = sums.limits;
        let [addresses, prefixes] =
            [(0, limits.per_address), (1, limits.per_prefix)].map(|(level, limit)| {
                let demands = demands.clone().map(|demand| Demand {
                    addr: sums.list_destinations(demand)[level],
                    ..demand
                });
                compute_min_intervals(demands, &sums.buckets[level], limit)
            });
        Self {
            limits,
            addresses,
            prefixes,
        }
    }

    /// Returns `true` if no destination is over its limit.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.addresses.is_empty() && self.prefixes.is_empty()
    }

    /// Returns the minimum interval that the per-address limit imposes on the checks of `tenant` at
    /// `addr`, or zero if they are not throttled.
    #[must_use]
    pub fn address_min_interval(&self, addr: IpAddr, tenant: Tenant) -> Duration {
        let gap = self.addresses.get(&(addr, tenant));
        gap.copied().unwrap_or_default()
    }

    /// Returns the minimum interval that the per-prefix limit imposes on the checks of `tenant`, or
    /// zero if they are not throttled. `prefix` is the network address.
    #[must_use]
    pub fn prefix_min_interval(&self, prefix: IpAddr, tenant: Tenant) -> Duration {
        let gap = self.prefixes.get(&(prefix, tenant));
        gap.copied().unwrap_or_default()
    }

    /// Returns the minimum probe interval that the per-address and per-prefix rate limits impose on
    /// the checks of `tenant` at `addr`, or zero if these checks are not throttled.
    #[must_use]
    pub fn min_interval(&self, addr: IpAddr, tenant: Tenant) -> Duration {
        if self.is_empty() {
            return Duration::ZERO;
        }
        let addr = addr.to_canonical();
        let prefix = self.limits.prefix(addr);
        self.address_min_interval(addr, tenant)
            .max(self.prefix_min_interval(prefix, tenant))
    }

    /// Returns the address or prefix, the tenant and the minimum interval of every throttled entry.
    pub fn iter(&self) -> impl Iterator<Item = (IpAddr, Tenant, Duration)> + '_ {
        let all = self.addresses.iter().chain(&self.prefixes);
        all.map(|(&(addr, tenant), &gap)| (addr, tenant, gap))
    }
}

/// Returns the rate of `demand` in probes per second.
fn probes_per_second(demand: &Demand) -> f64 {
    1.0 / demand.interval.as_secs_f64().max(1e-6)
}

const BUCKET_BITS: u32 = 12;

fn bucket_of(addr: IpAddr) -> usize {
    let bits = match addr {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => ((v6.to_bits() >> 64) as u64).rotate_left(32) ^ v6.to_bits() as u64,
    };
    (bits.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - BUCKET_BITS)) as usize
}

/// Returns the minimum interval for each tenant that exceeds its fair share of `limit`.
fn compute_min_intervals(
    demands: impl Iterator<Item = Demand> + Clone,
    buckets: &[u64],
    limit: Option<u32>,
) -> MinIntervals {
    let Some(limit) = limit.map(f64::from) else {
        return MinIntervals::new();
    };
    let is_crowded = |sum: &u64| *sum as f64 > limit * SUM_UNIT_S;
    if !buckets.iter().any(is_crowded) {
        return MinIntervals::new();
    }
    let demands = demands.filter(|it| is_crowded(&buckets[bucket_of(it.addr)]));
    let mut sums: HashMap<IpAddr, f64> = HashMap::new();
    for demand in demands.clone() {
        *sums.entry(demand.addr).or_default() += probes_per_second(&demand);
    }
    // The tolerance absorbs the rounding errors of the sum.
    sums.retain(|_, sum| *sum > limit + 1e-6);
    if sums.is_empty() {
        return MinIntervals::new();
    }
    let mut crowded: BTreeMap<IpAddr, BTreeMap<Tenant, Vec<f64>>> = BTreeMap::new();
    for demand in demands.filter(|demand| sums.contains_key(&demand.addr)) {
        let tenants = crowded.entry(demand.addr).or_default();
        tenants
            .entry(demand.tenant)
            .or_default()
            .push(probes_per_second(&demand));
    }
    let mut gaps = MinIntervals::new();
    for (addr, tenants) in crowded {
        let sum = |rates: &Vec<f64>| rates.iter().sum::<f64>();
        let part = max_min_share(limit, tenants.values().map(sum).collect());
        for (tenant, rates) in tenants {
            if sum(&rates) > part {
                let each = max_min_share(part, rates);
                let gap_ms = (1_000.0 / each - 1e-6).ceil() as u64;
                gaps.insert((addr, tenant), Duration::from_millis(gap_ms));
            }
        }
    }
    gaps
}

/// Returns the max-min fair share of `capacity`: the largest cap on each of `rates` that keeps
/// their sum within `capacity`. Returns infinity if all rates fit.
fn max_min_share(mut capacity: f64, mut rates: Vec<f64>) -> f64 {
    rates.sort_by(f64::total_cmp);
    let mut left = rates.len() as f64;
    for rate in rates {
        if rate * left > capacity {
            return capacity / left;
        }
        capacity -= rate;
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

    fn make_demands(count: u8, of: &str, host: u8, interval_ms: u64) -> Vec<Demand> {
        let one = |_| Demand {
            addr: [192, 0, 2, host].into(),
            tenant: Tenant::from_name(of),
            interval: Duration::from_millis(interval_ms),
        };
        (0..count).map(one).collect()
    }

    fn min_interval_for(
        throttled_destinations: &ThrottledDestinations,
        of: &str,
        host: u8,
    ) -> Duration {
        throttled_destinations.min_interval([192, 0, 2, host].into(), Tenant::from_name(of))
    }

    #[test]
    fn demand_within_the_limit_is_not_throttled() {
        let all = [
            make_demands(100, "a", 1, 200),
            make_demands(50, "b", 1, 100),
        ]
        .concat();
        assert!(ThrottledDestinations::from_demands(all.iter().copied(), &LIMITS).is_empty());
    }

    #[test]
    fn a_heavy_tenant_gets_what_light_tenants_leave() {
        let all = [
            make_demands(200, "much", 1, 10),
            make_demands(5, "little", 1, 1_000),
            make_demands(5, "much", 2, 10),
        ];
        let limits = Limits {
            per_prefix: None,
            ..LIMITS
        };
        let throttled_destinations =
            ThrottledDestinations::from_demands(all.concat().into_iter(), &limits);
        assert_eq!(
            min_interval_for(&throttled_destinations, "little", 1),
            Duration::ZERO
        );
        assert_eq!(
            min_interval_for(&throttled_destinations, "much", 2),
            Duration::ZERO
        );
        // The 200 checks share 995 probes per second.
        assert_eq!(
            min_interval_for(&throttled_destinations, "much", 1),
            Duration::from_millis(202)
        );
    }

    #[test]
    fn light_checks_of_a_throttled_tenant_keep_their_interval() {
        let all = [
            make_demands(100, "a", 1, 10),
            make_demands(100, "a", 1, 1_000),
        ]
        .concat();
        let throttled_destinations = ThrottledDestinations::from_demands(all.into_iter(), &LIMITS);
        // The minimum interval slows down the 10 ms checks, but not the 1 s checks.
        assert_eq!(
            min_interval_for(&throttled_destinations, "a", 1),
            Duration::from_millis(112)
        );
    }

    #[test]
    fn the_prefix_limit_applies_independently() {
        let hosts = (0..20).flat_map(|host| make_demands(9, "a", host, 10));
        let throttled_destinations = ThrottledDestinations::from_demands(hosts.clone(), &LIMITS);
        assert_eq!(
            throttled_destinations
                .address_min_interval([192, 0, 2, 1].into(), Tenant::from_name("a")),
            Duration::ZERO
        );
        // The 180 checks share 10,000 probes per second.
        assert_eq!(
            min_interval_for(&throttled_destinations, "a", 1),
            Duration::from_millis(18)
        );
        let none = Limits {
            per_prefix: None,
            ..LIMITS
        };
        assert!(ThrottledDestinations::from_demands(hosts, &none).is_empty());
    }
}
