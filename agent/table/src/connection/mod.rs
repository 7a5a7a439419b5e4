//! Connects an integration to its agent.
//!
//! The [`link`] exchanges the proxy's loads and converted checks. A [`report`] of a failed request
//! and a `heartbeat` are single datagrams, which get no reply.

pub(crate) mod heartbeat;
pub mod link;
#[doc(hidden)]
pub mod outcome_table;
pub(crate) mod outcomes;
pub(crate) mod report;
