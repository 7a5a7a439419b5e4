//! Turns verdicts into routing decisions.
//!
//! A proxy opens a [`reader`], usually through `lazy`, and matches each [`server`] to an origin. The
//! [`rule`] and `avoidance` then decide which servers of a pool are used, with the exceptions
//! `last_resort` and `missing_path`. A `tracker` reports the pools that must be evaluated again.

pub mod agentcheck;
pub mod answer;
pub(crate) mod avoidance;
pub(crate) mod host_index;
#[doc(hidden)]
pub mod last_resort;
pub(crate) mod lazy;
#[doc(hidden)]
pub mod missing_path;
pub mod reader;
pub mod rule;
pub mod server;
pub(crate) mod tracker;
