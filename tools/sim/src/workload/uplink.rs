//! Plans a run with a single uplink outage or mass failure of origins.

use crate::action::{Action, OriginHealth, Phase, Plan};
use crate::clock::SECOND_US;
use crate::options::Options;
use crate::uplink::Uplink;
use crate::world::addresses::network_index;

/// The minimum duration of the outage.
const OUTAGE_MIN_US: u64 = 40 * SECOND_US;

/// The time allowed for a failed origin to become Down on all agents, after three probes have
/// failed and another member has confirmed the failure. It includes one evaluation window of the
/// brake (the safeguard against mass Down verdicts).
const DOWN_WITHIN_US: u64 = 8 * SECOND_US;

/// Appends the scenario `uplink` to `plan`: a steady period, the outage and the recovery.
pub(super) fn plan_uplink_scenario(
    options: &Options,
    uplink: Uplink,
    from_us: u64,
    plan: &mut Plan,
) {
    let mut at_us = from_us;
    let lasts_us = OUTAGE_MIN_US.max(max_time_to_down_us(options) + SECOND_US);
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
            Uplink::Most => !network_index(check, options).is_multiple_of(10),
            _ => check % 3 == 0,
        });
        let dead = dead.filter(|&check| check >= uplink.reference_count());
        let checks: Vec<u32> = dead.collect();
        let down_us = at_us + max_time_to_down_us(options);
        plan.push((down_us, Action::VerifyDowns));
        let died_us = at_us;
        if matches!(uplink, Uplink::Half | Uplink::HalfUnknown) {
            at_us = down_us + SECOND_US;
            plan.push((at_us, Action::Uplink(Some(Uplink::Dead))));
        }
        for (at_us, health) in [
            (died_us, OriginHealth::Hanging),
            (at_us + lasts_us, OriginHealth::Good),
        ] {
            let (checks, fault) = (checks.clone(), None);
            let origins = Action::Origins {
                checks,
                health,
                fault,
            };
            plan.push((at_us, origins));
        }
    }
    if uplink == Uplink::Restart {
        plan.push((at_us + lasts_us / 4, Action::RestartAll));
    }
    at_us += lasts_us;
    plan.push((at_us - 1, Action::VerifyDowns));
    plan.push((at_us, Action::Uplink(None)));
    at_us += 10 * SECOND_US;
    // After `HalfOfPop`, the blind nodes take their checks back, which briefly gives each check two
    // probers.
    if uplink != Uplink::HalfOfPop {
        plan.push((at_us, Action::VerifyReturn));
    }
    // After the recovery, a real failure must be detected as usual.
    let few: Vec<u32> = (uplink.reference_count()..options.checks as u32)
        .step_by(20)
        .collect();
    let down_us = max_time_to_down_us(options);
    at_us += 2 * options.interval_us;
    for (wait_us, health) in [(0, OriginHealth::Hanging), (down_us, OriginHealth::Good)] {
        let (checks, fault) = (few.clone(), None);
        let origins = Action::Origins {
            checks,
            health,
            fault,
        };
        plan.push((at_us + wait_us, origins));
    }
    plan.push((at_us + down_us - 1, Action::VerifyDowns));
    at_us += down_us + 6 * options.interval_us;
    plan.push((at_us, Action::Phase(Phase::Rest)));
    at_us += 20 * SECOND_US;
    plan.push((at_us, Action::Phase(Phase::End)));
}

/// Returns the maximum time from an origin's failure until it is Down in all tables.
pub(super) fn max_time_to_down_us(options: &Options) -> u64 {
    3 * options.probe_period_us() + 2 * options.timeout_us() + DOWN_WITHIN_US
}
