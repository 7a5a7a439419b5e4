//! Pure functions that decide when the brake engages and releases, from the failure counts of this
//! node and its peers and from the verdicts of the reference addresses.

use core::time::Duration;

use watchfire_wire::message::replica::FailureShare;

use crate::ownership::config::BrakeConfig;

/// One value per address family: IPv4 at index 0, and IPv6 at index 1.
pub(crate) type PerFamily<T> = [T; 2];

/// Returns the index of the address family of `network`, which is the top bit of its ID.
pub(crate) const fn family_of(network: u64) -> usize {
    (network >> 63) as usize
}

/// The combined state of the reference checks, which fail only if the uplink or the Internet does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum References {
    /// No reference address is configured, or none has ever been Up.
    #[default]
    None,
    /// No reference address is Up now, although some were Up earlier.
    Dead,
    /// Of the reference addresses that have ever been Up, a majority is Up now.
    Living,
    /// Some reference addresses are Up, but not a majority.
    Unsure,
}

/// The measurements from which a node decides whether to suspend new Down verdicts (the brake).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BrakeFacts {
    /// The failure counts of this node's own probes.
    pub(crate) own: FailureShare,
    /// The sum of the failure counts that peers have sent.
    pub(crate) peers: FailureShare,
    /// The number of other live members. `braked` counts those whose brake is engaged.
    pub(crate) members: usize,
    pub(crate) braked: usize,
    pub(crate) references: References,
    /// The time that the checks of reference addresses need to turn Down after an uplink failure.
    pub(crate) reference_wait: Duration,
    /// The additional time that a reference check needs to turn Down if no peer confirms its
    /// failure.
    pub(crate) unconfirmed_wait: Duration,
    /// The time for which this node's brake has been engaged, if it is.
    pub(crate) held_for: Option<Duration>,
    /// Whether nearly all checks failed at some time while the brake was engaged.
    pub(crate) was_widespread: bool,
}

impl BrakeFacts {
    const fn pooled_counts(&self) -> FailureShare {
        add_counts(&self.own, &self.peers)
    }

    /// Returns whether nearly all checks in the POP are failing, or did while the brake was
    /// engaged.
    pub(super) fn is_widespread(&self, config: &BrakeConfig) -> bool {
        self.was_widespread || has_failure_ratio(&self.pooled_counts(), config.share_of_few)
    }
}

/// The decision on whether the brake suspends new Down verdicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BrakeDecision {
    /// The brake is off for the given reason, so failing checks proceed to a second opinion.
    Free(ReleaseCause),
    /// The brake is engaged, so new Down verdicts are suspended.
    Hold,
    /// The fault is local: nearly all checks fail on this node, and few fail on its peers.
    Blind,
}

/// The reason why the brake does not suspend new Down verdicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReleaseCause {
    /// The share of failing checks is below the brake's threshold.
    Passing,
    /// The reference addresses are Up, so the uplink works and the origins have really failed.
    References,
    /// Other origins pass steadily, so the failing ones are unreachable from this POP.
    Split,
    /// The brake has been engaged for the maximum duration.
    Bound,
}

/// Decides whether to suspend the Down verdicts of one address family, from its measurements
/// `family`. If those are not decisive, uses `world`, which covers IPv4 and IPv6 together.
pub(crate) fn decide_for_family(
    family: &BrakeFacts,
    world: &BrakeFacts,
    config: &BrakeConfig,
) -> BrakeDecision {
    let part = family.pooled_counts();
    if part.probed == world.pooled_counts().probed {
        return decide_brake(world, config);
    }
    let alone = decide_brake(family, &single_family_config(config));
    let passes =
        checks_probed(&part) >= config.many && !has_failure_ratio(&part, config.share_to_let_go);
    match alone {
        BrakeDecision::Free(ReleaseCause::Passing) if !passes => decide_brake(world, config),
        BrakeDecision::Free(ReleaseCause::Bound) => match decide_brake(world, config) {
            BrakeDecision::Free(_) => alone,
            held => held,
        },
        decided => decided,
    }
}

/// Returns the stricter brake thresholds that apply if only one address family fails: nearly all of
/// many checks must fail, in many networks. The brake's shorter time limit applies, because the
/// other family still responds.
fn single_family_config(config: &BrakeConfig) -> BrakeConfig {
    BrakeConfig {
        share: config.share_of_few,
        few: config.many,
        networks: config.networks_of_family,
        hold_dark: config.hold,
        ..config.clone()
    }
}

/// Decides from `facts` whether to suspend new Down verdicts. The first matching rule applies.
pub(super) fn decide_brake(facts: &BrakeFacts, config: &BrakeConfig) -> BrakeDecision {
    let BrakeFacts { own, peers, .. } = facts;
    let pooled = facts.pooled_counts();
    let bound = if has_passing_networks(&pooled) {
        config.hold
    } else {
        config.hold_dark
    };
    if !config.enabled {
        return BrakeDecision::Free(ReleaseCause::Passing);
    }
    if facts.held_for.is_some_and(|held| held >= bound) {
        return BrakeDecision::Free(ReleaseCause::Bound);
    }
    if facts.references == References::Dead {
        return BrakeDecision::Hold;
    }
    let far_apart = |counts: &FailureShare| counts.networks.count_ones() >= config.networks;
    let alone = far_apart(own)
        && checks_probed(own) >= config.min_clear_sample()
        && has_failure_ratio(own, config.share_of_few);
    // Members that reach no origin abstain from votes, so a failed reference may still be Up.
    let is_widespread = facts.is_widespread(config);
    let wait = facts.reference_wait + facts.unconfirmed_wait * u32::from(is_widespread);
    let waited = facts.held_for >= Some(wait);
    if facts.references == References::Living && waited {
        return BrakeDecision::Free(ReleaseCause::References);
    }
    if alone
        && checks_probed(peers) >= config.many
        && !has_failure_ratio(peers, config.share_to_let_go)
    {
        return BrakeDecision::Blind;
    }
    let may_release =
        checks_probed(&pooled) >= config.few && !has_failure_ratio(&pooled, config.share_to_let_go);
    let others = facts.members > 1 && 2 * facts.braked >= facts.members;
    if others && !(may_release && checks_probed(&pooled) >= config.many) {
        return BrakeDecision::Hold;
    }
    let holds = if facts.held_for.is_some() {
        checks_probed(&pooled) >= config.few && !may_release
    } else if !far_apart(&pooled) {
        false
    } else if checks_probed(&pooled) >= config.many {
        has_failure_ratio(&pooled, config.share)
    } else {
        checks_probed(&pooled) >= config.few && has_failure_ratio(&pooled, config.share_of_few)
    };
    if holds {
        BrakeDecision::Hold
    } else {
        BrakeDecision::Free(ReleaseCause::Passing)
    }
}

/// Returns whether `sample` is large enough to rule out an uplink failure or to show one.
pub(super) fn is_conclusive(sample: &FailureShare, config: &BrakeConfig) -> bool {
    let few_fail = !has_failure_ratio(sample, config.share_to_let_go);
    checks_probed(sample)
        >= if few_fail {
            config.min_clear_sample()
        } else {
            config.many
        }
}

/// Returns the number of probed checks in `counts`, rounded down.
pub(super) const fn checks_probed(counts: &FailureShare) -> u64 {
    (counts.probed / 1_000) as u64
}

/// Returns whether at least `share` thousandths of both the checks and the networks have failed.
fn has_failure_ratio(counts: &FailureShare, share: u64) -> bool {
    reaches_ratio(counts.failed, counts.probed, share)
        && reaches_ratio(counts.networks_failed, counts.networks_probed, share)
}

fn reaches_ratio(failed: u32, probed: u32, share: u64) -> bool {
    probed > 0 && u64::from(failed) * 1_000 >= u64::from(probed) * share
}

/// Returns whether more than 5% of both the networks and the checks still respond.
fn has_passing_networks(pooled: &FailureShare) -> bool {
    !reaches_ratio(pooled.networks_failed, pooled.networks_probed, 950)
        && !reaches_ratio(pooled.failed, pooled.probed, 950)
}

pub(crate) const fn add_counts(one: &FailureShare, other: &FailureShare) -> FailureShare {
    FailureShare {
        window_ms: one.window_ms,
        probed: one.probed.saturating_add(other.probed),
        failed: one.failed.saturating_add(other.failed),
        networks_probed: one.networks_probed.saturating_add(other.networks_probed),
        networks_failed: one.networks_failed.saturating_add(other.networks_failed),
        networks: one.networks | other.networks,
    }
}

/// Returns whether enough checks fail, overall or in one family, to send the counts to peers.
pub(crate) fn is_worth_reporting(counts: &PerFamily<FailureShare>) -> bool {
    let all = add_counts(&counts[0], &counts[1]);
    let several = all.failed >= 2_000 || all.probed < 6_000;
    let is_high = all.failed > 0 && several && reaches_ratio(all.failed, all.probed, 100);
    let cut_off =
        |it: &FailureShare| it.failed >= 2_000 && reaches_ratio(it.failed, it.probed, 800);
    is_high || counts.iter().any(cut_off)
}
