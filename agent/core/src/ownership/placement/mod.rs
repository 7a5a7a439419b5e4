//! Decides which member probes which check, including takeovers and handovers.
//!
//! Start with [`rules`], which holds the decision. [`check_view`] collects its inputs from the
//! [`roster`] and the [`slot_view`], and [`assignments`] starts and stops the probing.
//!
//! The comment of each test gives the failure that its rule prevents.

pub(super) mod assignments;
mod backup_budget;
pub(super) mod check_view;
pub mod hrw;
pub(super) mod members;
pub(super) mod proximity;
pub mod ranks;
pub(super) mod roster;
pub(super) mod rules;
pub(super) mod shedding;
pub(super) mod slot_view;
pub(super) mod slot_writes;
