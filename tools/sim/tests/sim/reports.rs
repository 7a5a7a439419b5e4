//! Failure reports and the brake, at an interval of 30 s with a fast interval of 200 ms.

use watchfire_core::limits::PATH_FIRST_PROBES;
use watchfire_sim::faults::Fault;
use watchfire_sim::measure::Measures;
use watchfire_sim::options::Options;
use watchfire_sim::reports::{ReportOptions, ReportScenario};
use watchfire_sim::run;
use watchfire_sim::trace::History;

const SECOND_US: u64 = 1_000_000;

/// Runs one seed, requires that no oracle fails, and returns the measurements.
fn run_and_measure(options: Options) -> Measures {
    run_and_measure_seed(options, 1)
}

fn run_and_measure_seed(options: Options, seed: u64) -> Measures {
    let (result, _) = run::run_seed(options, seed, History::default());
    assert!(
        result.violations.is_empty(),
        "{:#?}\n{}",
        result.violations,
        run::replay_command(&options, seed)
    );
    result.measures
}

fn pop_options(nodes: usize, checks: usize, reports: ReportOptions) -> Options {
    Options {
        nodes,
        checks,
        ..Options::with_reports(reports)
    }
}

#[test]
fn a_reported_origin_is_down_in_all_tables_within_a_second() {
    let measures = run_and_measure(Options::with_reports(ReportOptions::new(
        ReportScenario::Single,
    )));
    assert_eq!(measures.report_to_down_ms.len(), 10);
    assert!(measures.report_to_down_ms.max() <= Some(1_000.0));
    assert_eq!(measures.triggered_probes, 10);
    // Each failure needs one test of the path, in which the first probes suffice.
    assert!(measures.control_probes <= 10 * PATH_FIRST_PROBES as u64);
}

#[test]
fn an_origin_that_responds_with_503_needs_no_control_probes() {
    let measures = run_and_measure(pop_options(
        4,
        200,
        ReportOptions::new(ReportScenario::SingleHttp),
    ));
    assert_eq!(measures.report_to_down_ms.len(), 10);
    assert_eq!(measures.control_probes, 0);
}

#[test]
fn reports_from_168_servers_cause_one_probe() {
    let options = Options {
        interval_us: 5 * SECOND_US,
        ..pop_options(168, 4, ReportOptions::new(ReportScenario::Burst))
    };
    let measures = run_and_measure(options);
    assert_eq!(measures.proxy_reports, 168);
    assert_eq!(measures.report_datagrams, 167);
    assert_eq!(measures.triggered_probes, 1);
}

#[test]
fn endless_reports_about_a_healthy_origin_back_off() {
    let reports = ReportOptions {
        duration_us: 300 * SECOND_US,
        ..ReportOptions::new(ReportScenario::Healthy)
    };
    let measures = run_and_measure(pop_options(6, 12, reports));
    let probes_ms = measures.report_to_probe_ms.values().iter();
    let probes = probes_ms.filter(|ms| (10_000.0..300_000.0).contains(*ms));
    let (probes, scheduled) = (probes.count(), 10);
    assert!((30..=scheduled + 290 / 5).contains(&probes), "{probes}");
    assert_eq!(measures.control_probes, 0);
}

#[test]
fn a_long_uplink_outage_causes_no_down() {
    for (scenario, reported_percent, delay_us) in [
        (ReportScenario::UplinkDrops, 100, 2 * SECOND_US),
        (ReportScenario::UplinkDrops, 10, 0),
        (ReportScenario::UplinkRefuses, 100, 0),
        (ReportScenario::UplinkRefuses, 10, 0),
        (ReportScenario::UplinkRefuses, 0, 0),
    ] {
        let reports = ReportOptions {
            reported_percent,
            delay_us,
            ..ReportOptions::new(scenario)
        };
        assert_eq!(run_and_measure(pop_options(4, 200, reports)).false_downs, 0);
    }
}

#[test]
fn members_with_few_checks_release_their_brakes_after_an_outage() {
    let reports = ReportOptions::new(ReportScenario::UplinkDrops);
    assert_eq!(
        run_and_measure(pop_options(3, 30, reports))
            .report_to_down_ms
            .len(),
        1
    );
}

#[test]
fn the_end_of_a_short_outage_makes_no_member_blind() {
    let reports = ReportOptions {
        reported_percent: 20,
        duration_us: 600_000,
        ..ReportOptions::new(ReportScenario::UplinkRefuses)
    };
    for seed in [1, 2] {
        assert_eq!(
            run_and_measure_seed(pop_options(4, 200, reports), seed).false_downs,
            0
        );
    }
}

#[test]
fn control_probes_reveal_a_refusing_uplink_before_the_first_down() {
    let reports = ReportOptions {
        reported_percent: 10,
        ..ReportOptions::new(ReportScenario::UplinkRefuses)
    };
    let measures = run_and_measure_seed(Options::with_reports(reports), 0);
    assert!(measures.control_probes > 0);
    assert_eq!(measures.false_downs, 0);
}

#[test]
fn a_reported_mass_failure_does_not_engage_the_brake() {
    let measures = run_and_measure(pop_options(
        4,
        400,
        ReportOptions::new(ReportScenario::Mass),
    ));
    assert_eq!(measures.report_to_down_ms.len(), 20);
}

#[test]
fn reports_stay_bounded_during_faults() {
    let faults = [
        Fault::Crash,
        Fault::Drain,
        Fault::Loss,
        Fault::Partition,
        Fault::Flapping,
    ];
    let options = Options {
        faults: faults.into_iter().collect(),
        ..pop_options(6, 40, ReportOptions::new(ReportScenario::Faults))
    };
    let measures = run_and_measure(options);
    assert!(measures.report_datagrams > 0 && measures.triggered_probes > 0);
}

#[test]
fn an_origin_that_blocks_one_server_is_down_only_there() {
    for seed in 0..4 {
        let options = pop_options(4, 60, ReportOptions::new(ReportScenario::Blocked));
        assert_eq!(run_and_measure_seed(options, seed).false_downs, 0);
    }
}
