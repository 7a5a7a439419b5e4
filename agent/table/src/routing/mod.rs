//! Turns verdicts into routing decisions.
//!
//! A proxy opens a [`reader`], usually through `lazy`, and matches each [`server`] to an origin. The
//! [`rule`] and `avoidance` then decide which servers of a pool are used. A `tracker` reports the
//! pools that must be evaluated again.

pub mod agentcheck;
pub mod answer;
pub(crate) mod avoidance;
pub(crate) mod host_index;
pub(crate) mod lazy;
pub mod reader;
pub mod rule;
pub mod server;
pub(crate) mod tracker;
