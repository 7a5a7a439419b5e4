//! Turns the verdicts of checks and the operators' overrides into table entries for origins.

pub(crate) mod deprecated;
mod pop_state;
pub(crate) mod publisher;
mod overrides;
pub(crate) mod verdict_counts;
mod retry_queue;
mod table_writer;
