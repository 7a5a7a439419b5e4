//! The requests of the admin API, with their query parameters and short responses.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::events::{FlappingOrigin, Record};
use crate::origins::NewOrigin;
use crate::overrides::OverrideRequest;
use crate::screen::ScreenQuery;

/// A request to a running agent.
#[derive(Clone, Debug)]
pub enum AdminCall {
    /// Returns the agent's status.
    Status,
    /// Returns the status with its summary of the problems.
    StatusWithOverview,
    /// Returns the data for `watchfire top` and the status page.
    Screen(ScreenQuery),
    /// Explains an origin's verdict.
    Why(WhyQuery),
    /// Reloads the configuration.
    Reload(Reload),
    /// Returns the changes that a reload would make.
    Diff,
    /// Applies an override, a freeze or an eviction.
    Override(OverrideRequest),
    /// Lists overrides and freezes.
    Overrides(OverridesQuery),
    /// Probes an origin once from every member.
    Query(OriginQuery),
    /// Lists the evicted members.
    Evictions,
    /// Lists the names of all configured origins.
    Origins,
    /// Lists the origins that were added through the admin API.
    Added,
    /// Adds an origin, or replaces one that was added earlier.
    Add(Box<NewOrigin>),
    /// Removes an origin that was added through the admin API.
    Remove(OriginQuery),
    /// Makes the agent hand over its checks and accept no new ones.
    Drain,
    /// Makes a draining agent accept checks again.
    Undrain,
}

/// The query parameters of `GET /v1/why`.
#[derive(Clone, Debug, Deserialize, IntoParams, Serialize)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct WhyQuery {
    /// The origin's name.
    pub origin: String,
    /// A past time, in Unix milliseconds. If this parameter is set, the response explains the
    /// verdict at that time instead of the current verdict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
}

/// The query parameters of a request for one origin.
#[derive(Clone, Debug, Deserialize, IntoParams, Serialize)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct OriginQuery {
    /// The origin's name.
    pub origin: String,
}

/// The query parameters of `GET /v1/events`.
#[derive(Clone, Debug, Default, Deserialize, IntoParams, Serialize)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct EventsQuery {
    /// Returns only transitions with a higher sequence number than this value. To poll for new
    /// transitions, pass the `last` field of the previous response.
    pub after: u64,
    /// Returns only transitions since this time, in Unix milliseconds.
    pub since_ms: u64,
    /// Returns only transitions until this time, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[param(ignore)] // The route lists this parameter after the others.
    pub until_ms: Option<u64>,
    /// Returns only transitions of origins whose name matches this glob pattern, such as `shop-*`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The maximum number of transitions to return. The default and the upper limit are both 1,000.
    /// If more transitions match, the response contains the newest ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
}

/// The query parameters of `GET /v1/flapping`.
#[derive(Clone, Debug, Default, Deserialize, IntoParams, Serialize)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct Flapping {
    /// Counts only transitions since this time, in Unix milliseconds. By default, all recorded
    /// transitions are counted.
    pub since_ms: u64,
    /// Counts only transitions until this time, in Unix milliseconds.
    pub until_ms: Option<u64>,
}

/// The query parameters of `GET /v1/overrides`.
#[derive(Clone, Debug, Default, Deserialize, IntoParams, Serialize)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct OverridesQuery {
    /// If true, the response also lists overrides that have expired or were ended.
    pub ended: bool,
}

/// The query parameters of `POST /v1/reload`.
#[derive(Clone, Debug, Default, Deserialize, IntoParams, Serialize)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct Reload {
    /// If true, the agent applies the reload even if it removes more origins than
    /// `origins.removals_max_percent` allows.
    pub allow_removals: bool,
}

/// A list of recent transitions.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct EventsAnswer {
    /// The matching transitions, oldest first.
    pub events: Vec<Record>,
    /// The sequence number to pass as the `after` parameter of the next request.
    pub last: u64,
}

/// A list of origins whose verdict changed more than once.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct FlappingAnswer {
    /// The flapping origins, sorted by their number of transitions in descending order.
    pub origins: Vec<FlappingOrigin>,
}

/// The confirmation of a successful request.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[schema(as = Sentence)]
pub struct ConfirmationResponse {
    /// A human-readable description of what the agent did.
    #[serde(rename = "done")]
    pub message: String,
}
