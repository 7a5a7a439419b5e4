//! Overrides, freezes and evictions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to override origins, freeze the POP's verdicts, or remove members from the POP.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OverrideRequest {
    /// The operation. For origins, `up`, `down` and `drain` set an override, and `auto` ends the
    /// override. For the whole POP, `freeze` starts a freeze, and `auto` ends the freeze. For
    /// members, the operations are `evict` and `forget`.
    pub op: String,
    /// The names of the origins or members that the operation applies to. To start or end a freeze,
    /// send an empty list.
    pub names: Vec<String>,
    /// The time after which the operation expires, in milliseconds. The value must be greater than
    /// 0. If the field is omitted, the operation does not expire.
    pub for_ms: Option<u64>,
    /// The operator's reason for the request, as free text.
    #[serde(rename = "why")]
    pub reason: String,
}

/// The result of an accepted override request.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
#[schema(as = Done)]
pub struct OverrideResponse {
    /// The operation that was applied, as given in the request.
    pub op: String,
    /// The number of names in the request. The number is 0 for a request that starts or ends a
    /// freeze.
    pub names: usize,
    /// The requested origins that are not configured on this agent. The override is stored for
    /// these origins as well.
    pub unknown_here: Vec<String>,
    /// The time at which the operation expires, in Unix milliseconds, or null if it does not
    /// expire.
    pub until_ms: Option<u64>,
    /// The number of server clocks from which the agent derived the current time for this request.
    pub clocks: usize,
    /// A warning message if the operation is active but the agent failed to persist it, has no
    /// contact with another member, or lists dead members. It is otherwise null.
    pub warning: Option<String>,
}

/// An override, freeze or eviction that an operator requested.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct OverrideStatus {
    /// The name of the affected origin or member. The name is empty for a freeze.
    pub name: String,
    /// The operation: `up`, `down`, `drain`, `auto`, `freeze` or `evict`.
    pub op: String,
    /// True if the operation is active, and false if it has expired or was ended.
    pub in_force: bool,
    /// True if the named origin is configured on this agent. The value is always true for a freeze.
    pub known_here: bool,
    /// The user who made the request and the member that received it, as `USER@MEMBER`.
    #[serde(rename = "who")]
    pub author: String,
    /// The reason that the operator gave for the request.
    #[serde(rename = "why")]
    pub reason: String,
    /// The time of the request, in Unix milliseconds.
    pub at_ms: u64,
    /// The time at which the operation expires, in Unix milliseconds, or null if it does not
    /// expire.
    pub until_ms: Option<u64>,
}

/// A summary of the POP's overrides and of the clock that determines when they expire.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct OverridesStatus {
    /// The number of active overrides for each operation (`up`, `down` and `drain`).
    pub in_force: BTreeMap<String, usize>,
    /// The number of override records that the agent stores, including overrides that have ended.
    pub remembered: usize,
    /// The start time of the oldest active override or freeze, in Unix milliseconds, or null if
    /// none is active.
    pub oldest_ms: Option<u64>,
    /// The time at which the next override, freeze or eviction expires, in Unix milliseconds, or
    /// null if none has an expiry time.
    pub next_end_ms: Option<u64>,
    /// The current POP time, which is the median of the members' clocks, in Unix milliseconds. The
    /// value is null until the agent has determined the POP time.
    pub pop_ms: Option<u64>,
    /// The number of server clocks from which the agent computed the POP time, or 0 if the POP time
    /// is not known yet.
    pub clocks: usize,
    /// The offset of this server's clock from the POP time, in milliseconds. A positive offset
    /// means that this server's clock is ahead.
    pub clock_error_ms: i64,
    /// The active freeze, or null if the POP is not frozen.
    pub frozen: Option<OverrideStatus>,
}
