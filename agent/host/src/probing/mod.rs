//! The adapters between the POP core and the probe threads.

pub(crate) mod overload;
pub(crate) mod probes;
