//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `measure_watchfire`")]
#[doc(hidden)]
#[must_use]
pub fn watchfire(nodes: usize, values: usize, changes: usize, seed: u64) -> ChangeCosts {
    measure_watchfire(nodes, values, changes, seed)
}

#[deprecated(note = "renamed to `measure_chitchat`")]
#[doc(hidden)]
pub fn chitchat(
    nodes: usize,
    values: usize,
    changes: usize,
    period: Duration,
) -> anyhow::Result<ChangeCosts> {
    measure_chitchat(nodes, values, changes, period)
}
