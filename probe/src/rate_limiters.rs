//! Maps destinations to the rate limiters that their checks share.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use watchfire_probe_core::Tenant;
use watchfire_probe_core::demand::{Limits, ThrottledDestinations};
use watchfire_probe_core::rate::{Cap, Caps, RateLimiter, Share};

use crate::limits::RATE_LIMITERS_BEFORE_SWEEP;
use crate::options::Options;

/// The rate limiters of all probed addresses and prefixes. Limiters that no check uses any longer
/// are eventually removed.
#[derive(Debug)]
pub(crate) struct RateLimiters {
    limits: Limits,
    throttled_destinations: Arc<ThrottledDestinations>,
    addresses: Registry,
    prefixes: Registry,
}

impl RateLimiters {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            limits: options.rate_limits(),
            throttled_destinations: Arc::default(),
            addresses: Registry::default(),
            prefixes: Registry::default(),
        }
    }

    /// Returns the rate limits that apply to the probes of `tenant` to `addr`. An IPv4-mapped IPv6
    /// address counts as its IPv4 address.
    pub(crate) fn caps_for(&mut self, addr: IpAddr, tenant: Tenant) -> Caps {
        let addr = addr.to_canonical();
        let prefix = self.limits.prefix(addr);
        let throttled_destinations = &self.throttled_destinations;
        Caps {
            address: self.limits.per_address.map(|rate| {
                let gap = throttled_destinations.address_min_interval(addr, tenant);
                self.addresses.get_or_create_cap(addr, tenant, rate, gap)
            }),
            prefix: self.limits.per_prefix.map(|rate| {
                let gap = throttled_destinations.prefix_min_interval(prefix, tenant);
                self.prefixes.get_or_create_cap(prefix, tenant, rate, gap)
            }),
            tenant,
        }
    }

    /// Applies the minimum probe intervals in `throttled_destinations` to both existing and future
    /// checks.
    pub(crate) fn set_min_intervals(&mut self, throttled_destinations: Arc<ThrottledDestinations>) {
        self.addresses.set_min_intervals(|addr, tenant| {
            throttled_destinations.address_min_interval(addr, tenant)
        });
        self.prefixes.set_min_intervals(|addr, tenant| {
            throttled_destinations.prefix_min_interval(addr, tenant)
        });
        self.throttled_destinations = throttled_destinations;
    }
}

/// The rate limiter of each destination, and each tenant's share of it. The registry holds weak
/// references, so an entry lives only as long as a check uses it.
#[derive(Debug, Default)]
struct Registry {
    paces: HashMap<IpAddr, Weak<RateLimiter>>,
    shares: HashMap<(IpAddr, Tenant), Weak<Share>>,
    sweep_at: usize,
}

impl Registry {
    fn set_min_intervals(&self, gap: impl Fn(IpAddr, Tenant) -> Duration) {
        for (&(key, tenant), share) in &self.shares {
            if let Some(share) = share.upgrade() {
                share.set_min_interval(gap(key, tenant));
            }
        }
    }

    fn get_or_create_cap(&mut self, key: IpAddr, tenant: Tenant, rate: u32, gap: Duration) -> Cap {
        if self.shares.len() >= self.sweep_at.max(RATE_LIMITERS_BEFORE_SWEEP) {
            self.shares.retain(|_, share| share.strong_count() > 0);
            self.paces.retain(|_, pace| pace.strong_count() > 0);
            self.sweep_at = self.shares.len() * 2;
        }
        let known = self.shares.entry((key, tenant)).or_default();
        let share = known.upgrade().unwrap_or_else(|| {
            let known_pace = self.paces.entry(key).or_default();
            let pace = known_pace.upgrade().unwrap_or_else(|| {
                let pace = Arc::new(RateLimiter::new(rate));
                *known_pace = Arc::downgrade(&pace);
                pace
            });
            let share = Arc::new(Share::new(pace));
            share.set_min_interval(gap);
            *known = Arc::downgrade(&share);
            share
        });
        Cap::new(share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_same_limiter(a: &Option<Cap>, b: &Option<Cap>) -> bool {
        let [a, b] = [a, b].map(|cap| cap.as_ref().unwrap().share().pace());
        Arc::ptr_eq(a, b)
    }

    #[test]
    fn only_addresses_in_one_prefix_share_its_limiter() {
        let mut paces = RateLimiters::new(&Options::default());
        let a = paces.caps_for("192.0.2.1".parse().unwrap(), Tenant::NOBODY);
        let b = paces.caps_for("192.0.2.200".parse().unwrap(), Tenant::NOBODY);
        let c = paces.caps_for("192.0.3.1".parse().unwrap(), Tenant::NOBODY);
        let again = paces.caps_for("192.0.2.1".parse().unwrap(), Tenant::NOBODY);
        assert!(
            is_same_limiter(&a.address, &again.address) && is_same_limiter(&a.prefix, &b.prefix)
        );
        let mapped = paces.caps_for(
            "::ffff:192.0.2.1".parse().unwrap(),
            Tenant::from_name("other"),
        );
        assert!(
            is_same_limiter(&a.address, &mapped.address)
                && is_same_limiter(&a.prefix, &mapped.prefix)
        );
        assert!(!is_same_limiter(&a.address, &b.address) && !is_same_limiter(&a.prefix, &c.prefix));
        let d = paces.caps_for("2001:db8::1".parse().unwrap(), Tenant::NOBODY);
        let e = paces.caps_for("2001:db8:0:ffff::1".parse().unwrap(), Tenant::NOBODY);
        let f = paces.caps_for("2001:db8:1::1".parse().unwrap(), Tenant::NOBODY);
        assert!(is_same_limiter(&d.prefix, &e.prefix) && !is_same_limiter(&d.prefix, &f.prefix));
    }

    #[test]
    fn a_zero_length_prefix_covers_all_addresses() {
        let mut paces = RateLimiters::new(&Options {
            prefix_len_v4: 0,
            ..Options::default()
        });
        let a = paces.caps_for("192.0.2.1".parse().unwrap(), Tenant::NOBODY);
        let b = paces.caps_for("203.0.113.9".parse().unwrap(), Tenant::NOBODY);
        assert!(is_same_limiter(&a.prefix, &b.prefix));
    }

    #[test]
    fn unused_limiters_are_removed() {
        let mut paces = RateLimiters::new(&Options::default());
        for n in 0..20 * RATE_LIMITERS_BEFORE_SWEEP as u32 {
            let _ = paces.caps_for(IpAddr::V4(n.into()), Tenant::NOBODY);
        }
        assert!(paces.addresses.paces.len() <= RATE_LIMITERS_BEFORE_SWEEP);
        assert!(paces.prefixes.paces.len() <= RATE_LIMITERS_BEFORE_SWEEP);
    }
}
