//! Socket plans of checks that say something of their way out of this host
//! themselves, or that must not come from a certain port, made when the first
//! probe of its kind needs one.

use std::collections::HashMap;
use std::sync::Arc;

use watchfire_probe_core::Egress;
use watchfire_probe_core::engine::SocketMode;

use super::ports::Ports;
use super::socket::{SocketPlan, SocketPlans};
use crate::limits::{PLANS_PER_WAY, WAYS_KEPT};

/// One thread's plans by way.
#[derive(Default)]
pub(crate) struct Ways(HashMap<Egress, HashMap<Sort, Arc<SocketPlan>>>);

/// Manner, whether it is of IPv6, and the local ports, if not the usual ones.
type Sort = (SocketMode, bool, Option<Ports>);

/// The way of a check that says nothing of it.
static USUAL: Egress = Egress {
    source: None,
    interface: None,
    mark: None,
    dscp: None,
};

impl Ways {
    /// The plan of a way. Whoever uses it holds it: the kernel may read it
    /// until the operation has ended.
    pub(crate) fn plan(
        &mut self,
        plans: &SocketPlans,
        egress: Option<&Egress>,
        sort: Sort,
    ) -> Arc<SocketPlan> {
        let egress = egress.unwrap_or(&USUAL);
        if self.0.len() >= WAYS_KEPT && !self.0.contains_key(egress) {
            // Most likely of checks that are gone; what is not, is made anew.
            self.0.clear();
        }
        let of_way = match self.0.get_mut(egress) {
            Some(of_way) => of_way,
            None => self.0.entry(egress.clone()).or_default(),
        };
        let plan = of_way.entry(sort).or_insert_with(|| {
            let (socket_mode, v6, ports) = sort;
            Arc::new(plans.make(egress, ports, socket_mode, v6))
        });
        let plan = Arc::clone(plan);
        debug_assert!(of_way.len() <= PLANS_PER_WAY);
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
    fn whatever_ports_checks_go_to_the_plans_are_few_and_lack_them() {
        let own: [IpAddr; 2] = ["192.0.2.1", "2001:db8::1"].map(|own| own.parse().unwrap());
        let options = Options {
            port_range: Some((20_000, 20_100)),
            source_addrs: own.to_vec(),
            ..Options::default()
        };
        let plans = SocketPlans::new(&options, Features::default());
        let mut ways = Ways::default();
        for port in 19_999..=20_101 {
            for ip in own {
                let ports = plans.ports_to(&SocketAddr::new(ip, port), None);
                assert_eq!(ports.is_some(), (20_000..=20_100).contains(&port));
                if let Some((low, high)) = ports {
                    assert!(low <= high && !(low..=high).contains(&port), "{port}");
                }
                for socket_mode in SocketMode::ALL {
                    ways.plan(&plans, None, (socket_mode, ip.is_ipv6(), ports));
                }
            }
        }
        assert_eq!(ways.0[&USUAL].len(), PLANS_PER_WAY);
    }
}
