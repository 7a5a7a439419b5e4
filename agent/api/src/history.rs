//! One server's history: the periods in which it did not simply route to an origin that was Up.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A filter for the history of one server.
#[derive(Clone, Debug, Default, Deserialize, IntoParams, PartialEq, Eq, Serialize)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub struct HistoryQuery {
    /// Omits spans that ended before this time, in Unix milliseconds.
    pub since_ms: u64,
    /// Omits spans that began after this time, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// Omits spans of origins whose name does not match this glob pattern, such as `shop-*`. Freezes
    /// and the brake concern every origin, so they always match.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The maximum number of spans to return. If more match, the oldest avoidances are omitted first,
    /// then the oldest other spans that have ended, and then open ones. The default and upper limit is 50,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
}

/// The part of one server's history that matches a query.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
#[serde(default)]
pub struct ServerHistory {
    /// The server's name.
    pub node: String,
    /// The periods that the history covers, oldest first, whatever the query. Between two periods,
    /// the agent was not running.
    pub periods: Vec<RecordedPeriod>,
    /// The matching spans, ordered by their start. A shared verdict or an override can extend
    /// beyond the recorded periods.
    pub spans: Vec<HistorySpan>,
    /// True if matching spans may be missing, because of the query's limit, the history's size or a problem of its disk.
    pub truncated: bool,
}

/// A period in which an agent was running and recording.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
#[serde(default)]
pub struct RecordedPeriod {
    /// The start, in Unix milliseconds.
    pub began_ms: u64,
    /// The end, in Unix milliseconds. For the current period, this is the time of the query.
    pub ended_ms: u64,
    /// True if the agent crashed, was killed or stalled. `ended_ms` is then the last time at which it
    /// is known to have been running.
    pub interrupted: bool,
    /// True if an earlier release recorded the period, which kept only shared verdicts and overrides.
    pub verdicts_only: bool,
}

/// The state that a span describes.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    Deserialize,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum SpanKind {
    /// The POP's verdict was Down.
    Down,
    /// The origin was Down on this server only.
    LocalDown,
    /// The origin was avoided.
    Avoided,
    /// An operator had drained the origin.
    Drained,
    /// An operator had forced the origin Down.
    ForcedDown,
    /// An operator had forced the origin Up.
    ForcedUp,
    /// An operator had frozen the POP.
    Frozen,
    /// The brake withheld Down verdicts.
    Braked,
    /// A state that only a later release knows.
    #[default]
    #[serde(other)]
    Other,
}

impl SpanKind {
    /// Returns the name that JSON uses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::LocalDown => "local_down",
            Self::Avoided => "avoided",
            Self::Drained => "drained",
            Self::ForcedDown => "forced_down",
            Self::ForcedUp => "forced_up",
            Self::Frozen => "frozen",
            Self::Braked => "braked",
            Self::Other => "other",
        }
    }
}

/// A period in which one state applied to an origin, or to all origins, on one server.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
#[serde(default)]
pub struct HistorySpan {
    /// The state.
    pub kind: SpanKind,
    /// The origin's name, or an empty string for a freeze or the brake.
    pub origin: String,
    /// The start, in Unix milliseconds. For a shared verdict or an override, this is the time of the
    /// decision, which is the same on every member.
    pub began_ms: u64,
    /// The end, in Unix milliseconds, or null while the state lasts.
    pub ended_ms: Option<u64>,
    /// The reason key of a Down, such as `bad_status`. An avoidance has `overdue`, `no_response`,
    /// `wrong_answer` or `owner`. An override or a freeze has `operator`.
    pub reason: String,
    /// The status code or error of a Down, such as `status 503`, which the deciding member
    /// records and other members request from it. For an override or a freeze, this is the reason that the operator gave.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The time of the first failed probe or failure report that this server knows of, in Unix
    /// milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_failure_ms: Option<u64>,
    /// The member that decided the state, or the operator who made the override.
    pub decided_by: String,
    /// True if the state applied to this server only.
    pub local: bool,
    /// The scheduled expiry of an override or a freeze, in Unix milliseconds. It equals `ended_ms` if
    /// the override has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
}

impl HistorySpan {
    /// Returns whether the state applied at the Unix time `at_ms`.
    #[must_use]
    pub fn contains(&self, at_ms: u64) -> bool {
        self.began_ms <= at_ms && self.ended_ms.is_none_or(|ended_ms| at_ms < ended_ms)
    }
}
