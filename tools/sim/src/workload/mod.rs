//! Builds the plan of a run from its seed. The plan contains the workload, preceded by a fault
//! phase if any scheduled faults are enabled.
//!
//! This module only schedules actions. The [driver](crate::driver) executes them.
mod dns;
mod fault_phase;
mod forger;
mod outage_series;
pub(crate) mod overrides;
mod reports;
mod uplink;

use fault_phase::{FaultPlanner, sample_checks};
use watchfire_testkit::SeededRng;

use crate::action::{Action, OriginHealth, Phase, Plan};
use crate::clock::SECOND_US;
use crate::faults::Fault;
use crate::options::Options;
use crate::uplink::Uplink;

/// The duration of the fault phase, in seconds.
const FAULT_PHASE_S: u64 = 60;

/// Returns all actions of a run with `options`, sorted by time.
#[must_use]
pub(crate) fn plan_run(options: &Options, rng: &mut SeededRng) -> Plan {
    let mut plan = Plan::new();
    let mut at_us = plan_startup(options, rng, &mut plan);
    let settled_us = at_us;
    if options.faults.iter().any(Fault::is_scheduled_event) {
        plan.push((at_us, Action::Phase(Phase::Faults)));
        let end_us = at_us + FAULT_PHASE_S * SECOND_US;
        FaultPlanner {
            options,
            rng,
            plan: &mut plan,
            from_us: at_us,
            end_us,
        }
        .schedule_faults();
        at_us = end_us;
        plan.push((at_us, Action::Phase(Phase::Recovery)));
        at_us += 20 * SECOND_US;
    }
    if options.by_name {
        at_us = at_us.max(dns::plan_dns_faults(settled_us, &mut plan));
    }
    match (options.reports, options.uplink) {
        (Some(it), _) => {
            reports::plan_report_scenario(options, it, rng, (settled_us, at_us), &mut plan)
        }
        (None, Some(Uplink::Series)) => {
            outage_series::plan_outage_series(options, rng, at_us, &mut plan)
        }
        (None, Some(uplink)) => uplink::plan_uplink_scenario(options, uplink, at_us, &mut plan),
        (None, None) => plan_standard_workload(options, rng, at_us, &mut plan),
    }
    if options.overrides && options.uplink.is_some_and(Uplink::has_no_outage) {
        overrides::plan_fixed_overrides(settled_us, &mut plan);
    } else if options.overrides && options.uplink != Some(Uplink::Series) {
        let mut rng = rng.fork(0x0f);
        overrides::plan_random_overrides(options, &mut rng, settled_us, &mut plan);
    }
    // The sort is stable, so simultaneous actions keep the order in which they were added.
    plan.sort_by_key(|(at_us, _)| *at_us);
    plan
}

fn plan_startup(options: &Options, rng: &mut SeededRng, plan: &mut Plan) -> u64 {
    plan.push((0, Action::Phase(Phase::Settle)));
    let mut has_late_host = false;
    for host in 0..options.nodes {
        let at_us = rng.below(500_000);
        // An enabled fault must occur in every run.
        let is_last_chance = host + 1 == options.nodes && !has_late_host;
        if options.faults.contains(Fault::LateConfig) && (rng.chance(0.5) || is_last_chance) {
            has_late_host = true;
            let late = sample_checks(rng, options.checks, 0.5);
            plan.push((
                at_us,
                Action::RemoveChecks {
                    host,
                    checks: late.clone(),
                },
            ));
            let give = Action::AddChecks {
                host,
                checks: late,
                fault: Fault::LateConfig,
            };
            plan.push((at_us + rng.range(SECOND_US, 15 * SECOND_US), give));
        }
        plan.push((at_us, Action::Boot { host }));
    }
    15 * SECOND_US
}

fn plan_standard_workload(options: &Options, rng: &mut SeededRng, from_us: u64, plan: &mut Plan) {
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
                fault: None,
            },
        ));
        at_us += 8 * interval_us;
    }
    plan.push((at_us, Action::Phase(Phase::Mass)));
    let half = sample_checks(rng, options.checks, 0.5);
    for health in [OriginHealth::Refusing, OriginHealth::Good] {
        plan.push((
            at_us,
            Action::Origins {
                checks: half.clone(),
                health,
                fault: None,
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
            fault: Fault::Crash,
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
        let plan = plan_run(&options, &mut SeededRng::new(3));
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
    fn a_run_without_faults_has_no_fault_phase() {
        let plan = plan_run(&Options::default(), &mut SeededRng::new(3));
        assert!(!plan.contains(&(15 * SECOND_US, Action::Phase(Phase::Faults))));
    }
}
