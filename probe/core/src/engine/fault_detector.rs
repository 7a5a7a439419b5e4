//! The interface through which an engine learns that its own host has dropped a probe's packets.

use watchfire_wire::{Time, Unmeasured};

use crate::check::CheckSpec;
use crate::outcome::Outcome;

/// Detects faults of this host that affect only some destinations, such as a lost link.
pub trait FaultDetector: core::fmt::Debug + Send + Sync {
    /// Returns the local fault that explains `outcome`, if there is one. The probe of `spec` ran from
    /// `started` to `now`, and did not pass. The engine reports it as not measured for that reason.
    fn find_fault(
        &self,
        spec: &CheckSpec,
        outcome: Outcome,
        started: Time,
        now: Time,
    ) -> Option<Unmeasured>;
}
