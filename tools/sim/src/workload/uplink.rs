//! A run in which the way to the origins fails, or many origins really do.

use crate::action::{Action, Phase, Plan};
use crate::clock::SECOND_US;
use crate::options::Options;
use crate::uplink::Uplink;
use crate::world::origin::OriginHealth;
use crate::world::addresses::network_index;

/// How long it lasts at least.
const LASTS_US: u64 = 40 * SECOND_US;

/// What really died is Down everywhere so long after its third failure and a
/// second opinion may have come: the ordinary time, and one window of the brake.
const DOWN_WITHIN_US: u64 = 8 * SECOND_US;

/// A run: calm, the fault, calm.
pub(super) fn plan(options: &Options, uplink: Uplink, from_us: u64, plan: &mut Plan) {
    let mut at_us = from_us;
    let lasts_us = LASTS_US.max(down_within_us(options) + SECOND_US);
    if uplink.has_no_outage() {
        at_us += 10 * SECOND_US;
        plan.push((at_us, Action::Phase(Phase::Quiet)));
        at_us += options.quiet_s * SECOND_US;
        plan.push((at_us, Action::Phase(Phase::End)));
        return;
    }
    plan.push((at_us, Action::Phase(Phase::Single)));
    at_us += 12 * options.interval_us.max(SECOND_US);
    plan.push((at_us, Action::Uplink(Some(uplink))));
    if uplink.has_origin_failures() {
        let dead = (0..options.checks as u32).filter(|&check| match uplink {
            Uplink::Networks => network_index(check, options).is_multiple_of(5),
            Uplink::Half | Uplink::HalfUnknown => check % 2 == 0,
            _ => check % 3 == 0,
        });
        let dead = dead.filter(|&check| check >= uplink.reference_count());
        let checks: Vec<u32> = dead.collect();
        let held_us = held_us(uplink, options);
        let down_us = at_us + held_us + down_within_us(options);
        plan.push((down_us, Action::JudgeDowns));
        let died_us = at_us;
        if held_us > 0 {
            at_us = down_us + SECOND_US;
            plan.push((at_us, Action::Uplink(Some(Uplink::Dead))));
        }
        for (at_us, health) in [
            (died_us, OriginHealth::Hanging),
            (at_us + lasts_us, OriginHealth::Good),
        ] {
            let (checks, why) = (checks.clone(), None);
            let origins = Action::Origins {
                checks,
                health,
                why,
            };
            plan.push((at_us, origins));
        }
    }
    if uplink == Uplink::Restart {
        plan.push((at_us + lasts_us / 4, Action::RestartAll));
    }
    at_us += lasts_us;
    plan.push((at_us - 1, Action::JudgeDowns));
    plan.push((at_us, Action::Uplink(None)));
    at_us += 10 * SECOND_US;
    // Where half of the nodes were blind they take their checks back, and two
    // probe each for a moment.
    if uplink != Uplink::HalfOfPop {
        plan.push((at_us, Action::JudgeReturn));
    }
    // Afterwards all is as it was: who dies now is Down.
    let few: Vec<u32> = (uplink.reference_count()..options.checks as u32)
        .step_by(20)
        .collect();
    let down_us = down_within_us(options);
    at_us += 2 * options.interval_us;
    for (wait_us, health) in [(0, OriginHealth::Hanging), (down_us, OriginHealth::Good)] {
        let (checks, why) = (few.clone(), None);
        let origins = Action::Origins {
            checks,
            health,
            why,
        };
        plan.push((at_us + wait_us, origins));
    }
    plan.push((at_us + down_us - 1, Action::JudgeDowns));
    at_us += down_us + 6 * options.interval_us;
    plan.push((at_us, Action::Phase(Phase::Rest)));
    at_us += 20 * SECOND_US;
    plan.push((at_us, Action::Phase(Phase::End)));
}

/// From an origin's death until it is Down in all tables, at most.
pub(super) fn down_within_us(options: &Options) -> u64 {
    3 * options.probe_period_us() + 2 * options.timeout_us() + DOWN_WITHIN_US
}

/// How long so many Downs are held at most.
fn held_us(uplink: Uplink, options: &Options) -> u64 {
    match uplink {
        Uplink::Half => 4 * options.probe_period_us() + options.timeout_us() + 2 * SECOND_US,
        Uplink::HalfUnknown => 301 * SECOND_US,
        _ => 0,
    }
}
