//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `measure_detection`")]
#[doc(hidden)]
pub fn detection<T: ContestMember>(
    make: &impl Maker<T>,
    n: usize,
    impairment: LinkQuality,
    seeds: std::ops::Range<u64>,
) -> Detection {
    measure_detection(make, n, impairment, seeds)
}

#[deprecated(note = "renamed to `count_false_positives`")]
#[doc(hidden)]
pub fn mistakes<T: ContestMember>(
    make: &impl Maker<T>,
    n: usize,
    impairment: LinkQuality,
    slowness: Slowness,
    seconds: u64,
    seed: u64,
) -> FalsePositives {
    count_false_positives(make, n, impairment, slowness, seconds, seed)
}

#[deprecated(note = "renamed to `measure_idle_traffic`")]
#[doc(hidden)]
pub fn idle<T: ContestMember>(
    make: &impl Maker<T>,
    n: usize,
    impairment: LinkQuality,
    seed: u64,
) -> IdleTraffic {
    measure_idle_traffic(make, n, impairment, seed)
}

#[deprecated(note = "renamed to `FalsePositives`")]
#[doc(hidden)]
pub type Mistakes = FalsePositives;

#[deprecated(note = "renamed to `IdleTraffic`")]
#[doc(hidden)]
pub type Idle = IdleTraffic;
