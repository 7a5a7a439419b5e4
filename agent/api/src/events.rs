//! Transitions as the agent stores, delivers and returns them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A transition, which is a change of one origin's verdict.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub struct Record {
    /// The event's identifier, which is the same on every member. Consumers can use the identifier
    /// to discard duplicate events.
    pub id: String,
    /// The time at which this agent learned of the transition, in Unix milliseconds.
    pub at_ms: u64,
    /// The time of the transition on the clock of the member that decided the verdict, in Unix
    /// milliseconds.
    pub since_ms: u64,
    /// The origin's name.
    pub origin: String,
    /// The previous verdict: `up`, `down` or `unknown`.
    pub from: String,
    /// The new verdict: `up`, `down` or `unknown`.
    pub to: String,
    /// The reason key for the new verdict, such as `connect_refused`.
    pub reason: String,
    /// The name of the member that decided the verdict.
    pub owner: String,
    /// The duration of the probe that caused the transition, in microseconds.
    pub latency_us: u32,
    /// The votes that other members cast to confirm the failure. Only the member that requested the
    /// votes includes this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub opinions: Vec<MemberVote>,
    /// The name of the member whose proxy reported the failure and so triggered the first failed
    /// probe. Only the member that decided the verdict includes this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reported_by: Option<String>,
    /// The status code or error of a Down, such as `status 503`, if it has one. In an exported event, only the
    /// member that decided the verdict includes this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// One member's vote in a second opinion.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Said)]
pub struct MemberVote {
    /// The name of the member that was asked to vote.
    pub node: String,
    /// The vote: `pass`, `fail` or `silent`. A vote is `silent` if the member could not probe the
    /// origin or did not reply in time.
    #[serde(rename = "said")]
    pub vote: String,
}

impl Record {
    /// Serializes the record as one line of JSON, without a trailing newline.
    pub fn to_json_line(&self) -> String {
        // Most records fit without a reallocation.
        let mut line = Vec::with_capacity(256);
        serde_json::to_writer(&mut line, self).expect("a record is serializable");
        String::from_utf8(line).expect("JSON is UTF-8")
    }
}

/// An origin whose verdict changed more than once in the requested period.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Flapper)]
pub struct FlappingOrigin {
    /// The origin's name.
    pub origin: String,
    /// The number of verdict changes in the requested period.
    pub transitions: usize,
}
