//! The scenarios that run the production cores in the simulator.

mod pop;
mod reports;
mod simulation;
mod storms;
mod timing;
