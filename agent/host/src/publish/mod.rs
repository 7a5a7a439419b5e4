//! Turns the verdicts of checks and the operators' overrides into table entries for origins.

mod entries;
mod overrides;
pub(crate) mod preview;
pub(crate) mod publisher;
mod retry_queue;
mod table_writer;
pub(crate) mod verdict_counts;
