//! The response of `GET /v1/status`, which `watchfire status --json` prints.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::overrides::{OverrideStatus, OverridesStatus};

/// The status of one agent and its view of the POP.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct Status {
    /// The Watchfire version that this agent runs.
    pub version: String,
    /// This agent's member name (`node.name`).
    pub node: String,
    /// The name of the POP (`node.pop`). The field is absent if the POP has no name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pop: Option<String>,
    /// This agent's member ID, which is a hash of its name, as 16 hexadecimal digits.
    pub node_id: String,
    /// This agent's epoch, which is a number that increases each time the agent starts.
    pub epoch: u64,
    /// The time since this agent started, in seconds.
    pub uptime_s: u64,
    /// True if this agent is draining, which means that it hands its checks over to other members.
    pub draining: bool,
    /// The state of the brake, which withholds new Down verdicts during a mass failure. The value
    /// is null if the brake is not engaged on this agent.
    pub braked: Option<Braked>,
    /// The members of the POP, including this agent, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The number of origins that are configured on this agent. A group of service discovery is not
    /// counted in addition to its targets.
    pub origins: usize,
    /// The number of distinct checks that are configured on this agent. Origins with identical
    /// definitions share one check.
    pub checks: usize,
    /// The number of checks that this agent cannot probe, because its address policy denies them or
    /// its host lacks a required interface, address or permission.
    pub checks_refused: usize,
    /// The number of checks that this agent currently probes.
    pub checks_probed: usize,
    /// The number of origins that are Up.
    pub up: usize,
    /// The number of origins that are Down.
    pub down: usize,
    /// The number of origins whose verdict is Unknown.
    pub unknown: usize,
    /// The number of origins that an operator has set to draining.
    #[serde(default)]
    pub origins_draining: usize,
    /// The number of origins whose verdict is set by an operator's override.
    #[serde(default)]
    pub origins_forced: usize,
    /// The number of origins that an override marks Up although their checks report Down.
    #[serde(default)]
    pub origins_forced_over_down: usize,
    /// True if `gossip.join` lists the address of at least one other agent.
    #[serde(default)]
    pub joins_others: bool,
    /// The names of the reference addresses, which the POP probes to test its own uplink.
    #[serde(default)]
    pub references: Vec<String>,
    /// A summary of the POP's overrides.
    #[serde(default)]
    pub overrides: OverridesStatus,
    /// The active evictions of members from the POP.
    #[serde(default)]
    pub evictions: Vec<OverrideStatus>,
    /// The eviction of this agent, or null if this agent is not evicted.
    #[serde(default)]
    pub evicted: Option<OverrideStatus>,
    /// A hash of the replicated verdicts. All members report the same hash once replication has
    /// converged.
    pub digest: String,
    /// The number of replicated verdict records that this agent stores. The number includes records
    /// from previous owners that have not been garbage-collected yet.
    #[serde(default)]
    pub slots: usize,
    /// The number of concurrency slots in use by running probes and idle keep-alive connections.
    pub places_used: u64,
    /// The number of checks that are due and are waiting for a free concurrency slot.
    pub places_waiting: u64,
    /// The current length of the probe intervals, in percent of their configured length. The value
    /// is 100 on schedule and higher while the agent is overloaded.
    #[serde(default)]
    pub interval_stretch_percent: u32,
    /// The CPU time that the gossip thread has used since the agent started, in microseconds.
    #[serde(default)]
    pub gossip_cpu_us: u64,
    /// The I/O backend of the probe threads: `io_uring` or `epoll`.
    pub backend: String,
    /// The path of the shared-memory table file.
    pub table: String,
    /// The time at which the active configuration was loaded, in Unix milliseconds.
    pub config_loaded_ms: u64,
    /// The error message if the agent rejected all or part of the last reload, and otherwise null.
    pub config_error: Option<String>,
    /// The origins files whose current content the agent has rejected. The list also includes the
    /// control plane and each followed proxy if the last fetch from it failed or was rejected.
    pub files_held: Vec<HeldStatus>,
    /// The number of origins that were added to this agent through the admin API.
    #[serde(default)]
    pub origins_added: usize,
    /// The state of the control plane from which this agent fetches origins, or null if none is
    /// configured.
    #[serde(default)]
    pub origins_remote: Option<RemoteStatus>,
    /// The state of each source that this agent polls for origins: the control plane and the
    /// followed proxies.
    #[serde(default)]
    pub origin_sources: Vec<SourceStatus>,
    /// One warning for each converted origins file whose source has changed since the conversion.
    #[serde(default)]
    pub outdated_snapshots: Vec<String>,
    /// The origins that this server's proxy has kept reporting for at least a minute although their
    /// checks pass. The list has at most 20 names.
    #[serde(default)]
    pub reported_while_up: Vec<String>,
    /// This server's own view of the origins, where it differs from the POP's.
    #[serde(default)]
    pub local: crate::LocalStatus,
    /// The `watchfire sync` processes on this server that have sent a heartbeat to this agent.
    #[serde(default)]
    pub sync_processes: Vec<SyncStatus>,
    /// The proxy integrations on this server that have sent a heartbeat in the last 10 s.
    #[serde(default)]
    pub integrations: Vec<IntegrationStatus>,
    /// The value of each counter since the agent started, keyed by counter name.
    pub counters: BTreeMap<String, u64>,
    /// Summaries of the probe timing histograms. The key `lateness` holds the scheduling delay, and
    /// keys such as `http_connect` hold the duration of one phase of one check kind.
    pub latencies: BTreeMap<String, Latency>,
    /// The live members grouped by their set of configured checks, with the newest configuration
    /// first.
    pub generations: Vec<Generation>,
    /// The gossip encryption keys that this agent and the other members have loaded.
    pub keys: KeysStatus,
    /// The expiry time of each origin's TLS certificate, in Unix milliseconds, keyed by origin
    /// name. The object covers the origins that this agent probes, up to the 1,000 that expire
    /// first.
    #[serde(default)]
    pub certificates: BTreeMap<String, u64>,
    /// The number of checks that are omitted from `certificates` because of its size limit.
    #[serde(default)]
    pub certificates_left_out: usize,
    /// A summary of DNS resolution for the host names that checks use.
    #[serde(default)]
    pub names: NamesStatus,
    /// The reason that this agent cannot run probes (`ended`, `stuck` or `failing`), or null if its
    /// probe threads are healthy.
    pub prober_ailment: Option<String>,
}

/// The state of the control plane, which is the HTTP service from which the agent fetches origins.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct RemoteStatus {
    /// The URL from which the agent fetches origins.
    pub url: String,
    /// The number of active origins that came from the control plane.
    pub origins: usize,
    /// The time of the last successful fetch, in Unix milliseconds, or null if no fetch has
    /// succeeded since the agent started.
    pub answered_ms: Option<u64>,
}

/// The state of a control plane or proxy that the agent polls for origins.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct SourceStatus {
    /// The kind of source: `remote`, `haproxy` or `envoy`, or `file` for a followed configuration.
    pub kind: String,
    /// The URL of the control plane, or the kind of the proxy and its socket or files.
    pub source: String,
    /// The number of active origins that came from the source. Each target or server counts once.
    pub origins: usize,
    /// The time of the last successful fetch, in Unix milliseconds, or null if no fetch has
    /// succeeded since the agent started.
    pub answered_ms: Option<u64>,
    /// The number of targets or servers in the last valid response that did not become origins.
    pub skipped: usize,
    /// The causes for up to 20 skipped targets or servers, followed by warnings about the response.
    pub notices: Vec<String>,
}

/// The state of a proxy module or a `watchfire sync` process, as a reader of the table.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct IntegrationStatus {
    /// The integration's description of itself.
    pub name: String,
    /// The number of the proxy's servers that the integration manages.
    pub servers: usize,
    /// The number of those servers to which an origin's verdict applies.
    pub matched: usize,
    /// Up to 10 servers of your own proxy that match no origin.
    #[serde(default)]
    pub unmatched: Vec<String>,
    /// The reason why the integration does not work, such as a stale table, or null.
    pub problem: Option<String>,
    /// The servers whose own check contradicts their verdict.
    #[serde(default)]
    pub disputes: Vec<Dispute>,
    /// The ID of the integration's user if the agent does not accept its reports, or else null.
    #[serde(default)]
    pub untrusted_user: Option<u32>,
    /// A limitation that the integration reports about itself, or null.
    #[serde(default)]
    pub notice: Option<String>,
    /// The kind of proxy, such as `nginx`, or null if it is unknown. It is `own` for your own proxy, if that
    /// announces addresses.
    #[serde(default)]
    pub kind: Option<String>,
    /// True if the integration only compares the verdicts with the proxy's own checks.
    #[serde(default)]
    pub dry_run: bool,
    /// True if the integration belongs to a VCL that is loaded, but not active.
    #[serde(default)]
    pub standby: bool,
    /// The probes of the proxy's own checks, or null if the integration does not report them.
    #[serde(default)]
    pub own_probes: Option<crate::OwnProbes>,
    /// For Varnish, the backends of each pool that has no usable origin.
    #[serde(default)]
    pub empty_pools: Vec<String>,
    /// Up to 200 pools that have taken removed servers back within the last 10 s.
    #[serde(default)]
    pub returned: Vec<ReturnedServers>,
}

/// The servers that a pool uses although it would otherwise remove them.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct ReturnedServers {
    /// The pool's name.
    pub pool: String,
    /// The number of those servers.
    pub servers: usize,
    /// `strained` if a remaining server is unusually late or failing, or `unavailable` if the proxy has taken
    /// all remaining servers out or they are full.
    pub reason: String,
}

/// A lasting difference between a converted check and the proxy's own check.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct Dispute {
    /// The proxy's name for the server.
    pub server: String,
    /// The table entry that the server matches.
    pub origin: String,
    /// The result of the proxy's own check.
    pub proxy: String,
    /// Watchfire's verdict and its reason.
    pub watchfire: String,
}

/// The state of a `watchfire sync` process, which applies the verdicts to a proxy.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct SyncStatus {
    /// The path of the proxy's runtime socket.
    pub socket: String,
    /// The state of the process: `working`, `failing` if it cannot apply the verdicts, `silent` if
    /// it hangs or has crashed, or `stopped` after an orderly exit.
    pub state: String,
    /// The problem that the process last reported, or null.
    pub problem: Option<String>,
    /// The time since the last heartbeat of the process, in seconds.
    pub heartbeat_age_s: u64,
}

/// An origins file or control plane whose current content the agent has not applied.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct HeldStatus {
    /// The path of the origins file, or the URL of the control plane.
    pub file: String,
    /// The error message that explains why the agent has not applied the content.
    #[serde(rename = "why")]
    pub error: String,
    /// The time at which the problem began, in Unix milliseconds.
    pub since_ms: u64,
    /// True if the agent continues to use the last valid content of this file or control plane.
    pub has_last_good: bool,
}

/// The state of an engaged brake. While the brake is engaged, the agent does not mark further
/// origins Down.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct Braked {
    /// The time since the brake engaged, in seconds.
    pub for_s: u64,
    /// The number of failing checks that this agent has not marked Down because of the brake.
    pub held: usize,
}

/// The gossip encryption keys that this agent and the other members have loaded.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct KeysStatus {
    /// The ID of the key with which this agent encrypts gossip, or null if gossip is not encrypted.
    pub seals: Option<u32>,
    /// The IDs of the keys with which this agent can decrypt gossip.
    pub opens: Vec<u32>,
    /// One entry for each key that at least one live member has loaded.
    #[serde(default)]
    pub known: Vec<KeyStatus>,
    /// The key IDs that each dead member last reported, keyed by member name. A dead member may
    /// still use those keys when it rejoins.
    #[serde(default)]
    pub dead: BTreeMap<String, Vec<u32>>,
}

/// One gossip encryption key and the members that have loaded it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct KeyStatus {
    /// The key's ID.
    pub key: u32,
    /// The names of the live members that encrypt gossip with this key.
    pub seals: Vec<String>,
    /// The names of the live members that can decrypt gossip with this key, including the members
    /// that encrypt with it.
    pub opens: Vec<String>,
}

/// A summary of a latency histogram.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct Latency {
    /// The number of recorded values.
    pub count: u64,
    /// The median (p50), in microseconds.
    pub p50_us: u64,
    /// The 99th percentile (p99), in microseconds.
    pub p99_us: u64,
    /// The largest recorded value, in microseconds.
    pub max_us: u64,
}

/// One member of the POP, as seen by this agent.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct MemberStatus {
    /// The member's name (`node.name`).
    pub name: String,
    /// The member's gossip address, as an IP address and port.
    pub addr: String,
    /// The member's state: `alive`, `suspect`, `dead` or `left`.
    pub state: String,
    /// The member's relative weight in the distribution of checks. A member with twice the capacity
    /// owns about twice as many checks.
    pub capacity: u16,
    /// True if the member is draining, which means that it hands its checks over to other members.
    pub draining: bool,
    /// True if the member is withholding new Down verdicts because its brake is engaged.
    pub braked: bool,
    /// True if the member is able to run probes.
    pub prober_healthy: bool,
    /// The member's epoch, which is a number that increases each time its agent starts.
    pub epoch: u64,
    /// The offset of the member's clock from the median of the POP's clocks, in milliseconds. The
    /// value is null until the member has answered a ping from this agent.
    #[serde(default)]
    pub clock_off_ms: Option<i64>,
    /// The time since the member last answered a direct ping from this agent, in milliseconds, or
    /// null if it has never answered one.
    #[serde(default)]
    pub answered_ms_ago: Option<u64>,
    /// The time since the member has left or was declared dead, in milliseconds. The field is absent for other members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone_ms_ago: Option<u64>,
    /// The highest gossip protocol that the member advertises. A value below 7 means that the
    /// member's release is too old for this agent.
    #[serde(default)]
    pub protocol: Option<u8>,
}

/// A group of live members that have the same set of configured checks.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct Generation {
    /// A hash of the set of checks, shortened to 8 hexadecimal digits.
    pub digest: String,
    /// The time since this agent first saw a member with this set of checks, in seconds.
    pub for_s: u64,
    /// The names of the members that have this set of checks.
    pub members: Vec<String>,
}

/// A summary of DNS resolution for the host names that checks use.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct NamesStatus {
    /// The number of distinct host names that checks use.
    pub names: usize,
    /// The number of host names that this agent resolves only on demand, because other members are
    /// responsible for probing them.
    #[serde(default)]
    pub idle: usize,
    /// The number of host names that this agent needs to resolve but has no IP address for.
    pub without_address: usize,
    /// The number of host names whose last DNS lookup failed. The agent continues to use their
    /// previous addresses.
    pub failing: usize,
    /// Up to ten of the host names that failed to resolve or have no IP address.
    pub shown: Vec<String>,
}
