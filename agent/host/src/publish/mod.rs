//! Turns the verdicts of checks and the overrides into the table's entries for origins.

pub(crate) mod deprecated;
mod pop_state;
pub(crate) mod publisher;
mod shown;
pub(crate) mod tally;
mod unwritten;
mod written;
