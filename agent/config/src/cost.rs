//! Estimates the probe load of a set of checks, and their worst-case time to detect a failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;
use watchfire_core::ownership::{OwnershipConfig, timeout_period};
use watchfire_host::Origins;
use watchfire_probe_core::CheckSpec;
use watchfire_probe_core::check::HealthRule;
use watchfire_probe_core::policy::Network;

/// The prefix lengths that group origins into networks. Origins in one network tend to fail
/// together, and often share a firewall.
const NETWORK_BITS_V4: u8 = 24;
const NETWORK_BITS_V6: u8 = 64;

/// The estimated load and detection times of a set of checks, for the whole POP.
#[derive(Debug, Serialize)]
pub struct Cost {
    /// The number of checks that are probed, which excludes denied checks.
    pub checks: usize,
    /// The probes per second while all origins are healthy.
    pub probes_per_s: f64,
    /// The number of distinct /24 or /64 networks that contain the checks' fixed addresses.
    pub networks: usize,
    /// The number of distinct host names, which the agent resolves at run time.
    pub names: usize,
    /// The number of checks with `addresses = "each"`. The other fields count each such check as if
    /// it had one address.
    pub per_address: usize,
    /// The checks grouped by kind and timing, with the slowest failure detection first.
    pub classes: Vec<CostClass>,
}

/// A group of checks that have the same kind and timing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct CostClass {
    /// The worst-case time from an origin's failure until every table shows Down, in milliseconds.
    /// It assumes that the failure follows a passed probe immediately, and that the POP loses no
    /// packets.
    pub fault_to_table_ms: u64,
    pub kind: &'static str,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    /// The number of failed probes that mark an origin Down.
    pub fails: u8,
    pub checks: usize,
}

impl Cost {
    /// Estimates the cost of `origins`, assuming that a verdict reaches all members within the
    /// gossip `period`.
    pub fn estimate(origins: &Origins, period: Duration) -> Self {
        let probed = origins
            .checks
            .iter()
            .filter(|(id, _)| !origins.refused.contains_key(*id));
        let (mut checks, mut per_address, mut probes_per_s) = (0, 0, 0.0);
        let mut networks = BTreeSet::new();
        let mut names = BTreeSet::new();
        let mut classes: BTreeMap<CostClass, usize> = BTreeMap::new();
        for (id, spec) in probed {
            checks += 1;
            per_address += usize::from(origins.template(*id).is_some());
            probes_per_s += 1.0 / spec.interval.as_secs_f64();
            *classes.entry(cost_class_for(spec, period)).or_default() += 1;
            if let Some(name) = &spec.name {
                names.insert(name.clone());
                continue;
            }
            let ip = spec.target.ip().to_canonical();
            let bits = if ip.is_ipv4() {
                NETWORK_BITS_V4
            } else {
                NETWORK_BITS_V6
            };
            networks.insert(Network::new(ip, bits).to_string());
        }
        let mut classes: Vec<_> = classes
            .into_iter()
            .map(|(class, checks)| CostClass { checks, ..class })
            .collect();
        classes.reverse();
        Self {
            checks,
            probes_per_s,
            networks: networks.len(),
            names: names.len(),
            per_address,
            classes,
        }
    }
}

fn cost_class_for(spec: &CheckSpec, period: Duration) -> CostClass {
    let fails = match spec.rule {
        HealthRule::RiseFall { fall, .. } => fall,
        HealthRule::Window {
            window, threshold, ..
        } => window - threshold + 1,
    };
    let ms = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    CostClass {
        fault_to_table_ms: ms(worst_case_detection_time(spec, fails, period)),
        kind: spec.kind_key(),
        interval_ms: ms(spec.interval),
        timeout_ms: ms(spec.timeout),
        fails,
        checks: 0,
    }
}

/// Returns the worst-case time from an origin's failure until every table shows Down.
///
/// The first probe may be a full interval away. Each failed probe except the last is followed by
/// another after the fast interval, or at its next free tick with a sliding window. The last probe and the second opinion may
/// each take the full timeout. The verdict then needs one gossip `period` to reach all members.
fn worst_case_detection_time(spec: &CheckSpec, fails: u8, period: Duration) -> Duration {
    let fast = spec.fast_interval.unwrap_or(spec.interval);
    let between = match spec.rule {
        HealthRule::RiseFall { .. } => spec.timeout + fast,
        HealthRule::Window { .. } => timeout_period(fast, spec.timeout),
    };
    let opinion = OwnershipConfig::default().opinion_deadline(spec.timeout, false);
    spec.interval + between * u32::from(fails.saturating_sub(1)) + spec.timeout + opinion + period
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use watchfire_probe_core::CheckDraft;

    use super::*;

    #[test]
    fn detection_time_covers_failed_probes_timeout_and_second_opinion() {
        let spec = CheckDraft {
            interval: Duration::from_secs(1),
            timeout: Duration::from_millis(500),
            ..CheckDraft::tcp(([192, 0, 2, 1], 80).into())
        }
        .build()
        .unwrap();
        let period = Duration::from_millis(200);
        let ms =
            |spec: &CheckSpec, fails| worst_case_detection_time(spec, fails, period).as_millis();
        assert_eq!(ms(&spec, 3), 1_000 + 2 * 1_500 + 500 + 650 + 200);
        let fast = CheckDraft {
            fast_interval: Some(Duration::from_millis(600)),
            ..spec.to_draft()
        }
        .build()
        .unwrap();
        assert_eq!(ms(&fast, 3), 1_000 + 2 * 1_100 + 500 + 650 + 200);
        for (timeout, between) in [(1_000, 2_000), (2_000, 3_000), (9_500, 10_500)] {
            let mut slow = spec.to_draft();
            slow.timeout = Duration::from_millis(timeout);
            let expected = 1_000 + 2 * between + timeout + (timeout + 150) + 200;
            assert_eq!(ms(&slow.build().unwrap(), 3), u128::from(expected));
        }

        let other = CheckDraft {
            target: ([192, 0, 2, 2], 80).into(),
            ..spec.to_draft()
        }
        .build()
        .unwrap();
        let mut origins = Origins::default();
        for spec in [spec, fast, other] {
            origins.checks.insert(spec.id(), Arc::new(spec));
        }
        let cost = Cost::estimate(&origins, period);
        assert_eq!((cost.checks, cost.networks), (3, 1));
        assert!((cost.probes_per_s - 3.0).abs() < 1e-9);
        let counts: Vec<_> = cost.classes.iter().map(|class| class.checks).collect();
        assert_eq!(counts, [2, 1]);
    }
}
