//! `GET /v1/screen`, the incremental view behind `watchfire top` and the status page.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use watchfire_table::{Flags, TableVerdict};

use crate::events::Record;
use crate::overrides::{OverrideStatus, OverridesStatus};
use crate::status::{Braked, Latency, MemberStatus};

/// The query parameters of `GET /v1/screen`, which identify the state that the client already has.
#[derive(Clone, Debug, Default, Deserialize, IntoParams, PartialEq, Serialize)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct ScreenQuery {
    /// The `life` field of the previous response. Omit this parameter in the first request.
    #[serde(rename = "life", skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The `version` field of the previous response.
    pub version: u64,
    /// The `last` field of the previous response.
    pub last: u64,
    /// If true, the agent waits up to two seconds for a change before it responds (long polling).
    pub follow: bool,
}

/// A full or incremental update of the data that `watchfire top` and the status page display.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct Screen {
    /// An identifier that changes when the agent restarts. Two `version` values are comparable only
    /// if they have the same identifier.
    #[serde(rename = "life")]
    pub instance: String,
    /// The version of the origin list. Pass this value in the next request to receive only later
    /// changes.
    pub version: u64,
    /// True if `origins` contains the full list, and false if it contains only the changes since
    /// the requested version.
    #[serde(rename = "whole")]
    pub is_complete: bool,
    /// The new or changed origins, in no particular order.
    pub origins: Rows,
    /// The names of the origins that were removed since the requested version.
    #[serde(rename = "gone")]
    pub removed: Vec<String>,
    /// The number of origins that were omitted because the response is limited in size. Origins
    /// that are Up are omitted first.
    pub left_out: usize,
    /// True if the agent is still updating the heartbeat of its shared-memory table.
    #[serde(rename = "fresh")]
    pub is_table_fresh: bool,
    /// The most recent transitions after the requested `last` sequence number, oldest first.
    pub events: Vec<Record>,
    /// The sequence number of the latest transition. Pass this value in the next request.
    pub last: u64,
    /// A summary of this agent and the POP.
    pub pop: AgentSummary,
    /// The delay between the scheduled and the actual start of this agent's probes, since the agent
    /// started.
    pub lateness: Latency,
    /// The current time on this agent's clock, in Unix milliseconds.
    pub now_ms: u64,
    /// The time that the client should wait before its next request, in milliseconds. The value is
    /// 0 unless too many clients are already long polling.
    pub again_ms: u64,
}

/// A list of origins in columnar form. Except in `reasons` and `owners`, the elements at the same
/// index describe the same origin.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct Rows {
    /// The name of each origin.
    pub name: Vec<String>,
    /// The verdict of each origin: 0 for unknown, 1 for up, 2 for down and 3 for draining.
    pub verdict: Vec<u8>,
    /// A bit mask for each origin. The bits are 1 (set by an override), 2 (carried over from the
    /// previous check definition), 4 (frozen) and 8 (degraded).
    pub flags: Vec<u8>,
    /// The reason for each origin's verdict, as an index into `reasons`.
    pub reason: Vec<u16>,
    /// The member that decided each origin's verdict, as an index into `owners`.
    pub owner: Vec<u16>,
    /// The time at which each origin's verdict last changed, in Unix milliseconds.
    pub since_ms: Vec<u64>,
    /// The duration of the probe that decided each origin's verdict, in microseconds.
    pub latency_us: Vec<u32>,
    /// The reason keys that the `reason` column refers to.
    pub reasons: Vec<String>,
    /// The member names that the `owner` column refers to. An empty name means that the origin has
    /// no owner.
    pub owners: Vec<String>,
}

impl Rows {
    /// Iterates over the origins. Skips a row that has a missing column, an unknown verdict or an
    /// invalid index.
    pub fn iter(&self) -> impl Iterator<Item = RowRef<'_>> {
        self.name.iter().enumerate().filter_map(|(at, name)| {
            Some(RowRef {
                name,
                verdict: TableVerdict::from_code(*self.verdict.get(at)?)?,
                flags: Flags(*self.flags.get(at)?),
                reason: self.reasons.get(usize::from(*self.reason.get(at)?))?,
                owner: self.owners.get(usize::from(*self.owner.get(at)?))?,
                since_ms: *self.since_ms.get(at)?,
                latency_us: *self.latency_us.get(at)?,
            })
        })
    }
}

/// One origin of [`Rows`].
#[derive(Clone, Copy, Debug)]
pub struct RowRef<'a> {
    /// The origin's name.
    pub name: &'a str,
    /// The origin's current verdict.
    pub verdict: TableVerdict,
    /// The flags of the table entry.
    pub flags: Flags,
    /// The reason key for the verdict, such as `connect_refused`.
    pub reason: &'a str,
    /// The name of the member that decided the verdict; empty if there is none.
    pub owner: &'a str,
    /// When the verdict was decided, in Unix milliseconds.
    pub since_ms: u64,
    /// The duration of the deciding probe, in microseconds.
    pub latency_us: u32,
}

/// A summary of this agent and the POP.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
#[schema(as = Glance)]
pub struct AgentSummary {
    /// The Watchfire version that this agent runs.
    pub version: String,
    /// This agent's member name (`node.name`).
    pub node: String,
    /// The time since this agent started, in seconds.
    pub uptime_s: u64,
    /// True if this agent is draining, which means that it hands its checks over to other members.
    pub draining: bool,
    /// The state of the brake, which withholds new Down verdicts during a mass failure. The value
    /// is null if the brake is not engaged on this agent.
    pub braked: Option<Braked>,
    /// The reason that this agent cannot run probes (`ended`, `stuck` or `failing`), or null if its
    /// probe threads are healthy.
    pub prober_ailment: Option<String>,
    /// The number of distinct checks that are configured on this agent.
    pub checks: usize,
    /// The members of the POP, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The active evictions of members from the POP.
    pub evictions: Vec<OverrideStatus>,
    /// The eviction of this agent, or null if this agent is not evicted.
    pub evicted: Option<OverrideStatus>,
    /// A summary of the POP's overrides.
    pub overrides: OverridesStatus,
    /// The most recent active overrides of origins, up to 200. The counts in `overrides` include
    /// all active overrides.
    #[serde(rename = "given")]
    pub recent_overrides: Vec<OverrideStatus>,
    /// This server's own view of the origins, where it differs from the POP's.
    #[serde(default)]
    pub local: crate::LocalStatus,
}
