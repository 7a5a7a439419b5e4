//! Faults of a server's identity, keys and disk that need an operator's attention.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A `node.name` that two running agents use.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct DuplicateName {
    /// The name.
    pub name: String,
    /// The gossip address of the member that has the name.
    pub address: String,
    /// The gossip address of the other agent.
    pub other_address: String,
}

/// A source of gossip datagrams that do not match this agent's keys.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct RejectedSender {
    /// The source address of the datagrams, which is not authenticated.
    pub address: String,
    /// The reason for the rejection: `unknown_key`, `forged` or `unsealed`.
    pub reason: String,
    /// The number of rejected datagrams.
    pub count: u64,
    /// The time of the last one, in Unix milliseconds.
    pub last_ms: u64,
}

/// A write to the state directory that is slow or does not finish.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct SlowWrite {
    /// The path of the file.
    pub file: String,
    /// The duration of the write so far, in milliseconds.
    pub duration_ms: u64,
    /// True if the write has finished.
    pub is_finished: bool,
}

/// A reason why the history of outages may be incomplete.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct HistoryProblem {
    /// The path of the database.
    pub file: String,
    /// The reason why the agent cannot write the file. If it is null, the file is a damaged database that the agent
    /// has replaced.
    pub error: Option<String>,
}
