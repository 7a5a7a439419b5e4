//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `run_seed`")]
#[doc(hidden)]
#[must_use]
pub fn one(options: Options, seed: u64, trace: History) -> (SeedResult, History) {
    run_seed(options, seed, trace)
}

#[deprecated(note = "renamed to `run_seeds`")]
#[doc(hidden)]
pub fn many(
    options: Options,
    seeds: std::ops::Range<u64>,
    threads: usize,
    done: &(dyn Fn(&SeedResult) -> bool + Sync),
) -> Vec<SeedResult> {
    run_seeds(options, seeds, threads, done)
}

#[deprecated(note = "renamed to `run_in_parallel`")]
#[doc(hidden)]
pub fn side_by_side<T: Send>(
    seeds: std::ops::Range<u64>,
    threads: usize,
    run: &(dyn Fn(u64) -> T + Sync),
    done: &(dyn Fn(&T) -> bool + Sync),
) -> Vec<T> {
    run_in_parallel(seeds, threads, run, done)
}

#[deprecated(note = "renamed to `default_thread_count`")]
#[doc(hidden)]
#[must_use]
pub fn all_threads() -> usize {
    default_thread_count()
}

#[deprecated(note = "renamed to `replay_command`")]
#[doc(hidden)]
#[must_use]
pub fn replay(options: &Options, seed: u64) -> String {
    replay_command(options, seed)
}
