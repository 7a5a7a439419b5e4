//! The integration tests of the check kinds and the probe engine, in virtual time.

mod bytes;
mod datagrams;
mod engine;
mod fairness;
mod isolation;
mod retarget;
mod world;
