//! Faults of the gossip between a server and its POP that pings do not reveal.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A lasting fault that keeps verdicts from reaching this server, or keeps it out of the POP.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct GossipFault {
    /// `transfer_stalled` (TCP), `request_unanswered` (UDP) or `wrong_source` if one member's verdicts are
    /// missing. `ignored`, `join_unfinished` or `join_from_wrong_source` if the POP has not admitted this agent.
    pub kind: String,
    /// The name of the member whose verdicts are missing, or null if the POP has not admitted this agent.
    pub author: Option<String>,
    /// The name of the member that fails to answer, or null for a seed.
    pub peer: Option<String>,
    /// The address that fails to answer, or the wrong address from which a reply came.
    pub address: String,
    /// The start of the fault, in Unix milliseconds.
    pub since_ms: u64,
}
