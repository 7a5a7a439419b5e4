//! The adapters between the POP core and the probe threads.

mod deprecated;
pub(crate) mod overload;
pub(crate) mod probes;
