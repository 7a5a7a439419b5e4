//! A deterministic simulator over Watchfire's production core.
//!
//! The code that runs in the agent runs here, unchanged, on virtual time, in
//! one thread, from one seed: nodes, their network, their probers and the
//! origins, with faults that are named and counted and invariants that are
//! checked while they happen. It opens no socket and reads no clock.
//!
//! From the top down: `run` plays seeds, and `course` one of them, from a plan (`workload`) and a
//! queue of events; between them the `oracle`s look. All of that happens to the `world`, which is
//! state alone and does nothing.
//!
//! [`options::Options`] say what a run is, and [`run::SeedResult`] what became of it:
//!
//! ```
//! use watchfire_sim::options::Options;
//! use watchfire_sim::run;
//! use watchfire_sim::trace::History;
//!
//! let options = Options { nodes: 4, checks: 12, quiet_s: 5, ..Options::default() };
//! let [first, again] = [7, 7].map(|seed| run::one(options, seed, History::default()).0);
//! assert!(first.violations.is_empty());
//! assert_eq!(first.fingerprint, again.fingerprint, "one seed is one history");
//! ```

#![forbid(unsafe_code)]

mod action;
pub mod agent;
pub mod clock;
pub mod compare;
mod course;
pub mod cpu;
pub mod endure;
pub mod faults;
pub mod limits;
pub mod load;
pub mod measure;
pub mod mutate;
pub mod options;
pub mod oracle;
pub mod plot;
pub mod report;
pub mod reports;
pub mod retention;
pub mod run;
pub mod stats;
pub mod storm;
pub mod trace;
pub mod uplink;
mod workload;
mod world;
