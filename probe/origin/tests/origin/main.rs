//! The integration tests of the test origins.

mod command_line;
mod farm;
mod faults;
