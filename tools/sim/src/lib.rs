//! A deterministic simulator for Watchfire's production protocol code.
//!
//! The agent's code runs unchanged, in virtual time and on one thread, and all randomness comes
//! from one seed. The simulator models the hosts, the network, the probe threads and the origins.
//! It injects and counts faults, and checks invariants while the faults occur. A simulation opens
//! no socket and reads no real clock.
//!
//! The `run` module runs seeds. For each seed, `workload` builds a plan of actions, and `driver`
//! executes the plan together with a queue of events. The checks in `oracle` run between events.
//! All state is in `world`, which has no behaviour of its own.
//!
//! [`options::Options`] describes a run, and [`run::SeedResult`] holds its outcome:
//!
//! ```
//! use watchfire_sim::options::Options;
//! use watchfire_sim::run;
//! use watchfire_sim::trace::History;
//!
//! let options = Options { nodes: 4, checks: 12, quiet_s: 5, ..Options::default() };
//! let [first, again] = [7, 7].map(|seed| run::run_seed(options, seed, History::default()).0);
//! assert!(first.violations.is_empty());
//! assert_eq!(first.fingerprint, again.fingerprint, "a seed is deterministic");
//! ```
//!
//! # Extend the simulator
//!
//! To add a fault, append it to `faults!` in `faults.rs`, and handle it in
//! `workload/fault_phase.rs`. Implement a property of the network in `world/net.rs`, and exclude it
//! in `is_scheduled_event`. For an event, add an `Action` to `action.rs` and execute it in
//! `driver/actions.rs`. Record each occurrence in `world.fired`, or the run fails. The fault
//! becomes part of `--faults all`, which changes the histories of those runs.
//!
//! To add an oracle, write a function in `oracle/` that calls `record_violation` if an invariant is
//! broken. Call it from `oracle/mod.rs`, or from `send_datagram` in `driver/outputs.rs` to inspect
//! datagrams. Every oracle needs a mutation that makes it fail.
//!
//! To add a mutation, add a line to the table in `agent/core/src/mutations.rs`, and
//! disable the rule if `config.mutations.is_enabled` returns true for it. In `mutate.rs`, select
//! the POP and the faults that expose the bug, and then run the `mutations` subcommand. A
//! membership mutation also needs a test in `agent/core/src/swim/tests/mutations.rs`.

#![forbid(unsafe_code)]

mod action;
pub mod agent;
pub mod churn;
pub mod clock;
pub mod cpu;
mod driver;
mod endpoint;
pub mod endure;
pub mod faults;
pub mod flaky;
#[doc(hidden)]
pub mod hashes;
pub mod incident;
pub mod instructions;
pub mod limits;
pub mod load;
pub mod measure;
pub mod mutate;
#[doc(hidden)]
pub mod names;
pub mod options;
pub mod oracle;
pub mod plot;
#[doc(hidden)]
pub mod pools;
#[doc(hidden)]
pub mod pop;
pub mod report;
pub mod reports;
pub mod retention;
pub mod run;
pub mod shortage;
pub mod stats;
pub mod storm;
pub mod switches;
pub mod trace;
pub mod traffic;
pub mod uplink;
mod workload;
mod world;
