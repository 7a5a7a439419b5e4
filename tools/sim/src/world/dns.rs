//! Simulates DNS for origins that are addressed by name. The addresses change every two seconds,
//! and each host's resolver lags by a random time.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use watchfire_host::Origins;
use watchfire_host::dns::check_addresses::CheckAddresses;
use watchfire_host::dns::{Cache, CacheConfig};
use watchfire_host::resolve::ResolveConfig;
use watchfire_probe_core::HostName;
use watchfire_testkit::SeededRng;

use crate::clock::SECOND_US;
use crate::options::Options;

/// The period at which a name alternates between its two addresses.
const ROTATION_US: u64 = 2 * SECOND_US;

/// The maximum lag of a host's resolver.
const LAG_MAX_US: u64 = 10 * SECOND_US;

/// The time for which a moved origin still responds at its old addresses. It covers the maximum
/// resolver lag and the time for every agent to query again.
pub(crate) const GRACE_US: u64 = LAG_MAX_US + 10 * SECOND_US;

/// The state of the simulated DNS, which determines the addresses of the origins.
#[derive(Debug)]
pub(crate) struct Dns {
    /// The index of the check for each host name.
    pub(crate) names: BTreeMap<String, u32>,
    /// Whether all resolvers are failing.
    pub(crate) is_dead: bool,
    /// The time at which `is_dead` last changed.
    pub(crate) changed_us: u64,
    /// The time at which all origins moved to new addresses permanently.
    pub(crate) moved_us: Option<u64>,
}

/// The name resolution state of one host.
#[derive(Debug)]
pub(crate) struct HostResolver {
    pub(crate) names: Cache,
    pub(crate) addresses_by_check: CheckAddresses,
    pub(crate) origins: Origins,
    pub(crate) lag_us: u64,
    /// The address at which the host's probe thread was instructed to probe each check.
    pub(crate) at: Vec<Option<IpAddr>>,
}

impl Dns {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            names: (0..options.checks as u32)
                .map(|check| (origin_host_name(check).to_string(), check))
                .collect(),
            is_dead: false,
            changed_us: 0,
            moved_us: None,
        }
    }

    /// Returns the address to which the name of `check` resolved at `at_us`.
    pub(crate) fn address_at(&self, check: u32, at_us: u64) -> IpAddr {
        let rotation = at_us / ROTATION_US + u64::from(check);
        let moved = self.moved_us.is_some_and(|moved_us| moved_us <= at_us);
        candidate_address(check, moved, rotation.is_multiple_of(2))
    }

    /// Returns whether the origin of `check` responds at `address`.
    pub(crate) fn is_reachable_at(&self, check: u32, address: IpAddr, now_us: u64) -> bool {
        let left = self
            .moved_us
            .is_some_and(|at_us| at_us + GRACE_US <= now_us);
        !left
            || [true, false]
                .map(|rotation| candidate_address(check, true, rotation))
                .contains(&address)
    }
}

impl HostResolver {
    pub(crate) fn new(options: &Options, rng: &mut SeededRng) -> Self {
        let second = Duration::from_secs(1);
        Self {
            names: Cache::new(CacheConfig::new(ResolveConfig {
                ttl_min: second,
                ttl_max: second * 300,
                missing_after: second * 30,
            })),
            addresses_by_check: CheckAddresses::default(),
            origins: Origins::default(),
            lag_us: rng.below(LAG_MAX_US),
            at: vec![None; options.checks],
        }
    }
}

/// Returns the host name of the origin of `check`.
pub(crate) fn origin_host_name(check: u32) -> HostName {
    HostName::parse(&format!("origin-{check}.example")).expect("the host name is valid")
}

/// Returns one of the four addresses of the origin of `check`. `moved` selects the old or the new
/// pair of addresses, and `rotation` selects one address of the pair.
fn candidate_address(check: u32, moved: bool, rotation: bool) -> IpAddr {
    let which = u32::from(moved) << 23 | u32::from(rotation) << 22;
    Ipv4Addr::from_bits((10 << 24) | which | check).into()
}
