//! Pure functions that derive metrics from recorded data. They use no files, clocks or processes.

pub(crate) mod connections;
pub(crate) mod deciding;
pub(crate) mod lines;
pub(crate) mod probes;
pub(crate) mod queries;
pub(crate) mod second_probers;
pub(crate) mod span;
pub(crate) mod stats;
