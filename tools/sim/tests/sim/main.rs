//! The scenarios that run the production cores in the simulator.

mod checkers;
mod churn;
mod incidents;
mod pop;
mod reports;
mod simulation;
mod storms;
mod timing;
