//! Decides whether a verdict or the proxy's own check controls a server.
//!
//! The [`arbiter`] is the state machine. The [`controller`] combines it with the table and the link,
//! for a proxy that can pause its checks. A [`trial`] only compares the two sides.

pub mod arbiter;
pub mod controller;
pub(crate) mod reserve;
pub mod trial;
