//! The adapters between the POP core and the probe threads.

mod certificates;
pub(crate) mod failover;
pub(crate) mod overload;
pub(crate) mod probes;
mod deprecated;
mod multi_address;
pub(crate) mod trigger_quota;
