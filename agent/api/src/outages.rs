//! The request and the response of `GET /v1/outages`, which `watchfire outages --json` prints.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The query parameters of `GET /v1/outages`.
#[derive(Clone, Debug, Default, Deserialize, IntoParams, PartialEq, Eq, Serialize)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct OutagesQuery {
    /// The start of the period, in Unix milliseconds. By default, the period starts with the record.
    pub since_ms: u64,
    /// The end of the period, in Unix milliseconds. By default, the period ends now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// Returns only origins whose name matches this glob pattern, such as `shop-*`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// If true, the agent reads only its own history and sends no request to other members.
    pub local: bool,
    /// The maximum number of outages, of origins and of pools to return. The default is 1,000 and
    /// the upper limit is 10,000. The response has the newest outages and the worst origins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// The number of outages to skip, for paging. Keep `until_ms` the same for all pages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<usize>,
}

/// The outages of a period, and their summary.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct OutageReport {
    /// The start of the period, in Unix milliseconds. It is never before the start of the record.
    pub since_ms: u64,
    /// The end of the period, in Unix milliseconds. It is never in the future.
    pub until_ms: u64,
    /// The parts of the period that at least one of `servers` recorded, oldest first.
    pub recorded: Vec<RecordedRange>,
    /// The names of the members whose histories were read, sorted.
    pub servers: Vec<String>,
    /// The members whose histories are missing. Outages that only they saw are not listed.
    pub unanswered: Vec<UnansweredMember>,
    /// The outages that overlap the period, oldest first.
    pub outages: Vec<Outage>,
    /// The number of outages that `limit` and `offset` exclude from `outages`. The summaries count them.
    pub outages_omitted: usize,
    /// The groups of outages that began together, oldest first.
    pub groups: Vec<OutageGroup>,
    /// The summary of each origin that has an outage, sorted by descending downtime.
    pub origins: Vec<OutageSummary>,
    /// The number of origins that `limit` excludes from `origins`.
    pub origins_omitted: usize,
    /// The summary of each configured pool that has an outage, sorted by descending downtime. A pool
    /// is omitted unless `name` matches all its origins.
    pub pools: Vec<OutageSummary>,
    /// The members whose matching entries may be missing, because of the size limit of the
    /// history or of a response, or because of a damaged or full disk.
    pub truncated: Vec<String>,
}

/// A period during which an agent was running and recording.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct RecordedRange {
    /// The start, in Unix milliseconds.
    pub start_ms: u64,
    /// The end, in Unix milliseconds.
    pub end_ms: u64,
}

/// A member whose history could not be read.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct UnansweredMember {
    /// The member's name.
    pub name: String,
    /// The reason key: `not_running`, `timeout` or `failed`.
    pub reason: String,
    /// A description of the reason for people.
    pub detail: String,
}

/// A period during which at least one server routed no requests, or fewer, to an origin.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct Outage {
    /// The origin's name.
    pub origin: String,
    /// The name of the origin's pool. The field is absent if the origin is in no pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// The kind: `down` (a shared verdict), `local_down` (Down only on `servers`), `avoided`,
    /// `forced_down` (an override) or `drained`. A `drained` outage is no downtime.
    pub kind: String,
    /// The time at which the first server stopped using the origin, in Unix milliseconds. It can be
    /// before the start of the period.
    pub start_ms: u64,
    /// The end, in Unix milliseconds, or null if the outage continues.
    pub end_ms: Option<u64>,
    /// True if the record stops at `end_ms`, so that the outage may have lasted longer.
    pub end_unrecorded: bool,
    /// The time from the start until the end, or until now, in milliseconds.
    pub duration_ms: u64,
    /// The reason key, such as `bad_status`, or `override` for an operator's override.
    pub cause: String,
    /// The status code or error that the probe saw, or the reason that the operator gave. The field
    /// is absent if no member that answered has recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The author of the override. The field is absent for other causes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
    /// True if the outage applied to the whole POP. `servers` is then empty.
    pub all_servers: bool,
    /// The names of the affected servers, sorted, unless `all_servers` is true.
    pub servers: Vec<String>,
    /// The time from the first failed probe or failure report until the origin was avoided or Down,
    /// in milliseconds. The field is absent if no member that answered has recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detection_ms: Option<u64>,
    /// The index of the outage's group in `groups`. The field is absent if the outage began alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<usize>,
}

/// Outages of several origins that began together, such as those of a lost data centre.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct OutageGroup {
    /// The kind of all outages in the group.
    pub kind: String,
    /// The start of the first outage, in Unix milliseconds.
    pub start_ms: u64,
    /// The end of the last outage, in Unix milliseconds, or null if an outage continues.
    pub end_ms: Option<u64>,
    /// The number of outages, including those that `limit` excludes.
    pub outages: usize,
    /// The most frequent reason key.
    pub cause: String,
}

/// The downtime of an origin or a pool during the recorded parts of the period.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct OutageSummary {
    /// The name of the origin or pool.
    pub name: String,
    /// The number of configured origins that the summary covers, which is 1 for an origin.
    pub origins: usize,
    /// The number of outages, without drains.
    pub outages: usize,
    /// The time during which the origin was Down or avoided on at least one server, in
    /// milliseconds. For a pool, it is the time during which all its origins were Down or drained
    /// in the whole POP, and not all were drained.
    pub downtime_ms: u64,
    /// The time during which at least one of the origins had downtime, in milliseconds.
    pub degraded_ms: u64,
    /// The fraction of the recorded time that was no downtime, from 0 to 1.
    pub availability: f64,
}
