//! Indexes the checks that can test the path by their network, so that a test need not scan all checks.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::{Check, CheckIx};

/// Returns the index of the address family of `network`, which is the top bit of its ID.
pub(crate) const fn family_of(network: u64) -> usize {
    (network >> 63) as usize
}

/// Checks, ordered by a hash of their network.
#[derive(Clone, Debug, Default)]
pub(crate) struct NetworkIndex {
    entries: BTreeSet<(u32, CheckIx)>,
    networks: usize,
}

impl NetworkIndex {
    pub(crate) fn check_count(&self) -> usize {
        self.entries.len()
    }

    pub(crate) const fn network_count(&self) -> usize {
        self.networks
    }

    fn has_network(&self, network: u32) -> bool {
        self.entries
            .range((network, 0)..=(network, CheckIx::MAX))
            .next()
            .is_some()
    }

    fn insert(&mut self, network: u32, ix: CheckIx) {
        self.networks += usize::from(!self.has_network(network));
        self.entries.insert((network, ix));
    }

    fn remove(&mut self, network: u32, ix: CheckIx) {
        self.entries.remove(&(network, ix));
        self.networks -= usize::from(!self.has_network(network));
    }

    /// Iterates over all networks once, beginning at a position that `seed` selects.
    pub(crate) fn walk_networks(&self, seed: u64) -> impl Iterator<Item = u32> {
        let find_from = |start: u32| {
            let next = self.entries.range((start, 0)..).next();
            next.or(self.entries.first()).map(|&(network, _)| network)
        };
        let all = core::iter::successors(find_from(seed as u32), move |network| {
            find_from(network.wrapping_add(1))
        });
        all.take(self.networks)
    }

    /// Iterates over the checks of `network`, beginning at a position that `seed` selects.
    pub(crate) fn walk_checks(&self, network: u32, seed: u64) -> impl Iterator<Item = CheckIx> {
        let list = |from, to| {
            self.entries
                .range((network, from)..(network, to))
                .map(|&(_, ix)| ix)
        };
        let first = list(0, CheckIx::MAX).next().unwrap_or(0);
        let last = list(0, CheckIx::MAX).next_back().unwrap_or(0);
        let middle = first + (seed >> 32) as CheckIx % (last - first + 1);
        list(middle, CheckIx::MAX).chain(list(0, middle))
    }
}

/// The properties of a check that determine its entry in [`Witnesses`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WitnessStatus {
    network: u64,
    has_passed: bool,
    is_expected_to_respond: bool,
}

impl WitnessStatus {
    pub(super) fn of(check: &Check) -> Self {
        Self {
            network: check.meta.network,
            has_passed: check.configured && check.has_passed() && !check.meta.reference,
            is_expected_to_respond: check.is_expected_to_respond(),
        }
    }
}

/// The checks that can testify, for IPv4 and for IPv6.
#[derive(Clone, Debug, Default)]
pub(crate) struct Witnesses {
    /// Those whose origin has been Up.
    pub(crate) passed: [NetworkIndex; 2],
    untried: [NetworkIndex; 2],
    /// The number of all checks whose origin has been Up.
    passed_checks: [usize; 2],
}

impl Witnesses {
    /// Returns the witnesses of `family`. Origins that have never passed count only if no other has, so
    /// that a POP can start during an outage.
    pub(crate) const fn candidates(&self, family: usize) -> &NetworkIndex {
        match self.passed_checks[family] {
            0 => &self.untried[family],
            _ => &self.passed[family],
        }
    }

    /// Updates the entry of `check`, which was `before` or is new.
    pub(super) fn update(&mut self, before: Option<WitnessStatus>, check: &Check) {
        let after = WitnessStatus::of(check);
        if before == Some(after) {
            return;
        }
        if let Some(before) = before {
            self.passed_checks[family_of(before.network)] -= usize::from(before.has_passed);
            self.edit(before, |index, network| index.remove(network, check.ix));
        }
        self.passed_checks[family_of(after.network)] += usize::from(after.has_passed);
        self.edit(after, |index, network| index.insert(network, check.ix));
    }

    fn edit(&mut self, standing: WitnessStatus, edit: impl FnOnce(&mut NetworkIndex, u32)) {
        if standing.is_expected_to_respond {
            let indexes = if standing.has_passed {
                &mut self.passed
            } else {
                &mut self.untried
            };
            let hash = xxh3_64(&standing.network.to_le_bytes()) as u32;
            edit(&mut indexes[family_of(standing.network)], hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_network_does_not_displace_the_others() {
        let mut index = NetworkIndex::default();
        (0..10_000).for_each(|ix| index.insert(7, ix));
        (0..3).for_each(|network| index.insert(network * (u32::MAX / 2), 10_000 + network));
        index.remove(0, 10_000);
        assert_eq!((index.check_count(), index.network_count()), (10_002, 3));
        let mut seen = BTreeSet::new();
        for seed in (0_u64..50).map(|number| xxh3_64(&number.to_le_bytes())) {
            let sample = BTreeSet::from_iter(
                index
                    .walk_networks(seed)
                    .flat_map(|network| index.walk_checks(network, seed).take(4)),
            );
            assert!(sample.len() == 6 && sample.contains(&10_001) && sample.contains(&10_002));
            seen.extend(sample);
        }
        assert!(seen.len() > 150);
    }
}
