//! The request and response types of Watchfire's admin API, and its client.
//!
//! The agent serves these types as JSON, and the command line reaches a running agent only through
//! [`call_agent`]. Their doc comments become the descriptions in `/openapi.json`. The JSON is a stable
//! interface; the Rust items are internal to the workspace.

#![forbid(unsafe_code)]

mod client;
mod conditions;
mod events;
mod explanation;
mod gossip;
mod history;
mod host;
pub mod limits;
mod local;
mod origins;
mod outages;
mod overrides;
mod overview;
mod request;
mod screen;
mod status;
mod why;

pub use client::{AdminError, call_agent, fetch_host_diagnosis, fetch_outages, fetch_route};
pub use conditions::{DuplicateName, HistoryProblem, RejectedSender, SlowWrite};
pub use events::{FlappingOrigin, MemberVote, Record};
pub use explanation::{Explanation, Fact};
pub use gossip::GossipFault;
pub use history::{HistoryQuery, HistorySpan, RecordedPeriod, ServerHistory, SpanKind};
pub use host::{HostDiagnosis, HostFaultStatus, HostFinding};
pub use local::{
    AvoidedOrigin, DeclaredPools, LocalDown, LocalStatus, RecentAvoidance, RefusedPool,
    UnmeasuredOrigin,
};
pub use origins::{AddedOrigin, Diff, NewOrigin};
pub use outages::{
    Outage, OutageGroup, OutageReport, OutageSummary, OutagesQuery, RecordedRange, UnansweredMember,
};
pub use overrides::{OverrideRequest, OverrideResponse, OverrideStatus, OverridesStatus};
pub use overview::{
    Coverage, FollowedProxy, Overview, OwnProbes, Problem, TrialSummary, UncoveredServer,
};
pub use request::{
    AdminCall, ConfirmationResponse, EventsAnswer, EventsQuery, Flapping, FlappingAnswer,
    OriginQuery, OverridesQuery, Reload, WhyQuery,
};
pub use screen::{AgentSummary, RowRef, Rows, Screen, ScreenQuery};
pub use status::{
    Braked, Dispute, Generation, HeldStatus, IntegrationStatus, KeyStatus, KeysStatus, Latency,
    MemberStatus, NamesStatus, RemoteStatus, ReturnedServers, SourceStatus, Status, SyncStatus,
};
pub use why::{
    AddressStatus, AnswerRecord, CheckWhy, MemberProbeResult, NameStatus, ProbeRecord, Reported,
    TimeoutAdvice, Triggered, Why, WhyDetails,
};
