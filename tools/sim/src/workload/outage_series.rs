//! Plans a series of outages in one POP. Each outage starts from the state that the previous ones
//! left, and a large POP has to form only once.

use watchfire_core::overrides::{Op, POP};
use watchfire_testkit::SeededRng;

use super::overrides;
use super::uplink::max_time_to_down_us;
use crate::action::{Action, OVERRIDE_TARGETS, OriginHealth, Phase, Plan};
use crate::clock::SECOND_US;
use crate::options::Options;
use crate::uplink::Uplink;
use crate::world::addresses::network_index;

/// A type of outage. Every type occurs once before any type repeats.
#[derive(Clone, Copy, Debug)]
enum Outage {
    /// The uplink fails in the given way, and the origins stay healthy.
    UplinkFailure(Uplink),
    /// A third of the origins fail, spread over all networks.
    Third,
    /// All origins in one network fail.
    Network,
}

const OUTAGES: [Outage; 6] = [
    Outage::UplinkFailure(Uplink::Dead),
    Outage::UplinkFailure(Uplink::Slow),
    Outage::UplinkFailure(Uplink::Lossy),
    Outage::UplinkFailure(Uplink::HalfOfPop),
    Outage::Third,
    Outage::Network,
];

/// The time after an outage during which the probe rate is checked.
const RECOVERY_US: u64 = 10 * SECOND_US;

/// The additional time that members which had lost their uplink need to take their checks back
/// after an outage.
const TAKE_BACK_US: u64 = 10 * SECOND_US;

/// The fraction of outages during which an operator freezes the POP.
const FREEZES: f64 = 0.05;

/// Appends all outages and the final convergence phase to `plan`.
pub(super) fn plan_outage_series(
    options: &Options,
    rng: &mut SeededRng,
    from_us: u64,
    plan: &mut Plan,
) {
    if options.overrides {
        overrides::plan_wall_clock_offset(options, rng, plan);
    }
    plan.push((from_us, Action::Phase(Phase::Single)));
    let mut at_us = from_us + 20 * options.interval_us.max(SECOND_US);
    let mut order = OUTAGES;
    for position in (0..order.len()).cycle().take(options.outages as usize) {
        if position == 0 {
            rng.shuffle(&mut order);
        }
        let begin_us = at_us + rng.below(options.interval_us);
        at_us = plan_outage(order[position], options, rng, begin_us, plan);
        if options.overrides {
            plan_overrides_during_outage(options, rng, (begin_us, at_us), plan);
        }
    }
    plan.push((at_us, Action::Phase(Phase::Rest)));
    plan.push((at_us + 20 * SECOND_US, Action::Phase(Phase::End)));
}

/// Appends `outage` to `plan`, and returns the time by which the POP has recovered.
fn plan_outage(
    outage: Outage,
    options: &Options,
    rng: &mut SeededRng,
    at_us: u64,
    plan: &mut Plan,
) -> u64 {
    let checked_us = at_us + max_time_to_down_us(options);
    let end_us = checked_us + rng.range(1, 2 * options.interval_us);
    plan.push((checked_us, Action::VerifyDowns));
    let checks = choose_failing_checks(outage, options, rng);
    for (at_us, health) in [(at_us, OriginHealth::Hanging), (end_us, OriginHealth::Good)] {
        let (checks, fault) = (checks.clone(), None);
        plan.push((
            at_us,
            Action::Origins {
                checks,
                health,
                fault,
            },
        ));
    }
    if let Outage::UplinkFailure(uplink) = outage {
        plan.push((at_us, Action::Uplink(Some(uplink))));
        plan.push((end_us, Action::Uplink(None)));
    }
    let mut over_us = end_us + RECOVERY_US;
    if matches!(outage, Outage::UplinkFailure(Uplink::HalfOfPop)) {
        let half = rng.sample(options.nodes, options.nodes / 2);
        plan.push((at_us, Action::WithoutUplink(half)));
        // The handovers briefly give each check two probers, so the probe rate is not checked.
        over_us += TAKE_BACK_US;
    } else {
        plan.push((over_us, Action::VerifyReturn));
    }
    over_us = over_us.max(end_us + 6 * options.interval_us);
    plan.push((over_us, Action::VerifyDowns));
    over_us
}

/// Returns the checks whose origins fail during `outage`.
fn choose_failing_checks(outage: Outage, options: &Options, rng: &mut SeededRng) -> Vec<u32> {
    match outage {
        Outage::UplinkFailure(_) => Vec::new(),
        Outage::Third => {
            let third = rng.sample(options.checks, options.checks / 3);
            third.into_iter().map(|check| check as u32).collect()
        }
        Outage::Network => {
            let dead = network_index(rng.index(options.checks) as u32, options);
            let all = 0..options.checks as u32;
            all.filter(|&check| network_index(check, options) == dead)
                .collect()
        }
    }
}

/// Schedules an override for each origin name during an outage, and occasionally a freeze.
fn plan_overrides_during_outage(
    options: &Options,
    rng: &mut SeededRng,
    (from_us, to_us): (u64, u64),
    plan: &mut Plan,
) {
    for (name, &text) in OVERRIDE_TARGETS.iter().enumerate() {
        let at_us = rng.range(from_us, to_us);
        if text != POP {
            overrides::plan_override(options, rng, at_us, name, plan);
        } else if rng.chance(FREEZES) {
            let freeze = Action::SubmitOverride {
                host: rng.index(options.nodes),
                name,
                op: Op::Freeze,
                duration_ms: Some(rng.range(6_000, 15_000)),
            };
            plan.push((at_us, freeze));
        }
    }
}
