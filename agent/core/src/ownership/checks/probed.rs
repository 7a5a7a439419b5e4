//! Indexes the checks that this node probes, so that no event has to scan all of them.

use std::collections::BTreeSet;

use super::{Check, CheckIx};
use crate::limits::PROBED_SAMPLE;

/// The checks that this node probes. In a large POP, they are about 1% of all checks.
#[derive(Clone, Debug, Default)]
pub(super) struct Probed {
    all: BTreeSet<CheckIx>,
    /// Includes every check whose last probe got no response.
    silent: BTreeSet<CheckIx>,
    probes_per_hour: u128,
}

impl Probed {
    /// Adds `check` if it is probed. Its interval must not change until it is removed again.
    pub(super) fn insert(&mut self, check: &Check) {
        if check.is_probed() && self.all.insert(check.ix) {
            self.probes_per_hour += probes_per_hour(check);
            self.update_silent(check);
        }
    }

    pub(super) fn remove(&mut self, check: &Check) {
        if self.all.remove(&check.ix) {
            self.probes_per_hour -= probes_per_hour(check);
            self.silent.remove(&check.ix);
        }
    }

    /// Records whether the last probe of `check` got no response.
    pub(super) fn update_silent(&mut self, check: &Check) {
        match check.streak() {
            Some(_) => self.silent.insert(check.ix),
            None => self.silent.remove(&check.ix),
        };
    }

    pub(super) fn all(&self) -> impl Iterator<Item = CheckIx> {
        self.all.iter().copied()
    }

    pub(super) fn silent(&self) -> impl Iterator<Item = CheckIx> {
        self.silent.iter().copied()
    }

    /// Returns all checks if there are at most [`PROBED_SAMPLE`], and otherwise up to that many from
    /// the whole range of indices. Neighbouring indices often belong to one network.
    pub(super) fn sample(&self) -> Vec<CheckIx> {
        let last = match self.all.last() {
            Some(&last) if self.all.len() > PROBED_SAMPLE => last,
            _ => return self.all().collect(),
        };
        let starts = (0..=last).step_by(last as usize / PROBED_SAMPLE + 1);
        let mut sample =
            Vec::from_iter(starts.filter_map(|at| self.all.range(at..).next().copied()));
        sample.dedup();
        sample
    }

    pub(super) fn probes_per_second(&self) -> u32 {
        u32::try_from(self.probes_per_hour / 3_600).unwrap_or(u32::MAX)
    }
}

fn probes_per_hour(check: &Check) -> u128 {
    3_600_000 / check.meta.interval.as_millis().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_bounded_and_covers_the_whole_range() {
        for count in [0, 1, 256, 257, 12_500] {
            let probed = Probed {
                all: (0..count).map(|at| 4 * at + 1).collect(),
                ..Probed::default()
            };
            let sample = probed.sample();
            if count as usize <= PROBED_SAMPLE {
                assert_eq!(sample, Vec::from_iter(probed.all()));
                continue;
            }
            assert!((PROBED_SAMPLE / 2..=PROBED_SAMPLE).contains(&sample.len()));
            assert!(sample.is_sorted_by(|a, b| a < b));
            assert!(sample[0] == 1 && sample[sample.len() - 1] > 4 * count * 98 / 100);
        }
    }
}
