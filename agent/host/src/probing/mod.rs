//! The adapters between the POP core and the probe threads.

mod certificates;
mod deprecated;
pub(crate) mod overload;
mod path_budget;
pub(crate) mod probes;
pub(crate) mod trigger_quota;
