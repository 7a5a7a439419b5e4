//! One server's own view of the origins, where it differs from the POP's.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state that is particular to this server, such as the origins that it alone cannot reach.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct LocalStatus {
    /// The number of checks that are Down in this server's table only.
    pub checks_down: usize,
    /// The origins of those checks. The list has at most 1,000 entries, or 20 in a summary.
    pub down: Vec<LocalDown>,
    /// The address families (`IPv4`, `IPv6`) in which this server reaches practically no origin.
    pub unreachable: Vec<String>,
    /// True if this server reaches no origin while other members do. `/reachable` then returns 503.
    pub cut_off: bool,
    /// The lasting faults of this server's gossip, if there are any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gossip_faults: Vec<crate::GossipFault>,
    /// The number of checks that this agent probes only for its own table, because of those faults.
    #[serde(default)]
    pub checks_probed_privately: usize,
    /// The faults of this server that prevent measurements, if there are any. Only the status has this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_faults: Vec<crate::HostFaultStatus>,
    /// The number of checks of the local proxies' addresses, which can differ between members.
    #[serde(default)]
    pub checks_announced: usize,
    /// The number of those checks that this agent probes.
    #[serde(default)]
    pub checks_announced_probed: usize,
    /// The number of checks that are Up, but that this server's table flags as avoided.
    #[serde(default)]
    pub checks_avoided: usize,
    /// The origins of those checks. The list has the same limits as `down`.
    #[serde(default)]
    pub avoided: Vec<AvoidedOrigin>,
    /// The number of checks whose verdicts are not current here, because their local probes are not measured.
    #[serde(default)]
    pub checks_unmeasured: usize,
    /// The origins of those checks, if there are any. The list has the same limits as `down`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmeasured: Vec<UnmeasuredOrigin>,
    /// The names in `origins` that belong to groups of service discovery, if there are any. They do not count as
    /// origins. Only `/v1/screen` has this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// True if the origin has early avoidance. Only an explanation has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_avoidance: Option<bool>,
    /// The reason why a followed origin cannot have early avoidance. Only an explanation has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub avoidance_obstacle: Option<String>,
    /// The origin's last avoidances on this server, if there are any. Only an explanation has this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recent_avoidances: Vec<RecentAvoidance>,
    /// The probes per hour that the POP schedules for this agent's checks. Only the status has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled_probes_per_hour: Option<u64>,
    /// An estimate of the further probes per hour for addresses that only other members have. Only the status has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub foreign_probes_per_hour: Option<u64>,
    /// The probes per hour that all agents have sent in the last minute, for any purpose. Only the status has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured_probes_per_hour: Option<u64>,
    /// The number of this agent's checks that other members can still take over. Only the status of a draining agent has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checks_to_hand_over: Option<usize>,
    /// The names that two agents have used in the last minute, if there are any. Only the status has this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub duplicate_names: Vec<crate::DuplicateName>,
    /// Up to 16 senders of rejected gossip, the most recent first, if there are any. Only the status has this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rejected_senders: Vec<crate::RejectedSender>,
    /// The write that shows the state directory to be slow, if it is. Only the status has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slow_write: Option<crate::SlowWrite>,
    /// The problem of the history's database, if it has one. Only the status has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_problem: Option<crate::HistoryProblem>,
    /// The followed proxies, if there are any. Only the status has this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub followed: Vec<crate::FollowedProxy>,
    /// The hosts whose check Envoy's module has replaced although no shared verdict can be right for them, if there
    /// are any. Only the status has this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unchecked_hosts: Vec<crate::UncoveredServer>,
    /// The pools that this server's proxies have declared, if there are any. Only the status has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared: Option<DeclaredPools>,
    /// The totals of the running trials, if there are any. Only the status has this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trials: Vec<crate::TrialSummary>,
    /// The problems and the proxies of this server. Only `/v1/screen` and `/v1/status?overview=true` have
    /// this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overview: Option<crate::Overview>,
}

/// The pools whose checks this server's proxies have declared.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct DeclaredPools {
    /// The number of pools that have checks.
    pub pools: usize,
    /// The number of pools whose declaration the agent does not apply completely.
    pub pools_refused: usize,
    /// Those pools. The list has at most 1,000 entries.
    pub refused: Vec<RefusedPool>,
}

/// A declared pool that is invalid or over its quota, or that has a server which the agent does not probe.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct RefusedPool {
    /// The pool's name.
    pub pool: String,
    /// The pool's tenant.
    pub tenant: String,
    /// The cause and the remedy. It omits a value that may be secret.
    pub reason: String,
    /// True if the pool still has a check, such as its last valid one.
    pub has_check: bool,
}

/// An origin that is Up, but whose last probes have failed or are overdue. Proxies prefer the other
/// servers of a pool that can spare it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct AvoidedOrigin {
    /// The origin's name.
    pub origin: String,
    /// True if only this server avoids the origin.
    pub local: bool,
}

/// An origin that the local proxy has reported, and that this server cannot probe.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct UnmeasuredOrigin {
    /// The origin's name.
    pub origin: String,
    /// The IP address and port that the server cannot probe.
    pub address: String,
    /// The reason key of the last probe, such as `net_unreachable`.
    pub reason: String,
}

/// A period in which this server's table has flagged an origin as avoided.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct RecentAvoidance {
    /// The start, in Unix milliseconds.
    pub began_ms: u64,
    /// The end, or null while the avoidance lasts.
    pub ended_ms: Option<u64>,
    /// True if only this server began to avoid the origin.
    pub local: bool,
    /// The evidence for people, worded to follow "because".
    pub cause: String,
}

/// An origin with a check that is Down in this server's table only.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct LocalDown {
    /// The origin's name.
    pub origin: String,
    /// The name of the server that cannot reach the origin.
    pub node: String,
    /// The IP address and port that the server fails to reach.
    pub address: String,
    /// The server's source address for those probes, before any NAT, or `unknown`.
    pub source: String,
    /// The reason key for the failure, such as `connect_timeout`.
    pub reason: String,
    /// The time at which the check became Down on this server, in Unix milliseconds.
    pub since_ms: u64,
}
