//! Plans the scenarios in which the proxies send failure reports.

use std::collections::BTreeMap;
use std::ops::Range;

use watchfire_testkit::SeededRng;

use super::uplink::max_time_to_down_us;
use crate::action::{Action, OriginHealth, Phase, Plan};
use crate::clock::SECOND_US;
use crate::options::Options;
use crate::reports::{ReportOptions, ReportScenario};
use crate::uplink::Uplink;

/// The number of batches per second in which a simulated proxy sends failure reports. Each failing
/// origin is in one of these batches, so it is reported once per second.
const BATCHES_PER_SECOND: u64 = 20;

/// The number of origins that fail in [`ReportScenario::Single`].
const SINGLE_FAILURES: usize = 10;

/// The limit on the time from the first report of a single origin until it is Down in all tables.
const SINGLE_DOWN_WITHIN_US: u64 = SECOND_US;

/// The limit on the time until a reported origin that blocks one server is Down in its table. If that
/// server owns the check, the reports trigger its probe after at most 8 s.
const LOCAL_DOWN_WITHIN_US: u64 = 16 * SECOND_US;

/// Appends the actions of the failure report scenario `reports` to `plan`. `settled_us` is the time
/// by which the POP has formed, and `steady_us` is the time by which all injected faults have ended.
pub(super) fn plan_report_scenario(
    options: &Options,
    reports: ReportOptions,
    rng: &mut SeededRng,
    (settled_us, steady_us): (u64, u64),
    plan: &mut Plan,
) {
    let mut planner = Planner {
        options,
        reports,
        rng,
        plan,
    };
    // The handovers of a new POP take up to two intervals.
    let from_us = steady_us + 2 * options.interval_us + planner.rng.below(options.interval_us);
    let end_us = match reports.scenario {
        ReportScenario::Single | ReportScenario::SingleHttp => {
            planner.plan_single_failures(from_us)
        }
        ReportScenario::Burst => {
            planner.plan_reports_of_healthy_origin(from_us..from_us + SECOND_US)
        }
        ReportScenario::Healthy => {
            planner.plan_reports_of_healthy_origin(from_us..from_us + reports.duration_us)
        }
        ReportScenario::UplinkDrops => planner.plan_uplink_outage(from_us, Uplink::Dead),
        ReportScenario::UplinkRefuses => planner.plan_uplink_outage(from_us, Uplink::Refusing),
        ReportScenario::UplinkLossy => planner.plan_uplink_outage(from_us, Uplink::Lossy),
        ReportScenario::Blocked => planner.plan_blocked_servers(from_us),
        ReportScenario::Mass => planner.plan_mass_failure(from_us),
        ReportScenario::Faults => {
            let checks = planner.choose_percent_of_checks(reports.reported_percent);
            planner.plan_proxy_reports(&checks, settled_us / 2..from_us);
            from_us
        }
    };
    // A Down origin needs two passing probes, and a check that has moved needs a handover.
    let rest_us = end_us + 2 * options.probe_period_us();
    plan.push((rest_us, Action::Phase(Phase::Rest)));
    plan.push((rest_us + 20 * SECOND_US, Action::Phase(Phase::End)));
}

/// Builds the plan of a failure report scenario. Each method that plans a scenario returns the time
/// at which the scenario ends.
struct Planner<'a> {
    options: &'a Options,
    reports: ReportOptions,
    rng: &'a mut SeededRng,
    plan: &'a mut Plan,
}

impl Planner<'_> {
    fn plan_single_failures(&mut self, mut at_us: u64) -> u64 {
        for check in self.choose_checks(SINGLE_FAILURES) {
            let first_us = self.plan_reported_failure(&[check], at_us, 2 * SECOND_US);
            let down_us = first_us + SINGLE_DOWN_WITHIN_US;
            self.plan.push((down_us, Action::VerifyDowns));
            at_us = down_us + self.rng.range(SECOND_US, 5 * SECOND_US);
        }
        self.plan_recovery(at_us)
    }

    fn plan_blocked_servers(&mut self, from_us: u64) -> u64 {
        let (checks, nodes) = (self.choose_checks(4), self.options.nodes);
        let pairs = checks
            .iter()
            .map(|&check| (self.rng.index(nodes), check))
            .collect();
        // This is early in the first full minute between two probes that error responses cause.
        let blocked_us = from_us + 85 * SECOND_US;
        let down_us = blocked_us + LOCAL_DOWN_WITHIN_US;
        self.plan_proxy_reports(&checks, from_us..down_us);
        let cut_us = down_us + 3 * self.options.probe_period_us();
        let (host, verify_us) = (
            self.rng.index(nodes),
            cut_us + 3 * self.options.probe_period_us(),
        );
        let end_us = verify_us + 10 * SECOND_US;
        self.plan.extend([
            (blocked_us, Action::Block(pairs)),
            (down_us, Action::VerifyLocalDowns),
            (down_us, Action::VerifyDowns),
            (down_us, Action::VerifyCutOff),
            (down_us + 1, Action::Block(Vec::new())),
            (cut_us - 1, Action::VerifyLocalDowns),
            (cut_us, Action::Blind { host, on: true }),
            (verify_us, Action::VerifyCutOff),
            (verify_us + 1, Action::Blind { host, on: false }),
            (end_us, Action::VerifyCutOff),
        ]);
        end_us + 2 * self.options.probe_period_us()
    }

    fn plan_mass_failure(&mut self, at_us: u64) -> u64 {
        let checks = self.choose_percent_of_checks(5);
        // Reports must be faster than the schedule alone, even with a few lost messages.
        let within_us = max_time_to_down_us(self.options).min(20 * SECOND_US);
        let down_us = self.plan_reported_failure(&checks, at_us, within_us) + within_us;
        self.plan.push((down_us, Action::VerifyDowns));
        self.plan_recovery(down_us)
    }

    fn plan_reports_of_healthy_origin(&mut self, during: Range<u64>) -> u64 {
        let checks = self.choose_checks(1);
        self.plan_proxy_reports(&checks, during.clone());
        during.end
    }

    fn plan_uplink_outage(&mut self, from_us: u64, uplink: Uplink) -> u64 {
        let end_us = from_us + self.reports.duration_us;
        self.plan.push((from_us, Action::Uplink(Some(uplink))));
        self.plan.push((end_us, Action::Uplink(None)));
        let checks = self.choose_percent_of_checks(self.reports.reported_percent);
        let delay_us = self.reports.delay_us;
        self.plan_proxy_reports(&checks, from_us + delay_us..end_us + delay_us);
        if uplink == Uplink::Lossy {
            return end_us + 3 * self.options.probe_period_us();
        }
        // Afterwards, a real failure must be detected as usual.
        let at_us = end_us + 3 * self.options.probe_period_us();
        let dead = self.choose_checks(1);
        let down_us = self.plan_reported_failure(&dead, at_us, SECOND_US) + SINGLE_DOWN_WITHIN_US;
        self.plan.push((down_us, Action::VerifyDowns));
        self.plan_recovery(down_us)
    }

    /// Schedules the origins of `checks` to fail at `at_us`, and the proxies to report the failures
    /// for a duration of `reported_us`. Returns the time of the first report.
    fn plan_reported_failure(&mut self, checks: &[u32], at_us: u64, reported_us: u64) -> u64 {
        let health = if self.options.uses_http() {
            OriginHealth::Unavailable
        } else {
            OriginHealth::Refusing
        };
        self.plan_origin_health(checks.to_vec(), at_us, health);
        let from_us = at_us + self.reports.delay_us;
        self.plan_proxy_reports(checks, from_us..from_us + reported_us)
    }

    fn plan_recovery(&mut self, at_us: u64) -> u64 {
        let all = (0..self.options.checks as u32).collect();
        self.plan_origin_health(all, at_us, OriginHealth::Good);
        at_us
    }

    fn plan_origin_health(&mut self, checks: Vec<u32>, at_us: u64, health: OriginHealth) {
        let fault = None;
        let action = Action::Origins {
            checks,
            health,
            fault,
        };
        self.plan.push((at_us, action));
    }

    /// Makes every proxy report each of `checks` once per second. Returns the time of the first
    /// report.
    fn plan_proxy_reports(&mut self, checks: &[u32], during: Range<u64>) -> u64 {
        let batch_us = SECOND_US / BATCHES_PER_SECOND;
        let mut first_us = during.end;
        for host in 0..self.options.nodes {
            let offset_us = during.start + self.rng.below(batch_us);
            let mut batches: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
            for &check in checks {
                let start_us = offset_us + self.rng.below(BATCHES_PER_SECOND) * batch_us;
                first_us = first_us.min(start_us);
                batches.entry(start_us).or_default().push(check);
            }
            for (start_us, checks) in batches {
                for at_us in (start_us..during.end).step_by(SECOND_US as usize) {
                    let checks = checks.clone();
                    self.plan
                        .push((at_us, Action::ProxyReports { host, checks }));
                }
            }
        }
        first_us
    }

    fn choose_percent_of_checks(&mut self, percent: u32) -> Vec<u32> {
        self.choose_checks((self.options.checks * percent as usize).div_ceil(100))
    }

    /// Returns `count` different checks, or all checks if there are fewer.
    fn choose_checks(&mut self, count: usize) -> Vec<u32> {
        let mut left: Vec<u32> = (0..self.options.checks as u32).collect();
        (0..count.min(left.len()))
            .map(|_| left.swap_remove(self.rng.index(left.len())))
            .collect()
    }
}
