//! Turns verdicts into routing decisions.
//!
//! A proxy opens a [`reader`], usually through `lazy`, and matches each [`server`] to an origin. The
//! `ranking` then applies the [`rule`], `missing_path`, `avoidance`, `strain` and `last_resort` to a pool. A
//! `tracker` reports the pools that must be evaluated again.

pub mod answer;
pub mod avoidance;
pub(crate) mod host_index;
pub mod last_resort;
pub(crate) mod lazy;
pub(crate) mod member;
pub mod missing_path;
pub mod ranking;
pub(crate) mod reader;
pub mod rule;
pub mod server;
pub(crate) mod spelling;
pub(crate) mod strain;
pub(crate) mod tracker;
