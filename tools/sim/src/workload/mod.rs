//! What a run goes through, laid out in advance from its seed: the standard
//! workload, and before it, if faults were asked for, a stretch of turmoil.
//!
//! It only says what shall happen when; [`course`](crate::course) makes it happen.
mod liar;
mod names;
pub(crate) mod overrides;
mod reports;
mod series;
mod turmoil;
mod uplink;

use watchfire_testkit::SeededRng;

use crate::action::{Action, Phase, Plan};
use crate::clock::SECOND_US;
use crate::faults::Fault;
use crate::options::Options;
use crate::uplink::Uplink;
use crate::world::origin::OriginHealth;

use turmoil::{Turmoil, some_checks};

/// How long turmoil lasts, seconds.
const TURMOIL_S: u64 = 60;

/// Lays out a run.
#[must_use]
pub(crate) fn plan(options: &Options, rng: &mut SeededRng) -> Plan {
    let mut plan = Plan::new();
    let mut at_us = settle(options, rng, &mut plan);
    let settled_us = at_us;
    if options.faults.iter().any(Fault::is_scheduled_event) {
        plan.push((at_us, Action::Phase(Phase::Turmoil)));
        let end_us = at_us + TURMOIL_S * SECOND_US;
        Turmoil {
            options,
            rng,
            plan: &mut plan,
            from_us: at_us,
            end_us,
        }
        .lay_out();
        at_us = end_us;
        plan.push((at_us, Action::Phase(Phase::Calm)));
        at_us += 20 * SECOND_US;
    }
    if options.by_name {
        at_us = at_us.max(names::plan(settled_us, &mut plan));
    }
    match (options.reports, options.uplink) {
        (Some(it), _) => reports::plan(options, it, rng, (settled_us, at_us), &mut plan),
        (None, Some(Uplink::Series)) => series::plan(options, rng, at_us, &mut plan),
        (None, Some(uplink)) => uplink::plan(options, uplink, at_us, &mut plan),
        (None, None) => standard(options, rng, at_us, &mut plan),
    }
    if options.overrides && options.uplink.is_some_and(Uplink::has_no_outage) {
        overrides::plan_some(settled_us, &mut plan);
    } else if options.overrides && options.uplink != Some(Uplink::Series) {
        let mut rng = rng.fork(0x0f);
        overrides::plan(options, &mut rng, settled_us, &mut plan);
    }
    // Stable: what was laid out first happens first.
    plan.sort_by_key(|(at_us, _)| *at_us);
    plan
}

fn settle(options: &Options, rng: &mut SeededRng, plan: &mut Plan) -> u64 {
    plan.push((0, Action::Phase(Phase::Settle)));
    for host in 0..options.nodes {
        let at_us = rng.below(500_000);
        if options.faults.contains(Fault::LateConfig) && rng.chance(0.5) {
            let late = some_checks(rng, options.checks, 0.5);
            plan.push((
                at_us,
                Action::Take {
                    host,
                    checks: late.clone(),
                },
            ));
            let give = Action::Give {
                host,
                checks: late,
                why: Fault::LateConfig,
            };
            plan.push((at_us + rng.range(SECOND_US, 15 * SECOND_US), give));
        }
        plan.push((at_us, Action::Boot { host }));
    }
    15 * SECOND_US
}

fn standard(options: &Options, rng: &mut SeededRng, from_us: u64, plan: &mut Plan) {
    let interval_us = options.interval_us;
    let mut at_us = from_us;
    plan.push((at_us, Action::Phase(Phase::Single)));
    let one = vec![rng.index(options.checks) as u32];
    for health in [OriginHealth::Refusing, OriginHealth::Good] {
        let checks = one.clone();
        plan.push((
            at_us + rng.below(interval_us),
            Action::Origins {
                checks,
                health,
                why: None,
            },
        ));
        at_us += 8 * interval_us;
    }
    plan.push((at_us, Action::Phase(Phase::Mass)));
    let half = some_checks(rng, options.checks, 0.5);
    for health in [OriginHealth::Refusing, OriginHealth::Good] {
        plan.push((
            at_us,
            Action::Origins {
                checks: half.clone(),
                health,
                why: None,
            },
        ));
        at_us += 10 * interval_us;
    }
    plan.push((at_us, Action::Phase(Phase::Crash)));
    let victim = rng.index(options.nodes);
    let crash_us = at_us + rng.below(SECOND_US);
    plan.push((
        crash_us,
        Action::Kill {
            host: victim,
            why: Fault::Crash,
        },
    ));
    at_us += 15 * SECOND_US;
    plan.push((at_us, Action::Phase(Phase::Restart)));
    plan.push((at_us + rng.below(SECOND_US), Action::Boot { host: victim }));
    at_us += 20 * SECOND_US;
    plan.push((at_us, Action::Phase(Phase::Quiet)));
    at_us += options.quiet_s * SECOND_US;
    plan.push((at_us, Action::Phase(Phase::Rest)));
    at_us += 20 * SECOND_US;
    plan.push((at_us, Action::Phase(Phase::End)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::FaultSet;

    #[test]
    fn a_plan_is_ordered_and_ends() {
        let options = Options {
            faults: FaultSet::ALL,
            ..Options::default()
        };
        let plan = plan(&options, &mut SeededRng::new(3));
        assert!(plan.is_sorted_by_key(|(at_us, _)| *at_us));
        assert_eq!(
            plan.last().map(|(_, action)| action),
            Some(&Action::Phase(Phase::End))
        );
        let boots = plan
            .iter()
            .filter(|(_, action)| matches!(action, Action::Boot { .. }));
        assert!(boots.count() > 24);
    }

    #[test]
    fn without_faults_there_is_no_turmoil() {
        let plan = plan(&Options::default(), &mut SeededRng::new(3));
        assert!(!plan.contains(&(15 * SECOND_US, Action::Phase(Phase::Turmoil))));
    }
}
