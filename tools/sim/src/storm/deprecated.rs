//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `StormScenario`")]
#[doc(hidden)]
pub type Trial = StormScenario;

#[deprecated(note = "renamed to `run_storm`")]
#[doc(hidden)]
#[must_use]
pub fn run(storm: &Storm, seed: u64, trace: History) -> (StormResult, History) {
    run_storm(storm, seed, trace)
}
