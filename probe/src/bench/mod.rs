//! Benchmarks the probe engine, in an open loop at a fixed rate or in a closed loop at the maximum
//! rate.
//!
//! The benchmark uses the same threads, engine and drivers as production. Only the per-destination
//! rate limits are disabled, so run it only against origins that you own.

mod plan;
mod report;
mod run;
mod sample;

pub use plan::{BenchError, BenchPlan, BenchRate, BenchSetup};
pub use report::{BenchReport, BenchThread};
pub use run::Benchmark;
