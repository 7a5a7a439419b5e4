//! Recognizes a *split*: some origins fail steadily while others pass steadily. The uplink then
//! works, and the failing origins are unreachable from this POP, regardless of the cause.
//!
//! The failure ratio is an estimate, which can rule out an uplink failure only if few checks fail.
//! The evidence here is exact instead. Probe threads report every failure, so a check that has not
//! failed for one interval plus its timeout has passed within that time.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::evidence::PathEvidence;
use watchfire_wire::{NodeId, Time};

use super::rules::{PerFamily, family_of};
use crate::mutations::{Mutation, Mutations};
use crate::ownership::checks::{Check, Checks, Probing};
use crate::ownership::config::BrakeConfig;

/// The weight that the checks of one network share.
const NETWORK_WEIGHT: u64 = 1_000_000;

/// The share of the networks, in percent, up to which the passing origins may be inside the POP.
const INSIDE_PERCENT: u128 = 5;

/// The share of one member's networks, in percent, that must fail beside its passing ones. If each
/// member reaches either everything or nothing, the members' routes differ, and not the origins.
const MIXED_PERCENT: u128 = 20;

/// The time for which a check still counts after it began to fail and became Down, in addition to
/// its own horizon. Otherwise, the first Down verdicts would erase the evidence for the rest.
const DOWN_COUNTS_FOR: Duration = Duration::from_secs(30);

/// The time for which the number of checks in each network is cached.
const SIZES_LAST: Duration = Duration::from_secs(5);

/// This node's evidence, and the latest evidence of its peers.
#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    own: PerFamily<PathEvidence>,
    own_at: Option<Time>,
    peers: BTreeMap<NodeId, (Time, PerFamily<PathEvidence>)>,
    /// The number of configured checks in each network in which this node probes.
    sizes: BTreeMap<u64, u64>,
    sizes_at: Option<Time>,
    /// A time after which a reference address has passed on some member. Members pass it on, because
    /// few of them probe a reference address.
    reference_passed_after: PerFamily<Option<Time>>,
}

/// The question that [`Evidence::shows_split`] answers.
#[derive(Clone, Copy, Debug)]
pub(super) struct SplitQuery {
    pub(super) now: Time,
    pub(super) family: usize,
    /// The start of the failure. An earlier pass proves nothing.
    pub(super) since: Time,
    /// Whether a reference address must have passed since then.
    pub(super) needs_reference: bool,
    pub(super) mutations: Mutations,
}

impl Evidence {
    /// Returns this node's evidence as of the last [`refresh`](Self::refresh).
    pub(super) const fn own(&self) -> PerFamily<PathEvidence> {
        self.own
    }

    /// Recomputes this node's evidence, unless it is recent.
    pub(super) fn refresh(&mut self, now: Time, checks: &Checks, config: &BrakeConfig) {
        if self
            .own_at
            .is_some_and(|at| now.since(at) < config.survey_lasts)
        {
            return;
        }
        if self.sizes_at.is_none_or(|at| now.since(at) >= SIZES_LAST) {
            self.sizes = checks
                .probed_checks()
                .map(|it| (it.meta.network, 0))
                .collect();
            for check in checks.iter().filter(|it| it.configured) {
                if let Some(size) = self.sizes.get_mut(&check.meta.network) {
                    *size += 1;
                }
            }
            self.sizes_at = Some(now);
        }
        for check in checks.reference_checks() {
            let passes = |it: &Probing| it.measured.is_some() && it.unmeasured.is_none();
            if check.probing().is_some_and(passes) && check.is_passing() {
                let horizon = checks.stretched_interval(check) + check.meta.timeout;
                self.record_reference_pass(family_of(check.meta.network), now - horizon);
            }
        }
        self.own = [0, 1].map(|family| self.collect(now, checks, family, config));
        self.own_at = Some(now);
        (self.peers).retain(|_, (at, _)| now.since(*at) < config.peer_counts_ttl());
    }

    pub(super) fn record_peer(&mut self, now: Time, from: NodeId, of: PerFamily<PathEvidence>) {
        self.peers.insert(from, (now, of));
        for (family, it) in of.iter().enumerate().filter(|it| it.1.reference_age_ms > 0) {
            let age = Duration::from_millis(it.reference_age_ms.into());
            self.record_reference_pass(family, now - age);
        }
    }

    fn record_reference_pass(&mut self, family: usize, after: Time) {
        let known = &mut self.reference_passed_after[family];
        *known = Some(after).max(*known);
    }

    pub(super) fn forget_peer(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    /// Returns whether this node's evidence for `family` rests only on probes after `since`.
    pub(super) fn covers(&self, family: usize, since: Time) -> bool {
        (self.own_at).is_some_and(|at| is_after(at, &self.own[family], since))
    }

    /// Returns whether this node itself reaches more than the origins inside the POP.
    pub(super) fn has_own_passing(&self, family: usize) -> bool {
        has_passing(&self.own[family])
    }

    /// Returns whether the evidence of all members shows a split.
    pub(super) fn shows_split(&self, query: SplitQuery, config: &BrakeConfig) -> bool {
        let own = self.own_at.map(|at| (at, self.own));
        let (mut all, mut is_mixed) = (PathEvidence::default(), false);
        for (at, of) in own.iter().chain(self.peers.values()) {
            if query.now.since(*at) >= config.peer_counts_ttl() {
                continue;
            }
            let it = &of[query.family];
            all.weight = all.weight.saturating_add(it.weight);
            all.failing = all.failing.saturating_add(it.failing);
            all.failing_again = all.failing_again.saturating_add(it.failing_again);
            all.recovered = all.recovered.saturating_add(it.recovered);
            if is_after(*at, it, query.since) {
                let passing = it.passing_weight.min(it.weight);
                all.passing_weight = all.passing_weight.saturating_add(passing);
                is_mixed |= passing > 0
                    && u128::from(it.weight - passing) * 100
                        >= u128::from(it.weight) * MIXED_PERCENT;
            }
        }
        let (recovered, again) = (u64::from(all.recovered), u64::from(all.failing_again));
        let is_lossy = recovered > 1 && recovered * 1_000 >= (recovered + again) * config.lossy;
        let ignores = |mutation| query.mutations.is_enabled(mutation);
        is_mixed
            && (has_passing(&all) || ignores(Mutation::AnyPassEndsTheHold))
            && (!is_lossy || ignores(Mutation::LossEndsTheHold))
            && 2 * again > u64::from(all.failing)
            && (self.reference_passed_after[query.family] >= Some(query.since)
                || !query.needs_reference)
    }

    /// Summarizes the checks of `family` that this node probes. The horizon covers half of their
    /// weight, so that a few long intervals do not delay the evidence. Slower checks are left out.
    fn collect(
        &self,
        now: Time,
        checks: &Checks,
        family: usize,
        config: &BrakeConfig,
    ) -> PathEvidence {
        let weigh = |check: &Check| {
            let size = self.sizes.get(&check.meta.network).copied();
            NETWORK_WEIGHT.div_ceil(size.unwrap_or(1).max(1))
        };
        let counted = checks.probed_checks().filter_map(|check| {
            let probing = check
                .probing()
                .filter(|it| it.measured.is_some() || it.path.recovered_at.is_some())?;
            let horizon = checks.stretched_interval(check) + check.meta.timeout;
            let is_recent = |at| now.since(at) < DOWN_COUNTS_FOR + 3 * horizon;
            let has_just_failed =
                probing.path.failing && probing.path.failed_at.is_some_and(is_recent);
            let counts = family_of(check.meta.network) == family
                && !check.is_silent_pass()
                && (!check.is_down() || has_just_failed);
            counts.then(|| (horizon, weigh(check), probing))
        });
        let mut counted: Vec<_> = counted.collect();
        counted.sort_by_key(|it| it.0);
        let total: u64 = counted.iter().map(|it| it.1).sum();
        let mut covered = 0;
        let median = counted.iter().find(|it| {
            covered += it.1;
            2 * covered > total
        });
        let longest = median.map_or(Duration::ZERO, |it| it.0);
        // After an outage, a recovery must count until the slowest check has been probed again.
        let is_recent = |at| now.since(at) < longest.max(config.window) + config.window;
        let mut evidence = PathEvidence::default();
        for (horizon, weight, probing) in counted.into_iter().take_while(|it| it.0 <= longest) {
            evidence.weight += weight;
            let path = &probing.path;
            if path.recovered_at.is_some_and(is_recent) {
                evidence.recovered += 1;
            } else if path.failing {
                let is_old = |at| now.since(at) >= horizon + 2 * path.took;
                evidence.failing += 1;
                evidence.failing_again +=
                    u32::from(path.has_failed_again || path.failed_at.is_none_or(is_old));
            } else if probing.measured.is_some() && probing.unmeasured.is_none() {
                evidence.passing_weight += weight;
            }
        }
        evidence.horizon_ms = u32::try_from(longest.as_millis()).unwrap_or(u32::MAX);
        let reference_age = self.reference_passed_after[family].map(|at| now.since(at).as_millis());
        evidence.reference_age_ms = reference_age.and_then(|it| it.try_into().ok()).unwrap_or(0);
        evidence
    }
}

/// Returns whether `evidence`, which dates from `at`, rests only on probes after `since`.
fn is_after(at: Time, evidence: &PathEvidence, since: Time) -> bool {
    at >= since + Duration::from_millis(evidence.horizon_ms.into())
}

fn has_passing(evidence: &PathEvidence) -> bool {
    u128::from(evidence.passing_weight) * 100 > u128::from(evidence.weight) * INSIDE_PERCENT
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the evidence of a member with one check in each network.
    fn member(passing: u32, failing: u32, recovered: u32) -> PathEvidence {
        let mut it = PathEvidence::default();
        it.weight = u64::from(passing + failing + recovered) * NETWORK_WEIGHT;
        it.passing_weight = u64::from(passing) * NETWORK_WEIGHT;
        (it.failing, it.failing_again, it.recovered) = (failing, failing, recovered);
        it.horizon_ms = 2_000;
        it
    }

    fn is_split(members: &[PathEvidence], failed_for_ms: u64, needs_reference: bool) -> bool {
        let (mut evidence, now) = (Evidence::default(), Time::from_millis(10_000));
        for (node, it) in (0..).zip(members) {
            evidence.record_peer(now, NodeId(node), [*it, PathEvidence::default()]);
        }
        let query = SplitQuery {
            now,
            family: 0,
            since: Time::from_millis(10_000 - failed_for_ms),
            needs_reference,
            mutations: Mutations::NONE,
        };
        evidence.shows_split(query, &BrakeConfig::default())
    }

    #[test]
    fn a_split_needs_steady_passes_beside_steady_failures() {
        for (members, expected, what) in [
            ([member(5, 5, 0), member(5, 5, 0)], true, "half"),
            ([member(2, 8, 0), member(0, 10, 0)], true, "a tenth passes"),
            ([member(1, 9, 0), member(0, 10, 0)], false, "5 % pass"),
            ([member(5, 4, 1), member(5, 5, 0)], true, "one origin flaps"),
            ([member(2, 6, 2), member(5, 5, 0)], false, "packet loss"),
            (
                [member(10, 0, 0), member(0, 10, 0)],
                false,
                "one member's route",
            ),
        ] {
            assert_eq!(is_split(&members, 2_000, false), expected, "{what}");
        }
    }

    #[test]
    fn passes_from_before_the_failure_and_single_failures_prove_nothing() {
        assert!(!is_split(&[member(5, 5, 0)], 1_999, false));
        let mut once = member(5, 5, 0);
        once.failing_again = 2;
        assert!(!is_split(&[once], 2_000, false));
    }

    #[test]
    fn configured_references_must_pass() {
        let mut it = member(5, 5, 0);
        assert!(!is_split(&[it], 2_000, true));
        it.reference_age_ms = 2_001;
        assert!(!is_split(&[it], 2_000, true));
        it.reference_age_ms = 2_000;
        assert!(is_split(&[it], 2_000, true));
    }
}
