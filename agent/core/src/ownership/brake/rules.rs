//! Pure functions that decide when the brake engages and releases, from the failure counts of this
//! node and its peers and from the verdicts of the reference addresses.

use core::time::Duration;

use watchfire_wire::message::replica::FailureShare;

use crate::ownership::config::BrakeConfig;

/// One value per address family: IPv4 at index 0, and IPv6 at index 1.
pub(crate) type Families<T> = [T; 2];

/// Returns the index of the address family of `network`, which is the top bit of its ID.
pub(crate) const fn family_of(network: u64) -> usize {
    (network >> 63) as usize
}

/// The combined state of the reference checks, which fail only if the uplink or the Internet does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum References {
    /// No reference is configured, or none has ever been Up.
    #[default]
    None,
    /// No reference is Up, although some have been.
    Dead,
    /// Most of the references that have ever been Up are Up.
    Living,
    /// Some references are Up, but not a majority.
    Unsure,
}

/// The inputs of the brake rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BrakeFacts {
    /// The failure counts of this node's own probes.
    pub(crate) own: FailureShare,
    /// The sum of the failure counts that peers have sent.
    pub(crate) heard: FailureShare,
    /// The number of other live members. `braked` counts those whose brake is engaged.
    pub(crate) members: usize,
    pub(crate) braked: usize,
    pub(crate) references: References,
    /// The time that references need to turn Down after an uplink failure.
    pub(crate) reference_wait: Duration,
    /// The additional time that references need to turn Down if no peer can confirm the failure.
    pub(crate) unconfirmed_wait: Duration,
    /// The time for which this node's brake has been engaged, if it is.
    pub(crate) held_for: Option<Duration>,
    /// Whether nearly all checks failed at some time during the hold.
    pub(crate) was_widespread: bool,
}

impl BrakeFacts {
    const fn pooled(&self) -> FailureShare {
        sum(&self.own, &self.heard)
    }

    /// Returns whether nearly all checks in the POP are failing, or have been during the hold.
    pub(super) fn is_widespread(&self, config: &BrakeConfig) -> bool {
        self.was_widespread || fails(&self.pooled(), config.share_of_few)
    }
}

/// The decision of the brake rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ruling {
    /// New Downs proceed to their second opinion.
    Free(Freed),
    /// New Downs are held.
    Hold,
    /// The fault is local: nearly all checks fail on this node, and few fail on its peers.
    Blind,
}

/// The reason why the brake does not hold new Downs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freed {
    /// The failure ratio is below the threshold.
    Passing,
    /// The references are Up, so the failures of the origins are real.
    References,
    /// The brake has been engaged for the maximum duration.
    Bound,
}

/// Applies the brake rules to one address `family`. Falls back to `world`, the facts for both
/// families together, if the family's own sample is not decisive.
pub(crate) fn rule_of_family(
    family: &BrakeFacts,
    world: &BrakeFacts,
    config: &BrakeConfig,
) -> Ruling {
    let part = family.pooled();
    if part.probed == world.pooled().probed {
        return rule(world, config);
    }
    let alone = rule(family, &of_one_family(config));
    let passes = checks(&part) >= config.many && !fails(&part, config.share_to_let_go);
    match alone {
        Ruling::Free(Freed::Passing) if !passes => rule(world, config),
        Ruling::Free(Freed::Bound) => match rule(world, config) {
            Ruling::Free(_) => alone,
            held => held,
        },
        decided => decided,
    }
}

/// Returns the stricter thresholds for a failure of one address family alone: nearly all of many
/// checks must fail, in many networks. The shorter hold applies, as the other family responds.
fn of_one_family(config: &BrakeConfig) -> BrakeConfig {
    BrakeConfig {
        share: config.share_of_few,
        few: config.many,
        networks: config.networks_of_family,
        hold_dark: config.hold,
        ..config.clone()
    }
}

/// Applies the brake rules to `evidence`, in order of precedence.
pub(super) fn rule(evidence: &BrakeFacts, config: &BrakeConfig) -> Ruling {
    let BrakeFacts { own, heard, .. } = evidence;
    let pooled = evidence.pooled();
    let bound = if passing_somewhere(&pooled) {
        config.hold
    } else {
        config.hold_dark
    };
    if !config.enabled {
        return Ruling::Free(Freed::Passing);
    }
    if evidence.held_for.is_some_and(|held| held >= bound) {
        return Ruling::Free(Freed::Bound);
    }
    if evidence.references == References::Dead {
        return Ruling::Hold;
    }
    let far_apart =
        |failure_share: &FailureShare| failure_share.networks.count_ones() >= config.networks;
    let alone = far_apart(own)
        && checks(own) >= config.min_clear_sample()
        && fails(own, config.share_of_few);
    // Members that see nothing give no second opinion, so a dead reference still shows as Up.
    let is_widespread = evidence.is_widespread(config);
    let wait = evidence.reference_wait + evidence.unconfirmed_wait * u32::from(is_widespread);
    let waited = evidence.held_for >= Some(wait);
    if evidence.references == References::Living && waited {
        return Ruling::Free(Freed::References);
    }
    if alone && checks(heard) >= config.many && !fails(heard, config.share_to_let_go) {
        return Ruling::Blind;
    }
    let let_go = checks(&pooled) >= config.few && !fails(&pooled, config.share_to_let_go);
    let others = evidence.members > 1 && 2 * evidence.braked >= evidence.members;
    if others && !(let_go && checks(&pooled) >= config.many) {
        return Ruling::Hold;
    }
    let holds = if evidence.held_for.is_some() {
        checks(&pooled) >= config.few && !let_go
    } else if !far_apart(&pooled) {
        false
    } else if checks(&pooled) >= config.many {
        fails(&pooled, config.share)
    } else {
        checks(&pooled) >= config.few && fails(&pooled, config.share_of_few)
    };
    if holds {
        Ruling::Hold
    } else {
        Ruling::Free(Freed::Passing)
    }
}

/// Returns whether `sample` is large enough to rule out an uplink failure or to show one.
pub(super) fn is_conclusive(sample: &FailureShare, config: &BrakeConfig) -> bool {
    let few_fail = !fails(sample, config.share_to_let_go);
    checks(sample)
        >= if few_fail {
            config.min_clear_sample()
        } else {
            config.many
        }
}

/// Returns the number of probed checks in `failure_share`, rounded down.
pub(super) const fn checks(failure_share: &FailureShare) -> u64 {
    (failure_share.probed / 1_000) as u64
}

/// Returns whether at least `share` thousandths of both the checks and the networks have failed.
fn fails(failure_share: &FailureShare, share: u64) -> bool {
    is_share(failure_share.failed, failure_share.probed, share)
        && is_share(
            failure_share.networks_failed,
            failure_share.networks_probed,
            share,
        )
}

fn is_share(failed: u32, probed: u32, share: u64) -> bool {
    probed > 0 && u64::from(failed) * 1_000 >= u64::from(probed) * share
}

/// Returns whether more than 5% of both the networks and the checks still respond.
fn passing_somewhere(pooled: &FailureShare) -> bool {
    !is_share(pooled.networks_failed, pooled.networks_probed, 950)
        && !is_share(pooled.failed, pooled.probed, 950)
}

pub(crate) const fn sum(one: &FailureShare, other: &FailureShare) -> FailureShare {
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
pub(crate) fn is_foul(failure_share: &Families<FailureShare>) -> bool {
    let all = sum(&failure_share[0], &failure_share[1]);
    let several = all.failed >= 2_000 || all.probed < 6_000;
    let foul = all.failed > 0 && several && is_share(all.failed, all.probed, 100);
    let cut_off = |it: &FailureShare| it.failed >= 2_000 && is_share(it.failed, it.probed, 800);
    foul || failure_share.iter().any(cut_off)
}
