//! When the brake holds and when it lets go: a pure function of what fails here and
//! elsewhere, and of what the references say.

use core::time::Duration;

use watchfire_wire::message::replica::FailureShare;

use crate::ownership::config::BrakeConfig;

/// Of IPv4, and of IPv6.
pub(crate) type Families<T> = [T; 2];

/// Which family the addresses of a network belong to, by its number.
pub(crate) const fn family_of(network: u64) -> usize {
    (network >> 63) as usize
}

/// What the references say: checks of addresses that only a dead uplink, or a
/// dead Internet, makes fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum References {
    /// There are none, or none that ever answered.
    #[default]
    None,
    /// All that once answered are Down.
    Dead,
    /// Most are Up.
    Living,
    /// Anything between.
    Unsure,
}

/// All that a ruling rests on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BrakeFacts {
    /// What this node saw.
    pub(crate) own: FailureShare,
    /// What it heard, added up.
    pub(crate) heard: FailureShare,
    /// Living members beside this node, and how many of them are braked.
    pub(crate) members: usize,
    pub(crate) braked: usize,
    pub(crate) references: References,
    /// By then references that died with the uplink would be Down.
    pub(crate) reference_wait: Duration,
    /// How much longer that takes if no peer can confirm it.
    pub(crate) unconfirmed_wait: Duration,
    /// For how long this node has been braked.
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

/// What to do with a new Down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ruling {
    /// It goes its way: a second opinion, then the tables.
    Free(Freed),
    /// It is held.
    Hold,
    /// It is this node that does not see: nearly all fails here, and little
    /// elsewhere.
    Blind,
}

/// Why nothing is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freed {
    /// Too little fails.
    Passing,
    /// The references answer: the origins do fail.
    References,
    /// It was held for as long as can be.
    Bound,
}

/// What to do with a Down, by what is known of addresses of its family and of the
/// whole world. The family decides where it can.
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

/// How one family of addresses is judged while the other is well: nearly all of
/// many must fail, in many networks, and what answers is the other family.
fn of_one_family(config: &BrakeConfig) -> BrakeConfig {
    BrakeConfig {
        share: config.share_of_few,
        few: config.many,
        networks: config.networks_of_family,
        hold_dark: config.hold,
        ..config.clone()
    }
}

/// The rules, in their order.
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

/// Whole checks that were probed.
pub(super) const fn checks(failure_share: &FailureShare) -> u64 {
    (failure_share.probed / 1_000) as u64
}

/// Such a share fails, of the checks and of the networks.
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

/// A twentieth of the networks, and of the checks, still answers.
fn passing_somewhere(pooled: &FailureShare) -> bool {
    !is_share(pooled.networks_failed, pooled.networks_probed, 950)
        && !is_share(pooled.failed, pooled.probed, 950)
}

/// Both together.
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

/// So much fails that others should hear of it: in all, or of one family.
pub(crate) fn is_foul(failure_share: &Families<FailureShare>) -> bool {
    let all = sum(&failure_share[0], &failure_share[1]);
    let several = all.failed >= 2_000 || all.probed < 6_000;
    let foul = all.failed > 0 && several && is_share(all.failed, all.probed, 100);
    let cut_off = |it: &FailureShare| it.failed >= 2_000 && is_share(it.failed, it.probed, 800);
    foul || failure_share.iter().any(cut_off)
}
