//! Where named origins are, and what each server knows of it: addresses that change every two
//! seconds, and servers whose resolvers are behind by as much as each likes.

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

/// A name is at one of its two addresses for so long, and then at the other.
const TURN_US: u64 = 2 * SECOND_US;

/// No server's resolver is further behind.
const BEHIND_US: u64 = 10 * SECOND_US;

/// Who has moved still answers at the old addresses for so long: until the last resolver
/// has heard of it, and everybody has asked.
pub(crate) const GRACE_US: u64 = BEHIND_US + 10 * SECOND_US;

/// What the DNS says, and which addresses answer.
#[derive(Debug)]
pub(crate) struct Dns {
    /// By name: the check.
    pub(crate) names: BTreeMap<String, u32>,
    /// All resolvers are.
    pub(crate) is_dead: bool,
    /// When `is_dead` last changed.
    pub(crate) changed_us: u64,
    /// When all origins moved for good.
    pub(crate) moved_us: Option<u64>,
}

/// What one server knows of names.
#[derive(Debug)]
pub(crate) struct Resolving {
    pub(crate) names: Cache,
    pub(crate) book: CheckAddresses,
    pub(crate) origins: Origins,
    pub(crate) behind_us: u64,
    /// Where its probe threads were told to probe each check.
    pub(crate) at: Vec<Option<IpAddr>>,
}

impl Dns {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            names: (0..options.checks as u32)
                .map(|check| (name(check).to_string(), check))
                .collect(),
            is_dead: false,
            changed_us: 0,
            moved_us: None,
        }
    }

    /// Where a name was at that time.
    pub(crate) fn address(&self, check: u32, at_us: u64) -> IpAddr {
        let turn = at_us / TURN_US + u64::from(check);
        let moved = self.moved_us.is_some_and(|moved_us| moved_us <= at_us);
        place(check, moved, turn.is_multiple_of(2))
    }

    /// Whether an origin answers at this address.
    pub(crate) fn answers(&self, check: u32, address: IpAddr, now_us: u64) -> bool {
        let left = self
            .moved_us
            .is_some_and(|at_us| at_us + GRACE_US <= now_us);
        !left
            || [true, false]
                .map(|turn| place(check, true, turn))
                .contains(&address)
    }
}

impl Resolving {
    pub(crate) fn new(options: &Options, rng: &mut SeededRng) -> Self {
        let second = Duration::from_secs(1);
        Self {
            names: Cache::new(CacheConfig::new(ResolveConfig {
                ttl_min: second,
                ttl_max: second * 300,
                missing_after: second * 30,
            })),
            book: CheckAddresses::default(),
            origins: Origins::default(),
            behind_us: rng.below(BEHIND_US),
            at: vec![None; options.checks],
        }
    }
}

/// The name of a check's origin.
pub(crate) fn name(check: u32) -> HostName {
    HostName::parse(&format!("origin-{check}.example")).expect("it is one")
}

/// One of two addresses of a check's origin, before or after it moved.
fn place(check: u32, moved: bool, turn: bool) -> IpAddr {
    let which = u32::from(moved) << 23 | u32::from(turn) << 22;
    Ipv4Addr::from_bits((10 << 24) | which | check).into()
}
