//! One POP goes through one outage after another. Each meets what those before it have left
//! behind, and a large POP, which takes long to form, does so once for all of them.

use watchfire_core::overrides::{Op, POP};
use watchfire_testkit::SeededRng;

use super::overrides::{self, NAMES};
use super::uplink::down_within_us;
use crate::action::{Action, Phase, Plan};
use crate::clock::SECOND_US;
use crate::options::Options;
use crate::uplink::Uplink;
use crate::world::origin::OriginHealth;
use crate::world::addresses::network_index;

/// What can happen. Each does once before any comes again.
#[derive(Clone, Copy, Debug)]
enum Outage {
    /// The origins live, and the way to them fails so.
    Of(Uplink),
    /// A third of them dies, all over the world.
    Third,
    /// Those of one network die.
    Network,
}

const OUTAGES: [Outage; 6] = [
    Outage::Of(Uplink::Dead),
    Outage::Of(Uplink::Slow),
    Outage::Of(Uplink::Lossy),
    Outage::Of(Uplink::HalfOfPop),
    Outage::Third,
    Outage::Network,
];

/// After an outage's end the return is watched for so long.
const RETURN_US: u64 = 10 * SECOND_US;

/// Members that were blind have taken their checks back so long after that.
const TAKE_BACK_US: u64 = 10 * SECOND_US;

/// The share of outages in which an operator freezes the POP.
const FREEZES: f64 = 0.05;

/// Lays out all outages, and the rest after them.
pub(super) fn plan(options: &Options, rng: &mut SeededRng, from_us: u64, plan: &mut Plan) {
    if options.overrides {
        overrides::set_a_clock_wrong(options, rng, plan);
    }
    plan.push((from_us, Action::Phase(Phase::Single)));
    let mut at_us = from_us + 20 * options.interval_us.max(SECOND_US);
    let mut order = OUTAGES;
    for place in (0..order.len()).cycle().take(options.outages as usize) {
        if place == 0 {
            rng.shuffle(&mut order);
        }
        let begin_us = at_us + rng.below(options.interval_us);
        at_us = lay_out(order[place], options, rng, begin_us, plan);
        if options.overrides {
            decide(options, rng, (begin_us, at_us), plan);
        }
    }
    plan.push((at_us, Action::Phase(Phase::Rest)));
    plan.push((at_us + 20 * SECOND_US, Action::Phase(Phase::End)));
}

/// Lays out one, and gives when all is as it was before.
fn lay_out(
    outage: Outage,
    options: &Options,
    rng: &mut SeededRng,
    at_us: u64,
    plan: &mut Plan,
) -> u64 {
    let judged_us = at_us + down_within_us(options);
    let end_us = judged_us + rng.range(1, 2 * options.interval_us);
    plan.push((judged_us, Action::JudgeDowns));
    let checks = victims(outage, options, rng);
    for (at_us, health) in [(at_us, OriginHealth::Hanging), (end_us, OriginHealth::Good)] {
        let (checks, why) = (checks.clone(), None);
        plan.push((
            at_us,
            Action::Origins {
                checks,
                health,
                why,
            },
        ));
    }
    if let Outage::Of(uplink) = outage {
        plan.push((at_us, Action::Uplink(Some(uplink))));
        plan.push((end_us, Action::Uplink(None)));
    }
    let mut over_us = end_us + RETURN_US;
    if matches!(outage, Outage::Of(Uplink::HalfOfPop)) {
        let half = rng.sample(options.nodes, options.nodes / 2);
        plan.push((at_us, Action::WithoutUplink(half)));
        // Two probe each check for a moment then: that is a handover, and no herd.
        over_us += TAKE_BACK_US;
    } else {
        plan.push((over_us, Action::JudgeReturn));
    }
    over_us = over_us.max(end_us + 6 * options.interval_us);
    plan.push((over_us, Action::JudgeDowns));
    over_us
}

/// The checks whose origins really die.
fn victims(outage: Outage, options: &Options, rng: &mut SeededRng) -> Vec<u32> {
    match outage {
        Outage::Of(_) => Vec::new(),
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

/// Operators decide about each name while it lasts, and now and then freeze the POP.
fn decide(options: &Options, rng: &mut SeededRng, (from_us, to_us): (u64, u64), plan: &mut Plan) {
    for (name, &text) in NAMES.iter().enumerate() {
        let at_us = rng.range(from_us, to_us);
        if text != POP {
            overrides::decide(options, rng, at_us, name, plan);
        } else if rng.chance(FREEZES) {
            let freeze = Action::Decide {
                host: rng.index(options.nodes),
                name,
                op: Op::Freeze,
                for_ms: Some(rng.range(6_000, 15_000)),
            };
            plan.push((at_us, freeze));
        }
    }
}
