//! Faults that the lab injects into the agents and the machine. They are undone when the run ends.

mod busy;
pub(crate) mod faketime;
pub(crate) mod flood;
pub(crate) mod relay;
mod throttle;

use std::path::{Path, PathBuf};

pub(crate) use busy::Busy;

use self::relay::Relay;
use self::throttle::Throttles;

/// The state of the faults that one run has injected.
pub(crate) struct Faults {
    /// The cgroups that limit the CPU time of throttled agents.
    pub(crate) throttles: Throttles,
    /// The relay that delays, duplicates and reorders gossip datagrams, if a step has started one.
    pub(crate) relay: Option<Relay>,
    /// The directory for the files that faults need, such as the relay's sockets.
    pub(crate) dir: PathBuf,
}

impl Faults {
    /// Creates the state for the run `id`, with no active fault.
    pub(crate) fn new(id: &str, dir: &Path) -> Self {
        Self {
            throttles: Throttles::new(id),
            relay: None,
            dir: dir.to_owned(),
        }
    }
}
