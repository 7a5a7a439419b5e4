//! The request and response types of Watchfire's admin API, and its client.
//!
//! The agent serves these types as JSON, and the command line reaches a running agent only through
//! [`call_agent`]. Their doc comments become the descriptions in `/openapi.json`. The JSON is a stable
//! interface; the Rust items are internal to the workspace.

#![forbid(unsafe_code)]

mod client;
mod events;
pub mod limits;
mod local;
mod origins;
mod overrides;
mod request;
mod screen;
mod status;
mod why;

pub use client::{AdminError, call_agent};
pub use events::{Flapper, Record, Said};
pub use local::{LocalDown, LocalStatus};
pub use origins::{AddedOrigin, Diff, NewOrigin};
pub use overrides::{Done, OverrideRequest, OverrideStatus, OverridesStatus};
pub use request::{
    AdminCall, EventsAnswer, EventsQuery, Flapping, FlappingAnswer, OriginQuery, OverridesQuery,
    Reload, Sentence, WhyAsked,
};
pub use screen::{Glance, RowRef, Rows, Screen, ScreenAsked};
pub use status::{
    Braked, Generation, HeldStatus, IntegrationStatus, KeyStatus, KeysStatus, Latency,
    MemberStatus, NamesStatus, RemoteStatus, SourceStatus, Status, SyncStatus,
};
pub use why::{
    AddressStatus, AnswerRecord, CheckWhy, NameStatus, ProbeRecord, Reported, Seen, TimeoutAdvice,
    Triggered, Why,
};
