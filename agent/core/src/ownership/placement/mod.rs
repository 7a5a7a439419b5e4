//! Decides which member probes which check, including takeovers and handovers.
//!
//! Start with [`rules`], which holds the decision. [`check_view`] collects its inputs from the
//! [`roster`] and the [`slot_view`], and [`assignments`] starts and stops the probing.
//!
//! The comment on a test states its rule. Scenarios of `watchfire-sim` test these further rules:
//!
//! - `storm --scenario pulls-lost`: A backup becomes the owner only after a peer has fetched its
//!   slot. Otherwise, lost pulls create three owners.
//! - `storm --scenario reload`: All members are assumed to have a new check for 3 s. Otherwise, a
//!   simultaneous reload makes each member probe it.
//! - `storm --scenario no-ports`: If most probers are unhealthy, they stay eligible. Otherwise, a
//!   few members receive all checks.

pub(super) mod assignments;
mod backup_budget;
pub(super) mod check_view;
pub(crate) mod holders;
pub mod hrw;
pub(super) mod members;
pub(super) mod proximity;
pub mod ranks;
pub(super) mod roster;
pub(super) mod rules;
pub(super) mod shedding;
pub(super) mod slot_view;
pub(super) mod slot_writes;
