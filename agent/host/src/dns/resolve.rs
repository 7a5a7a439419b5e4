//! The addresses of a name, and the settings and counters of the resolver.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::HostName;
use watchfire_wire::Time;

/// The host names to resolve, each with the tenant that its DNS queries count against.
pub type NameTenants = BTreeMap<HostName, Arc<str>>;

/// The maximum number of addresses that are used for one host name. Backup addresses have a
/// separate limit of the same size. The numerically lowest addresses are kept, and the rest are
/// counted in [`Resolution::left_out`].
pub const ADDRESSES: usize = 128;

/// The longest delay before a failing or missing name is queried again.
pub(crate) const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// The limits on how long DNS answers are cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolveConfig {
    /// The minimum cache time. Shorter TTLs are raised to this value.
    pub ttl_min: Duration,
    /// The maximum cache time. Longer TTLs are reduced to this value.
    pub ttl_max: Duration,
    /// How long a host name keeps its last addresses after DNS starts to report that it has none.
    pub missing_after: Duration,
}

/// The current result of resolving one host name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resolution {
    /// The preferred addresses in ascending order, IPv4 first. The port is 0 unless the address
    /// comes from an SRV record.
    pub addresses: Arc<[SocketAddr]>,
    /// The addresses that clients try after the preferred ones, in order, such as the targets of
    /// less preferred SRV priorities.
    pub backups: Arc<[SocketAddr]>,
    /// The number of addresses that were dropped because they exceed [`ADDRESSES`].
    pub left_out: usize,
    /// The time at which `addresses` last changed.
    pub since: Time,
    /// The time since which DNS has reported that the name has no address, or `None` if it has one.
    pub missing: Option<Time>,
    /// The cause of the failure, if the last query failed.
    pub failing: Option<Arc<str>>,
    /// A description of the first SRV target that has no address, including the cause.
    pub unresolved_target: Option<Arc<str>>,
    /// Where the addresses came from: the hosts file, or the name with a search domain appended.
    /// `None` if DNS resolved the name as written.
    pub source: Option<Arc<str>>,
    /// Whether an outstanding DNS answer may still add addresses.
    pub is_pending: bool,
    /// Whether this member has stopped refreshing the name, in which case the addresses must not be
    /// probed.
    pub is_idle: bool,
}

/// A name whose resolution has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameChange {
    /// The host name that was resolved.
    pub name: HostName,
    /// The name's new resolution.
    pub known: Resolution,
}

/// Counters of DNS queries and their results since the resolver started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryCounters {
    /// The number of queries sent, not counting retransmissions.
    pub queries: u64,
    /// The number of queries that timed out or returned an error.
    pub failed: u64,
    /// The number of negative answers for names that have no address.
    pub missing: u64,
    /// The number of answers that changed a name's addresses.
    pub changed: u64,
}

/// Sorts `addresses`, so that all members choose the same ones, and truncates them to
/// [`ADDRESSES`]. Also returns how many were dropped.
pub(crate) fn keep_lowest_addresses(mut addresses: Vec<SocketAddr>) -> (Vec<SocketAddr>, usize) {
    // Convert IPv4-mapped addresses to IPv4, so that they are deduplicated and sort first.
    for address in &mut addresses {
        address.set_ip(address.ip().to_canonical());
    }
    addresses.sort_unstable();
    addresses.dedup();
    let left_out = addresses.len().saturating_sub(ADDRESSES);
    addresses.truncate(ADDRESSES);
    (addresses, left_out)
}
