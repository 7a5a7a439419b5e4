//! Caches the socket plans of checks that have their own egress settings or must avoid a local
//! port. Each plan is built when the first probe needs it.

use std::collections::HashMap;
use std::sync::Arc;

use watchfire_probe_core::Egress;
use watchfire_probe_core::engine::SocketMode;

use super::ports::Ports;
use super::socket::{SocketPlan, SocketPlans};
use crate::limits::{CACHED_EGRESSES_MAX, PLANS_PER_EGRESS};

/// One probe thread's cache of `SocketPlan`s (socket options and source addresses), keyed by egress
/// settings and socket variant.
#[derive(Default)]
pub(crate) struct PlanCache(HashMap<Egress, HashMap<SocketVariant, Arc<SocketPlan>>>);

/// The socket mode, whether the socket is IPv6, and the local port range if it is not the default.
type SocketVariant = (SocketMode, bool, Option<Ports>);

/// The egress settings of a check that specifies none.
static DEFAULT_EGRESS: Egress = Egress {
    source: None,
    interface: None,
    mark: None,
    dscp: None,
};

impl PlanCache {
    /// Returns the plan for `egress` and `variant`, and builds it if it is not cached. The caller
    /// must hold the `Arc` until its operation has completed, because the kernel may read from the
    /// plan.
    pub(crate) fn get_or_build(
        &mut self,
        plans: &SocketPlans,
        egress: Option<&Egress>,
        variant: SocketVariant,
    ) -> Arc<SocketPlan> {
        let egress = egress.unwrap_or(&DEFAULT_EGRESS);
        if self.0.len() >= CACHED_EGRESSES_MAX && !self.0.contains_key(egress) {
            // Most entries probably belong to removed checks. The others are rebuilt on demand.
            self.0.clear();
        }
        let variants = match self.0.get_mut(egress) {
            Some(variants) => variants,
            None => self.0.entry(egress.clone()).or_default(),
        };
        let plan = variants.entry(variant).or_insert_with(|| {
            let (socket_mode, v6, ports) = variant;
            Arc::new(plans.build_egress_plan(egress, ports, socket_mode, v6))
        });
        let plan = Arc::clone(plan);
        debug_assert!(variants.len() <= PLANS_PER_EGRESS);
        plan
    }
}

#[cfg(test)]
mod tests {
    use core::net::{IpAddr, SocketAddr};

    use super::*;
    use crate::driver::features::Features;
    use crate::options::Options;

    #[test]
    fn port_ranges_exclude_the_target_port_and_need_few_plans() {
        let local_ips: [IpAddr; 2] =
            ["192.0.2.1", "2001:db8::1"].map(|local_ips| local_ips.parse().unwrap());
        let options = Options {
            port_range: Some((20_000, 20_100)),
            source_addrs: local_ips.to_vec(),
            ..Options::default()
        };
        let plans = SocketPlans::new(&options, Features::default());
        let mut plan_cache = PlanCache::default();
        for port in 19_999..=20_101 {
            for ip in local_ips {
                let ports = plans.ports_avoiding_self_connect(&SocketAddr::new(ip, port), None);
                assert_eq!(ports.is_some(), (20_000..=20_100).contains(&port));
                if let Some((low, high)) = ports {
                    assert!(low <= high && !(low..=high).contains(&port), "{port}");
                }
                for socket_mode in SocketMode::ALL {
                    plan_cache.get_or_build(&plans, None, (socket_mode, ip.is_ipv6(), ports));
                }
            }
        }
        assert_eq!(plan_cache.0[&DEFAULT_EGRESS].len(), PLANS_PER_EGRESS);
    }
}
